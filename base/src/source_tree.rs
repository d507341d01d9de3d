//! The checkout that a program was built from, for the tools that run cargo in it.

use std::path::Path;
use std::process::Command;

/// The root of the source tree that this crate was built from.
pub fn root() -> &'static Path {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().expect("the crate is at the top level")
}

/// A cargo command in the source tree.
pub fn cargo() -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = without_package_variables(Path::new(&program));
    command.current_dir(root());
    command
}

/// A command for a program that may run cargo. `cargo run` sets package variables that `ring`'s build
/// script watches, so everything above `ring` would be rebuilt each time.
pub fn without_package_variables(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}
