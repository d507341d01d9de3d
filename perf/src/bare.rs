//! The bare server: the least work that serves a ranged GET from memory with a copying send. It is
//! the limit that memory hits are measured against, so it checks no signature, keeps no counters and
//! sends two lines of head. `epoll` and `ring` are its two event loops; `bars` uses the cheaper one.
//!
//! It serves only this harness's load: a request arrives in one piece, and its last header is
//! `range`. Anything else closes the connection, which fails the run.

mod epoll;
mod ring;

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use arrayvec::ArrayVec;
use bytes::Bytes;
use nilas_base::HashMap;
use nilas_net::range::{Resolved, parse_range};

use crate::error::{Doing, Result};
use crate::object::BUCKET;

/// The status line, and a `content-length` of 20 digits.
const HEAD_BYTES_MAX: usize = 72;
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Options of the bare server's process.
#[derive(Clone, Debug, clap::Args)]
pub struct BareOptions {
    #[arg(long)]
    address: SocketAddr,
    /// The folder that has the bucket.
    #[arg(long)]
    root: PathBuf,
    /// Use io_uring instead of epoll.
    #[arg(long)]
    io_uring: bool,
}

/// Serves on the calling thread until the process is ended.
pub fn serve(options: &BareOptions) -> Result<()> {
    let objects = Objects::read(&options.root).doing("reading the objects")?;
    let serve = if options.io_uring { ring::serve } else { epoll::serve };
    serve(objects, options.address).doing("serving")
}

/// The objects by their paths in requests.
struct Objects(HashMap<Vec<u8>, Bytes>);

struct Response {
    head: ArrayVec<u8, HEAD_BYTES_MAX>,
    body: Bytes,
}

impl Objects {
    /// Hard links share their memory, as they share the page cache that nginx sends from.
    fn read(root: &Path) -> std::io::Result<Objects> {
        let mut by_inode = HashMap::<u64, Bytes>::default();
        let mut by_path = HashMap::default();
        for entry in std::fs::read_dir(root.join(BUCKET))? {
            let entry = entry?;
            let inode = entry.metadata()?.ino();
            let bytes = match by_inode.get(&inode) {
                Some(bytes) => bytes.clone(),
                None => read_onto_whole_huge_pages(&entry.path())?,
            };
            by_inode.insert(inode, bytes.clone());
            let path = format!("/{BUCKET}/{}", entry.file_name().display());
            by_path.insert(path.into_bytes(), bytes);
        }
        Ok(Objects(by_path))
    }

    fn respond(&self, request: &[u8]) -> Option<Response> {
        let request = request.strip_prefix(b"GET ")?.strip_suffix(b"\r\n\r\n")?;
        let path = request.split(|byte| *byte == b' ').next()?;
        let last_header = request.rsplit(|byte| *byte == b'\n').next()?;
        let range = parse_range(last_header.strip_prefix(b"range: ")?);
        let object = self.0.get(path)?;
        let Resolved::Slice(range) = range.resolve(object.len() as u64) else { return None };
        let mut head = ArrayVec::new();
        write!(head, "HTTP/1.1 206 Partial Content\r\ncontent-length: {}\r\n\r\n", range.len())
            .expect("the longest head fits");
        Some(Response { head, body: object.slice(range.start as usize..range.end as usize) })
    }
}

/// An allocation's ends are on small pages unless they are aligned, so the bytes keep clear of both.
fn read_onto_whole_huge_pages(path: &Path) -> std::io::Result<Bytes> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len() as usize;
    let mut memory = vec![0; length + 2 * HUGE_PAGE_BYTES];
    let start = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    file.read_exact(&mut memory[start..start + length])?;
    Ok(Bytes::from(memory).slice(start..start + length))
}
