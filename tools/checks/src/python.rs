//! A Python with the engines, the origin and the test runner, at the versions that were tried:
//! a virtual environment under `target/`, made once for each list of requirements.

use std::hash::{BuildHasher, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// The pinned list, relative to the tree.
const REQUIREMENTS: &str = "tools/end_to_end/requirements.txt";

/// Installs Debian packages without their services.
const APT_INSTALL: &str = "tools/checks/apt-install";

/// Preferred to a `python3` of the same minor version. Distributions build it with profile-guided
/// optimisation, so it takes about a quarter less time than a default build from source.
const SYSTEM_PYTHON: &str = "/usr/bin/python3";

/// The environment's interpreter; the environment is made if it is not there yet.
/// The error is [`io::ErrorKind::Unsupported`] if this user cannot install a suitable Python.
pub fn prepare(root: &Path) -> io::Result<PathBuf> {
    let requirements = root.join(REQUIREMENTS);
    let folder = root
        .join("target")
        .join(format!("python-{:016x}", hash(&fs::read_to_string(&requirements)?)));
    let python = folder.join("bin").join("python");
    let done = folder.join("done");
    if done.exists() {
        return Ok(python);
    }
    require_python(root)?;
    // The caller's standard output may be JSON.
    writeln!(io::stderr(), "installing with pip into {}: {REQUIREMENTS}", folder.display())?;
    make_environment(&folder)?;
    let mut install = Command::new(&python);
    install.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        // Tests import a small part of the packages; compiling all of it takes longer than installing.
        "--no-compile",
        "--disable-pip-version-check",
        "--requirement",
    ]);
    succeed(install.arg(&requirements), "pip could not install the requirements")?;
    fs::write(done, "")?;
    Ok(python)
}

/// Where the tests and the lab live.
pub fn folder(root: &Path) -> PathBuf {
    root.join("tools").join("end_to_end")
}

fn make_environment(folder: &Path) -> io::Result<()> {
    let make = |python: &str| {
        let mut command = Command::new(python);
        command.args(["-m", "venv", "--clear"]).arg(folder).stdout(Stdio::null());
        succeed(&mut command, "python3 could not make a virtual environment")
    };
    if minor_version(SYSTEM_PYTHON) == minor_version("python3") && make(SYSTEM_PYTHON).is_ok() {
        return Ok(());
    }
    make("python3")
}

fn minor_version(python: &str) -> Option<Vec<u8>> {
    let program = "import sys; print(sys.version_info[:2])";
    Command::new(python).args(["-c", program]).output().ok().map(|output| output.stdout)
}

fn require_python(root: &Path) -> io::Result<()> {
    let runs = |program: &str| {
        Command::new("python3").args(["-c", program]).output().is_ok_and(|it| it.status.success())
    };
    // Debian's python3 comes without the part that makes environments.
    if !runs("import ensurepip") {
        let installer = root.join(APT_INSTALL);
        let missing =
            format!("needs Python's venv module: sudo {} python3-venv", installer.display());
        if !rustix::process::geteuid().is_root() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, missing));
        }
        succeed(Command::new(installer).arg("python3-venv"), &missing)?;
    }
    if !runs("import sys; sys.exit(sys.version_info < (3, 11))") {
        let missing = "needs Python 3.11 or newer: put it on the PATH as python3";
        return Err(io::Error::new(io::ErrorKind::Unsupported, missing));
    }
    Ok(())
}

fn succeed(command: &mut Command, otherwise: &str) -> io::Result<()> {
    let status =
        command.status().map_err(|error| io::Error::other(format!("{otherwise}: {error}")))?;
    if status.success() { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

/// A name for the list's packages and versions, without their environment markers.
fn hash(list: &str) -> u64 {
    let pins = list.lines().map(|line| line.split_once(';').map_or(line, |(pin, _)| pin));
    let pins: String = pins.flat_map(|pin| [pin, "\n"]).collect();
    let mut hasher = nilas_base::HashSet::<u8>::default().hasher().build_hasher();
    hasher.write(pins.as_bytes());
    hasher.finish()
}
