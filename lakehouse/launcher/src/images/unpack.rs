//! Turns an image into a root file system and the description of its first process, with `umoci`.
//!
//! It is unpacked without privileges, so it has no devices and all files have one owner. Under root, that becomes the
//! user who runs it. An image that was built for root therefore finds its files readable when it runs as `nobody`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::source::{Configuration, Settings, Source};
use super::{Image, Unpacked};
use crate::nobody::{User, give_to};
use crate::{files, tool};

pub(super) const PROCESS_FILE: &str = "process.json";
const LAYOUT: &str = "layout:image";
const UNPACK_TIME_MAX: Duration = Duration::from_secs(1800);

/// How an image asks to be run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) command: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) workdir: PathBuf,
    pub(crate) user: User,
    pub(crate) stop_signal: Option<String>,
}

/// What `umoci` writes for runc. It has looked up the user and their home in the image.
#[derive(Deserialize)]
struct Bundle {
    process: BundleProcess,
}

#[derive(Deserialize)]
struct BundleProcess {
    env: Vec<String>,
    cwd: PathBuf,
    user: User,
}

pub(super) fn read(directory: &Path) -> io::Result<Unpacked> {
    let process = serde_json::from_slice(&fs::read(directory.join(PROCESS_FILE))?)?;
    // runc refuses a path with a symbolic link.
    Ok(Unpacked { root: directory.join("rootfs").canonicalize()?, process })
}

/// Creates `target`, using the empty directory `work`.
pub(super) async fn fetch(image: &Image, work: &Path, target: &Path) -> io::Result<()> {
    let source = Source::parse(&image.reference)?.at(&image.digest);
    let configuration = source.configuration().await?;
    check_architecture(&configuration)?;
    source.copy(work, LAYOUT).await?;
    if source.repository().is_none() && source.digest().await? != image.digest {
        return Err(io::Error::other("it has changed since it was deployed; deploy it again"));
    }
    let mut command = Command::new("umoci");
    command.args(["unpack", "--rootless", "--image", LAYOUT, "bundle"]).current_dir(work);
    tool::run(command, UNPACK_TIME_MAX).await?;
    let (bundle, target) = (work.join("bundle"), target.to_owned());
    let finishing = tokio::task::spawn_blocking(move || {
        let written: Bundle = serde_json::from_slice(&fs::read(bundle.join("config.json"))?)?;
        let process = describe(written.process, configuration.config);
        if rustix::process::geteuid().is_root() {
            give_to(process.user, &bundle.join("rootfs"))?;
        }
        fs::write(bundle.join(PROCESS_FILE), serde_json::to_vec(&process)?)?;
        files::publish(&bundle, &target)
    });
    finishing.await?
}

fn check_architecture(Configuration { os, architecture, .. }: &Configuration) -> io::Result<()> {
    let own = super::architecture();
    if os == "linux" && [own, std::env::consts::ARCH].contains(&architecture.as_str()) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it is for another architecture ({os}/{architecture}); build it with --platform linux/{own}"
    )))
}

fn describe(process: BundleProcess, settings: Settings) -> Process {
    // umoci assumes a terminal.
    let variables = process.env.iter().filter(|it| *it != "TERM=xterm");
    let variables = variables.filter_map(|it| it.split_once('='));
    let has_user = settings.user.is_some_and(|it| !it.is_empty());
    // `ENTRYPOINT [""]` removes that of the base image.
    let entrypoint = settings.entrypoint.filter(|it| *it != [""]);
    Process {
        command: entrypoint.into_iter().chain(settings.cmd).flatten().collect(),
        environment: variables.map(|(name, value)| (name.into(), value.into())).collect(),
        workdir: Path::new("/").join(process.cwd),
        user: if has_user { process.user } else { User::NOBODY },
        stop_signal: settings
            .stop_signal
            .filter(|it| !["", "SIGTERM", "TERM", "15"].contains(&&**it)),
    }
}
