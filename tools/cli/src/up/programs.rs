//! Finds the servers that `nilas up` starts. Under `cargo nilas up`, it builds them first.

use std::path::{Path, PathBuf};

use nilas_base::source_tree::cargo;
use rustix::fs::{Access, access};

use crate::exit::Failure;
use crate::launch::is_under_cargo;
use crate::output;

/// Each depends on those before it.
const NAMES: [&str; 3] = ["nilas-server", "nilas-query", "nilas-platform"];

#[derive(Clone)]
pub(super) struct Program {
    pub(super) name: &'static str,
    /// Absolute.
    pub(super) path: PathBuf,
}

/// In the order of `NAMES`.
pub(super) fn find() -> Result<Vec<Program>, Failure> {
    // Cargo's variables are inherited, so they may also be those of a program that started this one.
    let is_own_package =
        std::env::var("CARGO_PKG_NAME").is_ok_and(|it| it == env!("CARGO_PKG_NAME"));
    if is_under_cargo() && is_own_package {
        build()?;
        if cfg!(debug_assertions) {
            output::warn(
                "nilas: this is a debug build, which is many times slower; for real work, install Nilas as docs/INSTALL.md describes",
            );
        }
    }
    NAMES.into_iter().map(locate).collect()
}

pub(super) fn locate(name: &'static str) -> Result<Program, Failure> {
    let own = std::env::current_exe().unwrap_or_default();
    let sibling = Some(own.with_file_name(name)).filter(|path| is_executable(path));
    let path = sibling.or_else(|| on_path(name)).ok_or_else(|| {
            format!(
                "{name} is neither beside {} nor on the PATH; install it as docs/INSTALL.md describes, or run `cargo nilas up` in a source checkout",
                own.display()
            )
        })?;
    Ok(Program { name, path })
}

/// The directory of this program, unless the shell already finds it as `nilas`.
pub(super) fn directory_missing_from_path() -> Option<PathBuf> {
    if on_path("nilas").is_some() {
        return None;
    }
    Some(std::env::current_exe().ok()?.parent()?.to_owned())
}

/// How the user's shell can run this program.
pub(super) fn own_command() -> String {
    directory_missing_from_path().unwrap_or_default().join("nilas").display().to_string()
}

fn build() -> Result<(), Failure> {
    let mut command = cargo();
    command.arg("build").args(NAMES.map(|name| format!("--bin={name}")));
    command.args((!cfg!(debug_assertions)).then_some("--release"));
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err("the servers did not build; see Cargo's errors above".to_owned().into()),
        Err(error) => Err(format!("cannot run Cargo to build the servers: {error}").into()),
    }
}

fn on_path(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    let mut paths = std::env::split_paths(&directories).map(|directory| directory.join(name));
    std::path::absolute(paths.find(|path| is_executable(path))?).ok()
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}
