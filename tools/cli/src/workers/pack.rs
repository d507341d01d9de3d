//! Packs a deployment's directory into a tar archive, without hidden files, caches and installed packages.
//! A link is replaced by its target, which must be within the directory.

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use toml_edit::DocumentMut;

use crate::exit::{Exit, Failure};

pub(super) const RECORD_FILE: &str = "deployment.toml";
/// The platform's limits. Here they keep the wrong directory from being read to its end.
const CODE_BYTES_MAX: u64 = 64 << 20;
const RECORD_BYTES_MAX: u64 = 64 << 10;
const FILES_MAX: usize = 10_000;

struct Packer {
    /// Absolute, and without links.
    root: PathBuf,
    archive: tar::Builder<Vec<u8>>,
    /// Directories that are yet to be read, relative to the root.
    pending: Vec<PathBuf>,
    entries: usize,
    code_bytes: u64,
}

pub(super) fn pack(directory: &Path) -> Result<Bytes, Failure> {
    let refusal = |path: &Path, cause: &dyn Display| {
        Exit::InvalidInput.because(format!("{}: {cause}", directory.join(path).display()))
    };
    let root = fs::metadata(directory.join(RECORD_FILE)).and_then(|_| directory.canonicalize());
    let root = root.map_err(|error| {
        let cause = format!("{error}; name a worker's directory, or create one with `nilas init`");
        refusal(Path::new(RECORD_FILE), &cause)
    })?;
    let archive = tar::Builder::new(Vec::new());
    let mut packer = Packer { root, archive, pending: Vec::new(), entries: 0, code_bytes: 0 };
    // The other files beside an image's record are its sources, or the image itself.
    let start = Path::new(if has_image(directory) { RECORD_FILE } else { "" });
    packer.add(start).map_err(|cause| refusal(start, &cause))?;
    while let Some(folder) = packer.pending.pop() {
        let unreadable = |error| refusal(&folder, &error);
        for entry in fs::read_dir(packer.root.join(&folder)).map_err(unreadable)? {
            let path = folder.join(entry.map_err(unreadable)?.file_name());
            if !packer.skips(&path) {
                packer.add(&path).map_err(|cause| refusal(&path, &cause))?;
            }
        }
    }
    Ok(packer.archive.into_inner().expect("a vector takes every write").into())
}

/// The platform reports what is wrong with a record that cannot be read here.
pub(super) fn has_image(directory: &Path) -> bool {
    let read = || {
        let path = directory.join(RECORD_FILE);
        fs::metadata(&path).ok().filter(|it| it.is_file() && it.len() <= RECORD_BYTES_MAX)?;
        nilas_base::decode_text(&fs::read(path).ok()?).ok()?.parse::<DocumentMut>().ok()
    };
    read().is_some_and(|record| record.contains_key("image"))
}

impl Packer {
    /// Hidden files include `.git`, and `.env` with its secrets.
    fn skips(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default();
        name.as_encoded_bytes().starts_with(b".")
            || name == "__pycache__"
            || (path == Path::new("node_modules") && self.root.join("package.json").exists())
            || self.root.join(path).join("pyvenv.cfg").exists()
    }

    fn add(&mut self, path: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let target = self.root.join(path).canonicalize()?;
        if !target.starts_with(&self.root) {
            return Err("this link leaves the directory; replace it with a copy".into());
        }
        let metadata = fs::metadata(&target)?;
        self.entries += 1;
        self.code_bytes += if metadata.is_file() { metadata.len() } else { 0 };
        if self.code_bytes > CODE_BYTES_MAX || self.entries > FILES_MAX {
            return Err(format!(
                "with this, the code has more than {} MiB or {FILES_MAX} files; move data and \
                 installed packages out of the directory",
                CODE_BYTES_MAX >> 20
            )
            .into());
        }
        if metadata.is_dir() {
            return self.add_directory(path, &target);
        }
        if !metadata.is_file() {
            return Err("this is not a regular file; move it out of the directory".into());
        }
        let content = fs::read(&target)?;
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(metadata.permissions().mode() & 0o777);
        Ok(self.archive.append_data(&mut header, path, &content[..])?)
    }

    fn add_directory(
        &mut self,
        path: &Path,
        target: &Path,
    ) -> Result<(), Box<dyn std::error::Error>> {
        if target.join("nilas.toml").exists() {
            return Err(
                "this directory has a nilas.toml, whose keys must not be uploaded; give the \
                        worker a directory of its own"
                    .into(),
            );
        }
        for outer in path.ancestors().skip(1) {
            if self.root.join(outer).canonicalize()? == target {
                return Err("this link leads to a directory that contains it; remove it".into());
            }
        }
        self.pending.push(path.to_owned());
        Ok(())
    }
}
