//! A tar file in the bucket: cut into parts, each an object with one zstd frame. Joined in order they are a `.tar.zst`.
//! Parts are compressed, sent and retried by themselves, so memory stays bounded and no origin needs multipart uploads.

use std::io::{self, Read};
use std::path::{Component, Path};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use nilas_wal::archive::Checksum;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::super::bucket::{Archive, Source};
use super::catalog::{Manifest, Tablespace, Tar, part_name};
use crate::exit::{Exit, Failure};
use crate::progress::Progress;

/// Before compression.
const PART_BYTES: usize = 16 << 20;
/// What zstd can make of that at worst, with room to spare.
const STORED_PART_BYTES_MAX: usize = 2 * PART_BYTES;
const PARTS_IN_FLIGHT_MAX: usize = 4;
/// The default of zstd, which keeps up with a fast network on few cores.
const COMPRESSION_LEVEL: i32 = 3;
/// The pause before each retry. Together they outlast the restart of a node.
const RETRY_PAUSES_MS: [u64; 5] = [200, 1000, 3000, 6000, 10_000];

/// A reader that also sends all that is read to the bucket.
pub(super) struct Copying<R> {
    source: R,
    part: Vec<u8>,
    parts: mpsc::Sender<Vec<u8>>,
}

impl<R: Read> Read for Copying<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let room = buffer.len().min(PART_BYTES - self.part.len());
        let count = self.source.read(&mut buffer[..room])?;
        self.part.extend_from_slice(&buffer[..count]);
        let is_end = count == 0 && room > 0;
        if self.part.len() == PART_BYTES || (is_end && !self.part.is_empty()) {
            let part = std::mem::replace(&mut self.part, Vec::with_capacity(PART_BYTES));
            self.parts.blocking_send(part).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(count)
    }
}

/// Stores a tar file, while `inspect` reads as much of it as it likes on another thread.
pub(super) async fn store<R: Read + Send + 'static, T: Send + 'static>(
    archive: &Archive,
    id: &str,
    tablespace: Option<Tablespace>,
    source: R,
    inspect: impl FnOnce(&mut Copying<R>) -> io::Result<T> + Send + 'static,
) -> Result<(Tar, io::Result<T>), Failure> {
    let (parts, mut received) = mpsc::channel(1);
    let reading = spawn_blocking(move || {
        let mut copying = Copying { source, part: Vec::with_capacity(PART_BYTES), parts };
        let found = inspect(&mut copying)?;
        io::copy(&mut copying, &mut io::sink()).map(|_| found)
    });
    let upload = |(number, part): (usize, Vec<u8>)| {
        upload_part(archive, part_name(id, tablespace.as_ref(), number), part)
    };
    let parts = stream::poll_fn(move |context| received.poll_recv(context));
    let mut uploads = parts.enumerate().map(upload).buffered(PARTS_IN_FLIGHT_MAX);
    let mut tar = Tar { tablespace: tablespace.clone(), bytes: 0, parts: Vec::new() };
    let mut progress = Progress::on_terminal(0);
    while let Some((bytes, checksum)) = uploads.next().await.transpose()? {
        tar.bytes += bytes;
        tar.parts.push(checksum);
        progress.tell(tar.bytes);
    }
    Ok((tar, reading.await.expect("reading does not panic")))
}

/// Returns its length before compression, and the checksum of the object.
async fn upload_part(
    archive: &Archive,
    name: String,
    part: Vec<u8>,
) -> Result<(u64, Checksum), Failure> {
    let bytes = part.len() as u64;
    let compressing = spawn_blocking(move || zstd::bulk::compress(&part, COMPRESSION_LEVEL));
    let frame = compressing.await.expect("compressing does not panic");
    let frame = Bytes::from(frame.map_err(|error| format!("cannot compress {name}: {error}"))?);
    retry(|| archive.write(&name, frame.clone())).await?;
    Ok((bytes, Checksum::of(&frame)))
}

pub(super) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    for pause_ms in RETRY_PAUSES_MS {
        match attempt().await {
            Err(failure) if matches!(failure.exit, Exit::Failed | Exit::Unreachable) => {
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
            result => return result,
        }
    }
    attempt().await
}

