//! A deployment's code as a tar archive. An upload is read into a list of plain files and packed again, so its
//! digest depends only on their paths, contents and executable bits, and unpacking cannot leave its directory.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use tar::{EntryType, Header};

/// The sum of the files' lengths.
const CODE_BYTES_MAX: usize = 64 << 20;
const FILES_MAX: usize = 10_000;
const PATH_BYTES_MAX: usize = 1024;
const FILE_NAME_BYTES_MAX: usize = 255;
/// The largest archive: the code, and for each file two headers, a long path and padding.
pub(super) const ARCHIVE_BYTES_MAX: usize = CODE_BYTES_MAX + FILES_MAX * 3200;

/// Regular files by their relative paths, of which no part is empty, `.` or `..`.
#[derive(Debug, PartialEq)]
pub(super) struct Archive(BTreeMap<String, CodeFile>);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct CodeFile {
    pub(super) content: Bytes,
    pub(super) is_executable: bool,
}

impl CodeFile {
    /// Workers may run as another user.
    fn mode(&self) -> u32 {
        if self.is_executable { 0o755 } else { 0o644 }
    }
}

impl Archive {
    /// Reads an uncompressed tar archive. The error says what to change.
    pub(super) fn read(tar: &Bytes) -> Result<Archive, String> {
        let damaged = || "the code is not a complete, uncompressed tar archive".to_owned();
        let mut files = BTreeMap::new();
        let mut total_bytes = 0;
        let mut reader = tar::Archive::new(&tar[..]);
        let mut end = 0;
        for entry in reader.entries().map_err(|_| damaged())? {
            let entry = entry.map_err(|_| damaged())?;
            let path = relative_path(&entry.path_bytes())?;
            match entry.header().entry_type() {
                EntryType::Directory | EntryType::XGlobalHeader => continue,
                EntryType::Regular if !path.is_empty() => {}
                _ => {
                    return Err(format!(
                        "{path:?} is a link or special file; replace it with a copy"
                    ));
                }
            }
            let start = entry.raw_file_position() as usize;
            end = start.saturating_add(entry.size() as usize);
            let content = tar.slice_ref(tar.get(start..end).ok_or_else(damaged)?);
            total_bytes += content.len();
            if total_bytes > CODE_BYTES_MAX || files.len() == FILES_MAX {
                return Err(too_large());
            }
            let is_executable = entry.header().mode().map_err(|_| damaged())? & 0o100 != 0;
            if files.insert(path.clone(), CodeFile { content, is_executable }).is_some() {
                return Err(format!("the archive has {path:?} twice"));
            }
        }
        // Without the closing block, the archive may have been cut off between two files.
        if !tar[end..].ends_with(&[0; 512]) {
            return Err(damaged());
        }
        if let Some(path) =
            files.keys().flat_map(|it| parents(it)).find(|it| files.contains_key(*it))
        {
            return Err(format!("the archive has {path:?} both as a file and as a directory"));
        }
        Ok(Archive(files))
    }

    pub(super) fn file(&self, path: &str) -> Option<&CodeFile> {
        self.0.get(path)
    }

    /// The same files but one. Their contents are shared.
    pub(super) fn without(&self, path: &str) -> Archive {
        let mut files = self.0.clone();
        files.remove(path);
        Archive(files)
    }

    /// The archive in its stored form: sorted, and without owners or times.
    pub(super) fn pack(&self) -> io::Result<Bytes> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, file) in &self.0 {
            let mut header = Header::new_gnu();
            header.set_size(file.content.len() as u64);
            header.set_mode(file.mode());
            builder.append_data(&mut header, path, &file.content[..])?;
        }
        builder.into_inner().map(Bytes::from)
    }

    /// Writes the files into an empty directory, readable by everyone whatever the umask is.
    pub(super) fn unpack(&self, directory: &Path) -> io::Result<()> {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        for (path, file) in &self.0 {
            for parent in parents(path).map(|it| directory.join(it)).filter(|it| !it.exists()) {
                fs::create_dir(&parent)?;
                fs::set_permissions(&parent, Permissions::from_mode(0o755))?;
            }
            let mut written = File::create_new(directory.join(path))?;
            written.write_all(&file.content)?;
            written.set_permissions(Permissions::from_mode(file.mode()))?;
            // After a power loss, an empty program would succeed without doing its work.
            written.sync_all()?;
        }
        Ok(())
    }
}

/// The message for code beyond the limits.
pub(super) fn too_large() -> String {
    format!(
        "the code has more than {} MiB or {FILES_MAX} files; keep data in the bucket, and list \
         libraries in requirements.txt or package.json",
        CODE_BYTES_MAX >> 20
    )
}

/// The directories above a path, outermost first.
fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(index, _)| &path[..index])
}

fn relative_path(bytes: &[u8]) -> Result<String, String> {
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(PATH_BYTES_MAX)]);
    let Some(path) = str::from_utf8(bytes).ok().filter(|path| !path.contains('\0')) else {
        return Err(format!("the path {shown:?} is not UTF-8 text; rename the file"));
    };
    if path.len() > PATH_BYTES_MAX || path.split('/').any(|it| it.len() > FILE_NAME_BYTES_MAX) {
        return Err(format!("the path {shown:?} is too long; rename the file"));
    }
    let parts: Vec<&str> = path.split('/').filter(|part| !["", "."].contains(part)).collect();
    if path.starts_with('/') || parts.contains(&"..") {
        return Err(format!(
            "the path {path:?} leaves the deployment's directory; move the file into it"
        ));
    }
    Ok(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use std::path::Component;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_packed_archive_is_read_whole_or_refused(
            files in prop::collection::btree_map("(dé{0,60}/){0,3}f[a ]{0,9}", any::<(Vec<u8>, bool)>(), 0..5),
            cut in any::<prop::sample::Index>(),
        ) {
            let files = files.into_iter().map(|(path, (content, is_executable))| {
                (path, CodeFile { content: content.into(), is_executable })
            });
            let archive = Archive(files.collect());
            let tar = archive.pack().unwrap();
            prop_assert_eq!(&Archive::read(&tar).unwrap(), &archive);
            if let Ok(read) = Archive::read(&tar.slice(..cut.index(tar.len() / 256) * 256)) {
                prop_assert_eq!(read, archive);
            }
        }

        #[test]
        fn an_accepted_path_stays_in_its_directory(text in "[a./]{0,10}") {
            if let Ok(path) = relative_path(text.as_bytes()) {
                prop_assert!(Path::new(&path).components().all(|it| matches!(it, Component::Normal(_))));
            }
        }
    }
}
