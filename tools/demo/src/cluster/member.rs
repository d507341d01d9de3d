//! One node of the demo's cluster: this program, started again so that it can be killed. It prints
//! its addresses, answers each line on standard input with its status, and ends when that input is
//! closed, so it never outlives the demo.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use nilas_cache::metrics::PeerCount;
use nilas_engine::node::Node;
use nilas_engine::startup;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::node::{load_config, serve_admin};

/// Where a member listens.
#[derive(Serialize, Deserialize)]
pub(super) struct Addresses {
    pub(super) s3: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) dashboard_url: String,
}

/// The cluster as one member sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {
    /// Members that are active and connected, including this one.
    pub(super) active_members: usize,
    pub(super) is_caught_up: bool,
    pub(super) placement: String,
    pub(super) peer_sent_bytes: u64,
}

/// A member's process. Dropping it kills the process.
pub(super) struct Member {
    pub(super) addresses: Addresses,
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Member {
    /// Starts a member and waits until it listens.
    pub(super) fn start(config: &Path) -> Result<Member, Box<dyn Error>> {
        let mut command = Command::new(std::env::current_exe()?);
        // In a group of its own, so that Ctrl-C reaches only the demo.
        command.arg("--member").arg(config).process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = process.stdin.take().expect("it is piped");
        let mut output = BufReader::new(process.stdout.take().expect("it is piped"));
        Ok(Member { addresses: receive(&mut output)?, process, input, output })
    }

    /// Asks the member for its status.
    pub(super) fn status(&mut self) -> Result<Status, Box<dyn Error>> {
        // If the member has ended, `receive` says so.
        let _ = writeln!(self.input);
        receive(&mut self.output)
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(drop)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

fn receive<T: DeserializeOwned>(output: &mut impl BufRead) -> Result<T, Box<dyn Error>> {
    let mut line = String::new();
    if output.read_line(&mut line)? == 0 {
        return Err("a node of the cluster ended unexpectedly".into());
    }
    Ok(serde_json::from_str(&line)?)
}

/// The member's own side: runs a node until standard input is closed.
pub(crate) fn serve(config: &Path) -> Result<(), Box<dyn Error>> {
    let config = load_config(vec!["--config".to_owned(), config.display().to_string()])?;
    let kept = Default::default();
    let node = Node::start(&config, startup::probe(&config, &kept)?.ring, &kept)?;
    let (cluster, peer) =
        node.cluster().zip(node.peer_endpoint()).ok_or("the configuration has no [cluster]")?;
    send(&Addresses { s3: node.endpoint(), peer, dashboard_url: serve_admin(&config, &node)? })?;
    for line in io::stdin().lines() {
        line?;
        let (status, shards) = (cluster.status(), node.metrics().shards().iter());
        let active = status.members.iter().filter(|it| it.state == "active" && it.is_connected);
        let sent = shards.map(|cells| cells.peer.counts[PeerCount::SentBytes.index()].get());
        send(&Status {
            active_members: active.count(),
            is_caught_up: status.is_caught_up,
            placement: status.placement,
            peer_sent_bytes: sent.sum(),
        })?;
    }
    Ok(())
}

fn send(message: &impl Serialize) -> io::Result<()> {
    writeln!(io::stdout(), "{}", serde_json::to_string(message)?)
}
