//! The `load` command: one workload against any S3 endpoint, or against a node that it starts.
//! Credentials come from the environment and never reach a record.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;

use crate::counter::EVENT_SETS;
use crate::error::{Doing, Error, Result};
use crate::load::{Destination, Operation, Pace, Phases, Stream};
use crate::option::within;
use crate::processor::usable_cores;
use crate::request::{Access, Credential, REGION, Requester};
use crate::round::Observer;
use crate::run::{NILAS, Run};
use crate::server::{NodePlan, object_folder, start_node};
use crate::testbed::{NodeOptions, Rounds, progress};
use crate::tls::TlsPeer;
use crate::workload::{Workload, WorkloadOptions};

/// One address has no more ports.
const CONNECTIONS_MAX: usize = 60_000;
const RATE_MAX: f64 = 1e7;
const THREADS_MAX: usize = 1024;

/// Options of `load`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct LoadOptions {
    /// The case's name in records and reports.
    #[arg(long, default_value = "load")]
    name: String,
    /// Requests a second, in an open loop. Without it the server is saturated.
    #[arg(long, value_parser = within(0.01, RATE_MAX))]
    rate: Option<f64>,
    /// Exponential gaps between requests instead of even ones.
    #[arg(long, requires = "rate")]
    poisson: bool,
    /// Connections over all threads.
    #[arg(long, default_value_t = 16, value_parser = within(1, CONNECTIONS_MAX))]
    connections: usize,
    /// Load threads, pinned to the last usable cores.
    #[arg(long, default_value_t = 1, value_parser = within(1, THREADS_MAX))]
    threads: usize,
    /// Sleep between requests instead of polling; the wake-ups then count as latency.
    #[arg(long, requires = "rate")]
    no_busy_poll: bool,
    /// Discard unverified bodies in the kernel instead of copying them.
    #[arg(long)]
    discard: bool,
    /// Count failed requests and go on.
    #[arg(long)]
    allow_errors: bool,
    /// Do not read the data set once before the first round.
    #[arg(long)]
    no_preload: bool,
    /// Count system calls and hardware events with `perf stat`, in extra phases.
    #[arg(long)]
    counters: bool,
    #[command(flatten)]
    workload: WorkloadOptions,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
    /// Its shards, on the first usable cores.
    #[arg(long, default_value_t = 1, value_parser = within(1, THREADS_MAX))]
    shards: usize,
    /// Its memory for data.
    #[arg(long, default_value = "1GiB")]
    data_bytes: String,
    /// A further setting, such as cache.eviction=sieve. Repeatable; not recorded.
    #[arg(long, value_name = "KEY=VALUE")]
    #[serde(skip)]
    set: Vec<String>,
    #[command(flatten)]
    #[serde(skip)]
    remote: RemoteOptions,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "A running endpoint")]
struct RemoteOptions {
    /// Its URL. Requests are signed with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY,
    /// AWS_SESSION_TOKEN and AWS_REGION.
    #[arg(long, conflicts_with_all = ["server_binary", "ring", "shards", "data_bytes", "set"])]
    endpoint: Option<String>,
    /// Upload the data set first.
    #[arg(long, requires = "endpoint")]
    populate: bool,
    /// Send unsigned requests.
    #[arg(long, requires = "endpoint")]
    no_sign_request: bool,
    /// The CAs that an https endpoint is verified against.
    #[arg(long, default_value = "/etc/ssl/certs/ca-certificates.crt")]
    ca_bundle: PathBuf,
    /// The node's admin port, for origin requests and read amplification. Its token is read from
    /// NILAS_ADMIN_TOKEN.
    #[arg(long, requires = "endpoint", value_name = "HOST:PORT")]
    admin: Option<String>,
    /// The server's process, if it runs on this machine: for CPU time and --counters.
    #[arg(long, requires = "endpoint")]
    server_pid: Option<u32>,
}

/// Runs the load.
pub(crate) fn measure(options: &LoadOptions) -> Result<Run> {
    let workload = Workload::new(options.workload.clone())?;
    let remote = &options.remote;
    let Some(url) = &remote.endpoint else {
        let folder = object_folder(&[])?;
        workload.write_files(folder.path())?;
        let node = start_node(&NodePlan {
            data_bytes: options.data_bytes.clone(),
            flags: options.set.iter().map(|setting| format!("--{setting}")).collect(),
            ..options.node.plan(folder.path(), options.shards)?
        })?;
        let server = (node.destination(), node.requester(), node.observer());
        return measure_rounds(options, &workload, server, (NILAS, &node.version));
    };
    let Url { is_tls, authority, host, port } = parse_url(url)?;
    let tls = is_tls.then(|| TlsPeer::new(host, &remote.ca_bundle)).transpose()?;
    let to = Destination { address: resolve((host, port), "--endpoint")?, tls };
    let access = if remote.no_sign_request { Access::Open } else { Access::Signed(credential()?) };
    let requester = Requester { host: authority.to_owned(), access };
    let observer = Observer {
        process: remote.server_pid,
        admin: remote.admin.as_ref().map(|it| resolve(it, "--admin HOST:PORT")).transpose()?,
        admin_token: variable("NILAS_ADMIN_TOKEN"),
    };
    if let (Some(admin), Some(_)) = (observer.admin, &observer.admin_token) {
        let endpoint = nilas_origin::Endpoint::parse(&format!("http://{admin}"));
        let checked = endpoint.and_then(|it| nilas_service::plain_http::check(&it));
        checked.map_err(|cause| Error::Server { server: admin.to_string(), cause })?;
    }
    if remote.populate {
        progress("uploading the data set");
        workload.for_each_object(&to, &requester, Operation::Put)?;
    }
    let mut run = measure_rounds(options, &workload, (to, requester, observer), ("endpoint", ""))?;
    if let Some(settings) = run.settings.as_object_mut() {
        settings.retain(|name, _| !["node", "shards", "data_bytes"].contains(&name.as_str()));
        settings.insert("tls".to_owned(), is_tls.into());
    }
    Ok(run)
}

