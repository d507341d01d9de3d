//! `cargo demo --nodes N`: the sample query through a cluster of processes, with each request sent
//! to the next node in turn. The demo fails unless the origin sends each byte once, and unless the
//! query returns the same rows after one node is killed.

mod member;
mod origin;
pub(crate) mod write_back;

pub(crate) use member::serve as serve_member;

use std::error::Error;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use nilas_base::Clock;
use nilas_engine::startup;
use tokio::runtime::Runtime;

use crate::access::Access;
use crate::node::{BUCKET, FIRST_BYTE_LATENCY_MS};
use crate::report::{ClusterReport, grouped};
use crate::{Arguments, Shown};
use member::Member;
use origin::CountingOrigin;

/// One node must survive the kill, and each is a process on this machine.
const NODE_COUNTS: RangeInclusive<usize> = 2..=8;
const FORMING_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Parses `--nodes`.
pub(crate) fn parse_node_count(text: &str) -> Result<usize, String> {
    let (least, most) = NODE_COUNTS.into_inner();
    let count = text.parse().ok().filter(|count| NODE_COUNTS.contains(count));
    count.ok_or(format!("use a number from {least} to {most}, or omit --nodes for a single node"))
}

/// Runs the demo on `count` nodes.
pub(crate) fn run(
    count: usize,
    runtime: &Runtime,
    arguments: &Arguments,
) -> Result<(), Box<dyn Error>> {
    let folder = tempfile::Builder::new().prefix("nilas-demo-").tempdir()?;
    let origin = runtime.block_on(CountingOrigin::start(None))?;
    let (mut members, mut access) = start(count, folder.path(), &origin, &|_| Ok(String::new()))?;
    wait_until_formed(&mut members)?;
    let addresses: Vec<_> = members.iter().map(|it| it.addresses.s3.to_string()).collect();
    arguments.say(format_args!(
        "Started a cluster of {count} nodes on {}; they take requests in turn.\n\
         Their origin is an object store in this process, with {FIRST_BYTE_LATENCY_MS} ms of first-byte latency.",
        addresses.join(", ")
    ));
    let shown = runtime.block_on(show(&mut members, &access, &origin, arguments))?;
    let survivor = &members[0].addresses;
    access.url = nilas_config::endpoint_url(survivor.s3, false);
    crate::finish(&shown.results()?, &access, &survivor.dashboard_url, runtime, arguments)
}

/// Queries cold and warm, checks the origin's counts, kills a member and queries again.
async fn show(
    members: &mut Vec<Member>,
    access: &Access,
    origin: &CountingOrigin,
    arguments: &Arguments,
) -> Result<Shown, Box<dyn Error>> {
    let (nodes, catalog) = (members.len(), access.catalog().await?);
    access.balancer.set(members.iter().map(|it| it.addresses.s3));
    let mut shown = crate::show(&catalog, &|| origin.counts(), arguments).await?;
    let distinct_origin_bytes = origin.check_each_byte_sent_once()?;
    let sent = members.iter_mut().map(|member| Ok(member.status()?.peer_sent_bytes));
    let sent = sent.collect::<Result<Vec<u64>, Box<dyn Error>>>()?;
    let peer_bytes = sent.iter().sum();
    if peer_bytes == 0 {
        return Err("the nodes sent each other no bytes, so they did not share their caches".into());
    }
    arguments.say(format_args!(
        "By its own count the origin sent {} bytes, each of them once. The nodes sent each other {}.",
        grouped(distinct_origin_bytes),
        grouped(peer_bytes)
    ));

    let busiest = (0..nodes).max_by_key(|index| sent[*index]).expect("a cluster has nodes");
    let mut victim = members.remove(busiest);
    victim.kill()?;
    access.balancer.set(members.iter().map(|it| it.addresses.s3));
    let after_kill =
        crate::measure(&|| origin.counts(), &catalog, "killed", shown.expected).await?;
    arguments.say(format_args!(
        "Killed the node on {}, which had served its peers most. The query matched the same {} rows without it.",
        victim.addresses.s3,
        grouped(after_kill.rows)
    ));
    shown.report.cluster =
        Some(ClusterReport { nodes, distinct_origin_bytes, peer_bytes, after_kill });
    Ok(shown)
}

/// Starts the members on free ports. The first is the seed of the others.
/// `settings` gives a member's further top-level keys, from the path of its files without an extension.
fn start(
    count: usize,
    folder: &Path,
    origin: &CountingOrigin,
    settings: &dyn Fn(&Path) -> serde_json::Result<String>,
) -> Result<(Vec<Member>, Access), Box<dyn Error>> {
    let credential = startup::generate_credential()?;
    let (access_key, secret_key) = (&credential.access_key, credential.secret_key.expose());
    let secret_file = folder.join("cluster-secret");
    std::fs::write(&secret_file, startup::generate_credential()?.secret_key.expose())?;
    // A JSON string is also a TOML string.
    let secret_file = serde_json::to_string(&secret_file)?;
    let (origin, mut members) = (origin.address, Vec::<Member>::new());
    for number in 1..=count {
        let seed = members.first().map(|it| format!("\"{}\"", it.addresses.peer));
        let seed = seed.unwrap_or_default();
        let stem = folder.join(format!("node-{number}"));
        let settings = settings(&stem)?;
        // The table is written through the nodes, and the first query is to find them empty. On a busy machine,
        // a hedged request or a bypassed owner would make the origin send bytes twice, hence `hedge` and `peer_timeout`.
        // A prefetch could be counted in the next reading. This origin has no listings, by which a node would recognise the
        // table's files, hence `immutable_globs`.
        let config = format!(
            r#"server = {{ listen = "127.0.0.1:0", admin = "127.0.0.1:0", shards = 1, pin = false }}
origin = {{ kind = "s3", endpoint = "http://{origin}", access_key = "demo", secret_key = "demo", hedge = false }}
cache.data_bytes = "256MiB"
cache.write_allocate = "off"
cache.prefetch = false
cache.immutable_globs = ["{BUCKET}/**.parquet", "{BUCKET}/**.avro"]
credentials = [{{ access_key = "{access_key}", secret_key = "{secret_key}" }}]
{settings}

[cluster]
name = "node-{number}"
listen = "127.0.0.1:0"
seeds = [{seed}]
secret_file = {secret_file}
peer_timeout = "5s"
"#
        );
        let path = stem.with_extension("toml");
        std::fs::write(&path, config)?;
        members.push(Member::start(&path)?);
    }
    let access = Access {
        url: nilas_config::endpoint_url(members[0].addresses.s3, false),
        access_key: access_key.clone(),
        secret_key: secret_key.to_owned(),
        ..Access::default()
    };
    Ok((members, access))
}

/// Waits until every member sees all as active and connected, and all agree on placement.
fn wait_until_formed(members: &mut [Member]) -> Result<(), Box<dyn Error>> {
    let clock = Clock::system();
    let deadline = clock.now().after(FORMING_TIME_MAX);
    loop {
        let all = members.iter_mut().map(Member::status).collect::<Result<Vec<_>, _>>()?;
        let is_formed = all.iter().all(|it| {
            it.active_members == all.len() && it.is_caught_up && it.placement == all[0].placement
        });
        if is_formed {
            return Ok(());
        }
        if clock.now() >= deadline {
            return Err(format!("no cluster formed within {FORMING_TIME_MAX:?}: {all:?}").into());
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