/// Reads a part past the cache, which it would only flood. The inner error says that it is damaged or missing.
pub(in crate::wal) async fn check_part(
    archive: &Archive,
    name: &str,
    checksum: &Checksum,
) -> Result<Result<Vec<u8>, String>, Failure> {
    let cause = match retry(|| archive.read(name, Source::Origin, STORED_PART_BYTES_MAX)).await? {
        None => "is missing".to_owned(),
        Some(frame) => match checksum.check(&frame) {
            Ok(()) => return Ok(Ok(frame)),
            Err(cause) => format!("is damaged: {cause}"),
        },
    };
    Ok(Err(format!("{}/{name} {cause}; put a good copy there", archive.location)))
}

/// The parts of a tar file, as they arrive.
struct Joined {
    part: Bytes,
    parts: mpsc::Receiver<Vec<u8>>,
}

impl Read for Joined {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() {
            self.part = self.parts.blocking_recv().unwrap_or_default().into();
        }
        (&mut self.part).reader().read(buffer)
    }
}

/// Extracts a tar file into a directory. Nothing writes there any more when it returns.
/// The inner error says that a part is damaged or missing.
pub(in crate::wal) async fn unpack(
    archive: &Archive,
    backup: &Manifest,
    tar: &Tar,
    folder: &Path,
) -> Result<Result<(), String>, Failure> {
    let ((sender, parts), target) = (mpsc::channel(1), folder.to_owned());
    let extracting = spawn_blocking(move || {
        let mut joined = Joined { part: Bytes::new(), parts };
        extract(tar::Archive::new(&mut joined), &target)?;
        io::copy(&mut joined, &mut io::sink())
    });
    let download = |(name, checksum): (String, _)| async move {
        let frame = match check_part(archive, &name, checksum).await? {
            Ok(frame) => frame,
            Err(damage) => return Ok(Err(damage)),
        };
        let decompressing = spawn_blocking(move || zstd::bulk::decompress(&frame, PART_BYTES));
        let part = decompressing.await.expect("decompressing does not panic");
        Ok::<_, Failure>(part.map_err(|error| format!("cannot decompress {name}: {error}")))
    };
    let downloading = async move {
        let mut parts =
            stream::iter(backup.parts_of(tar)).map(download).buffered(PARTS_IN_FLIGHT_MAX);
        let (mut progress, mut bytes) = (Progress::on_terminal(tar.bytes), 0);
        while let Some(part) = parts.next().await.transpose()? {
            let part = match part {
                Ok(part) => part,
                Err(damage) => return Ok(Err(damage)),
            };
            bytes += part.len() as u64;
            progress.tell(bytes);
            if sender.send(part).await.is_err() {
                break;
            }
        }
        Ok::<Result<(), String>, Failure>(Ok(()))
    };
    let downloaded = downloading.await;
    let extracted = extracting.await.expect("extracting does not panic");
    if let Err(damage) = downloaded? {
        return Ok(Err(damage));
    }
    extracted.map(|_| Ok(())).map_err(|error| {
        // The tar library keeps the cause, such as a full disk, in the error's source.
        let causes =
            std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
        let causes: Vec<String> = causes.map(ToString::to_string).collect();
        format!("cannot extract the backup into {}: {}", folder.display(), causes.join(": ")).into()
    })
}

/// The library resolves each path, so that no link leads out of the folder. That fails for a folder that this user reaches
/// only through an inherited descriptor. There, links are refused instead.
fn extract(mut tar: tar::Archive<impl io::Read>, folder: &Path) -> io::Result<()> {
    if folder.canonicalize().is_ok() {
        return tar.unpack(folder);
    }
    for entry in tar.entries()? {
        let mut entry = entry?;
        let (path, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
        let is_inside =
            path.components().all(|it| matches!(it, Component::Normal(_) | Component::CurDir));
        if !is_inside || !(kind.is_file() || kind.is_dir()) {
            return Err(io::Error::other(format!("{path:?} is a link, or outside the directory")));
        }
        entry.unpack(folder.join(path))?;
    }
    Ok(())
}
