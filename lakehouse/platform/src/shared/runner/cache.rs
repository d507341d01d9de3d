//! The local cache of code. An entry is a directory with one version of a deployment, its packages and the SDKs.
//! It gets its name only when it is complete and on disk, so a crash or a cancelled run never leaves half of one.

use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};
use tokio::process::Command;
use tokio::task::spawn_blocking;

use super::{Program, packages};
use crate::shared::harness::Failure;
use crate::shared::{registry, sdk};

/// Where a sandbox has the entry.
pub(crate) const INSIDE: &str = "/nilas/worker";
/// The subdirectory with the deployment's files.
pub(super) const CODE: &str = "code";
/// The subdirectory with Python packages. Node's are within [`CODE`].
pub(super) const PACKAGES: &str = "packages";
/// The subdirectory with the Python SDK.
pub(super) const PYTHON_SDK: &str = "python";
/// Part of each entry's name, so that another layout never finds these entries.
pub(super) const LAYOUT_VERSION: u32 = 1;
const UNUSED_TIME_MAX: Duration = Duration::from_secs(14 * 86_400);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) static SDK_DIGEST: LazyLock<Sha256> = LazyLock::new(|| {
    let add =
        |digest: Sha256, (path, text): &(&str, &str)| digest.chain_update(path).chain_update(text);
    sdk::FILES.iter().fold(Sha256::new(), add)
});

/// Creates the cache, and returns its absolute path.
pub(super) fn create(cache: &Path) -> io::Result<PathBuf> {
    nilas_launcher::create_private(cache)?;
    cache.canonicalize()
}

/// The entry for a program's code, which is built if it is missing. It is not removed while the file is open.
pub(super) async fn prepare(program: &Program<'_>) -> Result<(PathBuf, File), Failure> {
    let runner = &program.context.runner;
    // A copy of the cache may have lost its permissions, so the path counts too.
    let mut digest = SDK_DIGEST.clone().chain_update(runner.cache.as_os_str().as_encoded_bytes());
    digest.update(&program.deployed.code);
    runner.runtimes().await.versions().for_each(|version| digest.update(version));
    let entry = runner.cache.join(format!("v{LAYOUT_VERSION}-{}", hex::encode(digest.finalize())));
    let now =
        SystemTime::UNIX_EPOCH + Duration::from_millis(program.context.platform.clock.wall().0);
    if let Ok(held) = hold(&entry, now) {
        return Ok((entry, held));
    }
    let cache = create(&runner.cache)?;
    // The lock only saves work. Its holder is limited by the time for an installation.
    let lock = File::create(entry.with_extension("lock"))?;
    while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        tokio::time::sleep(LOCK_INTERVAL).await;
    }
    if !entry.is_dir() {
        build(program, &entry).await?;
        spawn_blocking(move || remove_unused(&cache, now - UNUSED_TIME_MAX));
    }
    let held = hold(&entry, now)?;
    Ok((entry, held))
}

/// Marks an entry as used. The time alone would not protect the code of a replica that runs for weeks.
fn hold(entry: &Path, now: SystemTime) -> io::Result<File> {
    let directory = File::open(entry)?;
    directory.set_modified(now)?;
    // This waits at most for one rename. On a file system without locks, nothing is removed.
    let _ = directory.lock_shared();
    fs::metadata(entry)?;
    Ok(directory)
}

async fn build(program: &Program<'_>, entry: &Path) -> Result<(), Failure> {
    let Program { context, deployed, .. } = program;
    let staging = tempfile::tempdir_in(&context.runner.cache)?;
    let root = staging.path();
    unpack(program, root).await?;
    if deployed.record.main.ends_with(".py") {
        // The entry is read-only, so Python would otherwise compile the SDK in every run.
        let mut python = Command::new(context.runner.runtimes().await.python()?);
        python.args(["-I", "-S", "-m", "compileall", "-q"]).arg(root.join(PYTHON_SDK));
        python.kill_on_drop(true).output().await?;
    }
    packages::provide(program, root).await?;
    let entry = entry.to_owned();
    let publish = spawn_blocking(move || {
        seal(staging.path())?;
        fs::rename(&staging, &entry)
            .or_else(|error| if entry.is_dir() { Ok(()) } else { Err(error) })
    });
    Ok(publish.await.map_err(io::Error::from)??)
}

/// Writes the code and the SDKs into a new entry.
pub(super) async fn unpack(program: &Program<'_>, root: &Path) -> Result<(), Failure> {
    let Program { context, deployed, .. } = program;
    registry::code::unpack(&context.platform, &deployed.code, &root.join(CODE)).await?;
    for (path, text) in sdk::FILES {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        fs::write(path, text)?;
    }
    Ok(())
}

/// Makes a tree readable for the sandbox's user, whatever the umask was, and writes it to disk.
fn seal(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() && !metadata.is_file() {
        return Ok(());
    }
    let is_executable = metadata.is_dir() || metadata.permissions().mode() & 0o100 != 0;
    fs::set_permissions(path, Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    if metadata.is_dir() {
        for child in fs::read_dir(path)? {
            seal(&child?.path())?;
        }
    }
    File::open(path)?.sync_all()
}

fn remove_unused(cache: &Path, cutoff: SystemTime) -> io::Result<()> {
    // Entries lose their names before they lose their files.
    let trash = tempfile::tempdir_in(cache)?;
    for entry in fs::read_dir(cache)?.flatten() {
        if entry.metadata().and_then(|it| it.modified()).is_ok_and(|used| used < cutoff)
            && let Ok(file) = File::open(entry.path())
            && file.try_lock().is_ok()
        {
            fs::rename(entry.path(), trash.path().join(entry.file_name()))?;
        }
    }
    Ok(())
}
