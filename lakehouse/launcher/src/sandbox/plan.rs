//! The input of a sandbox's parent: the [`Spec`], completed from its image and its home.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::home::Home;
use super::{ID_PREFIX, Isolation, Launcher, random, snapshot};
use crate::images::Unpacked;
use crate::nobody::User;
use crate::{Mount, Spec, VOLUME_VARIABLE};

#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) spec: Spec,
    pub(super) directory: Directory,
    /// The launching program.
    pub(super) program: PathBuf,
    pub(super) isolation: Option<Isolation>,
    /// The unpacked image.
    pub(super) root: Option<PathBuf>,
    /// Applies if root starts an isolated sandbox.
    pub(super) user: User,
    /// Unless it is SIGTERM.
    pub(super) stop_signal: Option<String>,
    /// The directory to restore.
    pub(super) snapshot: Option<PathBuf>,
}

impl Plan {
    pub(super) fn new(launcher: &Launcher, spec: Spec) -> Plan {
        let path = launcher.directory.join(format!("{ID_PREFIX}{:016x}", random()));
        Plan {
            spec,
            directory: Directory { path },
            program: launcher.program.clone(),
            isolation: launcher.isolation.clone(),
            root: None,
            user: User::NOBODY,
            stop_signal: None,
            snapshot: None,
        }
    }

    pub(super) fn add_image(&mut self, Unpacked { root, process }: Unpacked) -> io::Result<()> {
        let spec = &mut self.spec;
        if spec.command.is_empty() {
            spec.command = process.command;
        }
        if spec.command.is_empty() {
            return Err(io::Error::other("the image has no ENTRYPOINT or CMD; set `command`"));
        }
        for (name, value) in process.environment {
            spec.environment.entry(name).or_insert(value);
        }
        spec.workdir.get_or_insert(process.workdir);
        self.root = Some(root);
        self.user = process.user;
        self.stop_signal = process.stop_signal;
        Ok(())
    }

    /// This uses up the snapshot, so it comes after all else that can fail.
    pub(super) fn add_home(&mut self, home: &Home) -> io::Result<()> {
        let spec = &mut self.spec;
        if let Some(target) = &spec.volume {
            let mount = Mount::writable(home.volume()?, target);
            let path = if self.isolation.is_some() { &mount.target } else { &mount.source };
            spec.environment.insert(VOLUME_VARIABLE.into(), path.to_string_lossy().into());
            spec.mounts.push(mount);
        }
        home.assign(&self.directory)?;
        self.snapshot = snapshot::take(home, spec.snapshot.as_deref())?;
        Ok(())
    }
}
