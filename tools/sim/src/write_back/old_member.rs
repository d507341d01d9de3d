//! A directed run with a member that exchanges greetings as release 0.2.0 does. Neither side may conclude that the other
//! has lost its store, because a takeover would then go on without that store's records.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_cache::cluster::PeerService;
use nilas_ec::message::{Envelope, Refusal, Report, Request, Response};
use nilas_ec::placement::Presence;
use nilas_ec::{Holder, StoreId, wire};

use super::slowness;
use crate::cluster::node::{End, Process};

/// Longer than a silent member stays in the directory.
const WATCH_TIME: Duration = Duration::from_secs(15);
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// The numbers of the greetings `Hello` and `Greet` among the requests of version 2.
const HELLO_NUMBER: u8 = 0;
const GREET_NUMBER: u8 = 10;

/// Responds to the first version's `Hello`, and knows no other request.
struct OldService(Report);

impl PeerService for OldService {
    fn respond(self: Rc<Self>, request: Bytes) -> Pin<Box<dyn Future<Output = Bytes>>> {
        let response = match wire::decode(&request) {
            Some(Envelope { request: Request::Hello, .. }) => Ok(Response::Report(self.0)),
            _ => Err(Refusal::Incompatible),
        };
        Box::pin(async move { wire::encode(&Some(response)) })
    }
}

/// Restarts `node-0` as an old member, and checks how the others treat it. Returns what each of them reports.
pub fn reports_of_old_member(seed: u64) -> Result<Vec<Option<String>>, String> {
    let mut simulation = slowness::start(seed, Duration::from_millis(2))?;
    let former = simulation.run.process_on(0).ok_or("the node does not run")?;
    let node = former.write_back.as_ref().ok_or("the node has no write-back")?.durable();
    let (cluster, service) = (node.superblock.cluster, Rc::new(OldService(node.report())));
    let holder = Holder { store: node.store_id(), node: former.name().to_owned() };
    simulation.run.end_process(&former, End::Killed);
    simulation.stores.unconfigured.set(Some(0));
    simulation.run.start_process(0);
    let run = &simulation.run;
    let old = run.process_on(0).ok_or("the old member does not run")?;
    for shard in &old.node.shards {
        shard.set_peer_service(Rc::<OldService>::downgrade(&service));
    }

    let end = run.scene.now().after(WATCH_TIME);
    while run.scene.now() < end {
        run.pass(WATCH_INTERVAL)?;
        run.check_each(|process| check_not_lost(process, &holder))?;
    }
    for greeting in old_greetings(cluster) {
        let (shard, response) = (Rc::clone(&old.node.shards[0]), Rc::new(RefCell::new(None)));
        let place = Rc::clone(&response);
        old.node.shards[0].spawn(async move {
            let bytes = shard.call_member("node-1", greeting, RESPONSE_TIME_MAX).await.ok();
            place.replace(bytes.and_then(|it| wire::decode::<Option<Result<(), Refusal>>>(&it)));
        });
        run.pass(RESPONSE_TIME_MAX)?;
        let response = response.take().flatten();
        if response != Some(Err(Refusal::Unavailable)) {
            return Err(format!("an old greeting gets {response:?}"));
        }
    }
    let running = run.scene.running.borrow();
    let nodes = running.iter().filter_map(|process| process.write_back.as_ref());
    Ok(nodes.map(|node| node.durable().old_members()).collect())
}

fn check_not_lost(process: &Process, holder: &Holder) -> Result<(), String> {
    let Some(node) = &process.write_back else { return Ok(()) };
    match node.durable().view().directory.presence(holder) {
        Presence::Lost => Err("it treats the old member's store as lost".to_owned()),
        _ => Ok(()),
    }
}

/// The three forms that release 0.2.0 tries.
fn old_greetings(cluster: [u8; 16]) -> [Bytes; 3] {
    let version_2 = |request: &[u8]| {
        let fields = wire::encode(&(cluster, None::<StoreId>, 0_u64));
        Bytes::from([&[2], &fields[..], request].concat())
    };
    let hello = Envelope { cluster, store: None, revision: 0, request: Request::Hello };
    [version_2(&[GREET_NUMBER, 0]), version_2(&[HELLO_NUMBER]), wire::encode(&hello)]
}