fn measure_rounds(
    options: &LoadOptions,
    workload: &Arc<Workload>,
    (to, requester, observer): (Destination, Requester, Observer),
    server: (&str, &str),
) -> Result<Run> {
    if !options.no_preload {
        workload.for_each_object(&to, &requester, Operation::Get).map_err(|error| {
            Error::Failed(format!("reading the data set (--populate uploads it): {error}"))
        })?;
    }
    let &LoadOptions { connections, discard, allow_errors, threads, .. } = options;
    let open_loop = if options.poisson { Pace::Poisson } else { Pace::Constant };
    let pace = options.rate.map_or(Pace::Saturate, open_loop);
    let mut stream =
        Stream { connections, pace, discard, allow_errors, ..workload.stream(&to, &requester) };
    let cores = usable_cores()?.into_iter().rev().cycle().take(threads).collect();
    let phases = Phases { busy_poll: !options.no_busy_poll, ..options.rounds.phases(cores) };
    let mut run = Run::begin("load", options);
    // At a fixed rate all rounds follow one schedule, so that no stall falls between two.
    let together = if pace == Pace::Saturate { 1 } else { options.rounds.rounds };
    for first in (1..=options.rounds.rounds).step_by(together) {
        let rounds = observer.rounds(std::slice::from_ref(&stream), &phases, together)?;
        stream.first = rounds[0].1.next;
        for (round, (mut figures, tally)) in (first..).zip(rounds) {
            for events in EVENT_SETS.iter().filter(|_| options.counters) {
                figures.extend(observer.count(&mut stream, &phases, events)?);
            }
            progress(&format!("round {round}: {} requests", tally.completed()));
            run.add(&options.name, server, (figures, tally));
        }
    }
    Ok(run)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn credential() -> Result<Credential> {
    let required = |name| {
        variable(name).ok_or_else(|| Error::Failed(format!("set {name}, or use --no-sign-request")))
    };
    Ok(Credential {
        access_key: required("AWS_ACCESS_KEY_ID")?,
        secret_key: required("AWS_SECRET_ACCESS_KEY")?,
        session_token: variable("AWS_SESSION_TOKEN"),
        region: variable("AWS_REGION").unwrap_or_else(|| REGION.to_owned()),
    })
}

/// One address of a name; IPv4 if it has one.
fn resolve(name: impl ToSocketAddrs, flag: &str) -> Result<SocketAddr> {
    let addresses = name.to_socket_addrs().doing(format!("resolving {flag}"))?;
    let address = addresses.min_by_key(SocketAddr::is_ipv6);
    address.ok_or_else(|| Error::Failed(format!("{flag} resolves to no address")))
}

#[derive(Debug, PartialEq, Eq)]
struct Url<'a> {
    is_tls: bool,
    authority: &'a str,
    host: &'a str,
    port: u16,
}

fn parse_url(url: &str) -> Result<Url<'_>> {
    let wrong = || Error::Failed("write --endpoint as http(s)://HOST[:PORT]".to_owned());
    let (is_tls, authority) = match url.trim_end_matches('/').split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) if !rest.contains(['/', '@', '?']) => {
            (scheme == "https", rest)
        }
        _ => return Err(wrong()),
    };
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| wrong())?),
        None => (authority, if is_tls { 443 } else { 80 }),
    };
    Ok(Url { is_tls, authority, host: host.trim_matches(['[', ']']), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_scheme_a_host_and_perhaps_a_port() {
        let parsed = |url| parse_url(url).ok().map(|url| (url.is_tls, url.host, url.port));
        assert_eq!(parsed("https://s3.example/"), Some((true, "s3.example", 443)));
        assert_eq!(parsed("http://[::1]:9000"), Some((false, "::1", 9000)));
        assert_eq!(parsed("http://[::1]"), Some((false, "::1", 80)));
        for url in ["host:9000", "s3://bucket", "http://", "http://a/bucket", "http://a:b"] {
            assert_eq!(parsed(url), None, "{url}");
        }
    }
}
