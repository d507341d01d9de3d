//! The doctor's check of the optional I/O paths: which the running node uses, and what would give it the others.
//! The node is correct without any of them, so nothing here is a warning.

use nilas_base::counted;
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{IoPath, PathState};
use serde_json::Value;

use crate::admin::{AdminPort, number};
use crate::status::sample::Sample;

const NAME: &str = "I/O paths";

/// `node` is the admin port of the running node, or why it cannot be asked.
pub(super) async fn check(node: Result<AdminPort, &'static str>) -> Vec<Check> {
    let sample = match node {
        Ok(port) => Sample::take(port).await.map_err(|failure| failure.message),
        Err(reason) => Err(reason.to_owned()),
    };
    match sample {
        Ok(sample) => IoPath::ALL
            .iter()
            .filter_map(|&path| of_path(path, &sample.0["io_paths"][path.name()]))
            .collect(),
        Err(reason) => vec![Check::skipped(NAME, &reason)],
    }
}

fn of_path(path: IoPath, report: &Value) -> Option<Check> {
    let (title, unit) = match path {
        IoPath::SendZc => ("zero-copy", "sends"),
        IoPath::Splice => ("splicing", "sends"),
        IoPath::RegisteredRead => ("registration", "reads"),
        IoPath::PolledRead => ("polling", "reads"),
    };
    let shards = |state: PathState| number(&report["shards"][state.name()]);
    if shards(PathState::NoDevice) > 0 {
        return None;
    }
    let (taken, copied) = (number(&report["operations"]), number(&report["copied"]));
    let lack = PathState::ALL.iter().copied().find(|&it| it != PathState::On && shards(it) > 0);
    let usage = format!("{taken} {unit} so far");
    Some(match lack {
        Some(state) if taken == 0 && shards(PathState::On) == 0 => {
            Check::skipped(title, &format!("not in use: {}", remedy(path, state)))
        }
        Some(state) => Check::new(
            title,
            None,
            format!(
                "{usage}, but {} lacked it at times or always: {}",
                counted(shards(state), "shard"),
                remedy(path, state)
            ),
        ),
        None if copied > taken => {
            let cause =
                "the clients are on this machine, or the card lacks scatter-gather (`ethtool -k`)";
            Check::new(title, None, format!("{usage}; the kernel copied {copied}, because {cause}"))
        }
        None => Check::new(title, None, format!("on; {usage}")),
    })
}

fn remedy(path: IoPath, state: PathState) -> &'static str {
    match (path, state) {
        (IoPath::SendZc, PathState::Off) => "set server.zero_copy = true",
        (IoPath::Splice, PathState::Off) => "it needs server.zero_copy = true, and no TLS",
        (IoPath::RegisteredRead, PathState::Off) => "set disk.register = true",
        (_, PathState::Off) => "set disk.poll = true",
        (_, PathState::LockedMemory) => {
            "raise the limit on locked memory (`ulimit -l`, LimitMEMLOCK) to 64 MiB per shard"
        }
        (_, PathState::NoPollQueues) => {
            "it needs direct I/O on an NVMe drive, and the kernel parameter nvme.poll_queues set to \
             the number of shards"
        }
        (IoPath::SendZc, _) => "the node must run on io_uring, of Linux 6.2 or a late 6.1",
        (IoPath::Splice, _) => "allow vmsplice and splice",
        _ => "the node must run on io_uring",
    }
}
