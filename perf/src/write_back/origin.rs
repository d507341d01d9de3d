//! The origin of a run: SeaweedFS behind the proxy. A Python process, `lakehouse.wave.write_back`
//! in tools/end_to_end, starts SeaweedFS and runs the Iceberg writers. It exchanges lines of JSON
//! with this one, and ends when its standard input is closed.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Stdio};

use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::Side;
use super::proxy::Proxy;
use crate::cleanup::unless_interrupted;
use crate::error::{Doing, Error, Result};
use crate::link::Link;
use crate::request::{Access, Credential, Requester};
use crate::server::server_folder;

/// The buckets that `lakehouse.seaweed` creates.
pub(super) const OBJECT_BUCKET: &str = "objects";
pub(super) const TABLE_BUCKET: &str = "lakehouse";

/// A running origin. Dropping it stops it.
pub(super) struct Origin {
    /// SeaweedFS itself, from which results are verified.
    pub(super) direct: SocketAddr,
    /// What the nodes connect to. It watches the uploads of written-back objects.
    pub(super) proxy: Proxy,
    pub(super) python: Python,
}

/// The Python process.
pub(super) struct Python {
    process: Child,
    output: BufReader<ChildStdout>,
    _folder: TempDir,
}

impl Origin {
    pub(super) fn start() -> Result<Origin> {
        let mut python = Python::start()?;
        let Credential { access_key, secret_key, .. } = Credential::for_measurement();
        let direct = python.call(&serde_json::json!([access_key, secret_key]))?;
        let watched = format!("/{OBJECT_BUCKET}/{}/", Side::WriteBack.folder());
        Ok(Origin { direct, proxy: Proxy::start(direct, Link::OBJECT_STORE, &watched)?, python })
    }

    /// Builds requests to [`Origin::direct`].
    pub(super) fn requester(&self) -> Requester {
        Requester::new(&Access::Signed(Credential::for_measurement()), self.direct)
    }
}

impl Python {
    fn start() -> Result<Python> {
        let (mut command, folder) =
            (crate::wave::command("lakehouse.wave.write_back")?, server_folder()?);
        command.env("TMPDIR", folder.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process =
            unless_interrupted(|| command.spawn()).doing("starting Python (see NILAS_PYTHON)")?;
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        Ok(Python { process, output, _folder: folder })
    }

    /// Sends a request and waits for the response.
    pub(super) fn call<T: DeserializeOwned>(&mut self, request: &serde_json::Value) -> Result<T> {
        // If the process has ended, the missing response says so.
        let _ = writeln!(self.process.stdin.as_mut().expect("it is piped"), "{request}");
        let mut line = String::new();
        if self.output.read_line(&mut line).doing("reading Python's output")? == 0 {
            return Err(Error::Failed("the Python process ended; its error is above".to_owned()));
        }
        let unreadable = |error| Error::Failed(format!("Python printed {line:?}: {error}"));
        serde_json::from_str(&line).map_err(unreadable)
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        // Waiting closes its standard input first.
        let _ = self.process.wait();
    }
}
