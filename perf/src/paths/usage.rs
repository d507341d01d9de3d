//! Which I/O paths a node took in a round, according to its metrics, and why it did not take others.

use std::collections::BTreeMap;

use crate::server::MetricsPage;

const OPERATIONS: &str = "nilas_io_path_operations_total";
const SHARDS: &str = "nilas_io_path_shards";

/// The states of a shard that keep it from a path, and what each means to the operator.
const OBSTACLES: [(&str, &str); 5] = [
    ("off", "its setting is off"),
    ("unsupported", "the kernel or the I/O backend does not support it"),
    ("locked_memory", "the limit on locked memory is too low; raise `ulimit -l`"),
    ("no_poll_queues", "the drive has no poll queues; load the nvme module with `poll_queues`"),
    ("no_device", "the node has no cache device"),
];

/// A way to send or read that a node takes where the machine allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IoPath {
    SendZc,
    Splice,
    RegisteredRead,
    PolledRead,
}

impl IoPath {
    pub(super) const ALL: [IoPath; 4] =
        [IoPath::SendZc, IoPath::Splice, IoPath::RegisteredRead, IoPath::PolledRead];

    /// Its label in the node's metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            IoPath::SendZc => "send_zc",
            IoPath::Splice => "splice",
            IoPath::RegisteredRead => "registered_read",
            IoPath::PolledRead => "polled_read",
        }
    }

    /// The setting that turns it off.
    pub(super) fn setting(self) -> &'static str {
        match self {
            IoPath::SendZc | IoPath::Splice => "server.zero_copy",
            IoPath::RegisteredRead => "disk.register",
            IoPath::PolledRead => "disk.poll",
        }
    }
}

/// What a node did on each path in one round.
pub(super) struct Usage(BTreeMap<IoPath, PathUsage>);

struct PathUsage {
    operations_per_request: f64,
    /// Why some or all requests could not take the path.
    obstacle: Option<String>,
}

impl Usage {
    /// From two scrapes, between which the node served so many `requests`.
    pub(super) fn between(before: &MetricsPage, after: &MetricsPage, requests: f64) -> Usage {
        let growth = |path: &str| {
            let count = |page: &MetricsPage| page.sum_where(OPERATIONS, &[("path", path)]);
            count(after) - count(before)
        };
        let usage = |path: IoPath| {
            let operations = growth(path.name());
            let obstacle = obstacle_of_shards(after, path).or_else(|| {
                let was_copied = growth("send_zc_copied") > 0.0;
                (operations == 0.0).then(|| why_unused(path, was_copied).to_owned())
            });
            (path, PathUsage { operations_per_request: operations / requests, obstacle })
        };
        Usage(IoPath::ALL.map(usage).into())
    }

    pub(super) fn operations_per_request(&self, path: IoPath) -> f64 {
        self.0[&path].operations_per_request
    }

    pub(super) fn obstacle(&self, path: IoPath) -> Option<&str> {
        self.0[&path].obstacle.as_deref()
    }
}

fn obstacle_of_shards(page: &MetricsPage, path: IoPath) -> Option<String> {
    let all = page.sum_where(SHARDS, &[("path", path.name())]);
    if all == 0.0 {
        return Some("this nilas-server does not report the path".to_owned());
    }
    let obstacles = OBSTACLES.iter().filter_map(|(state, meaning)| {
        let shards = page.sum_where(SHARDS, &[("path", path.name()), ("state", state)]);
        (shards > 0.0).then(|| format!("on {shards} of {all} shards, {meaning}"))
    });
    obstacles.reduce(|all, next| format!("{all}; {next}"))
}

/// Why no request took a path that every shard has.
fn why_unused(path: IoPath, was_copied: bool) -> &'static str {
    match path {
        IoPath::SendZc if was_copied => {
            "the kernel copied the data, as it does for some network cards and for local clients"
        }
        IoPath::SendZc => "it is not used on loopback; see --load-via and --listen",
        IoPath::Splice => "it is used only on loopback, for ranges that are read often",
        IoPath::RegisteredRead | IoPath::PolledRead => "it is on, but no read used it",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_taken_if_its_counter_grows_and_otherwise_has_a_reason() {
        let before = MetricsPage::from(format!(
            "{OPERATIONS}{{path=\"send_zc\"}} 7\n{OPERATIONS}{{path=\"registered_read\"}} 10\n"
        ));
        let after = MetricsPage::from(format!(
            r#"{OPERATIONS}{{path="send_zc"}} 7
{OPERATIONS}{{path="send_zc_copied"}} 16
{OPERATIONS}{{path="registered_read"}} 60
{SHARDS}{{path="send_zc",state="on"}} 2
{SHARDS}{{path="registered_read",state="on"}} 1
{SHARDS}{{path="registered_read",state="locked_memory"}} 1
{SHARDS}{{path="polled_read",state="off"}} 0
{SHARDS}{{state="no_poll_queues",path="polled_read"}} 2
"#
        ));
        let usage = Usage::between(&before, &after, 100.0);
        assert_eq!(IoPath::ALL.map(|it| usage.operations_per_request(it)), [0.0, 0.0, 0.5, 0.0]);
        for (path, beginning) in [
            (IoPath::SendZc, "the kernel copied"),
            (IoPath::Splice, "this nilas-server does not report"),
            (IoPath::RegisteredRead, "on 1 of 2 shards, the limit on locked memory"),
            (IoPath::PolledRead, "on 2 of 2 shards, the drive has no poll queues"),
        ] {
            let obstacle = usage.obstacle(path).unwrap();
            assert!(obstacle.starts_with(beginning), "{obstacle}");
        }
    }
}
