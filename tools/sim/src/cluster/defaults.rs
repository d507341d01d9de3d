//! Compares one node or a small cluster, with default settings, to the origin alone. Every response must be one that the
//! origin could have given at some moment of that request (`judge`), unless `exemptions` says otherwise.
//!
//! The nodes, the origin and the faults are those of a cluster run. `bucket` draws the keys and who may read them, and
//! `workload` reads, lists, writes both ways and changes rights.

mod bucket;
mod exemptions;
mod judge;
mod workload;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Rng, Secret};
use nilas_cache::mutation::Mutation;
use nilas_config::{ClientCredential, Config};
use nilas_origin::{OriginQueue, SigningKey};
use nilas_service::access::{Session, SessionIssuer, TableChecks};
use nilas_shards::SimulatedWorld;

use super::fault::Faults;
use super::origin::Origin;
use super::rights::Identity;
use super::scenario::Scenario;
use super::timeline::{ProcessId, SETTLE_TIME};
use super::{Backend, FINISH_TIME_MAX, Run, Scene, Size};
use crate::batch::catch_panic;
use crate::key::BUCKET;
use crate::mistake::Mistake;
use crate::node::DEFAULTS;
use crate::run::Outcome;
use crate::scenario::pick;

const SESSION_SECRET: &str = "a simulated secret of session tokens";
/// The time between two bursts of requests in milliseconds, and how often it passes. The sums lie on both sides of the
/// time limits in `exemptions`.
const RHYTHMS: [(u64, u32); 4] = [(900, 8), (3100, 5), (160_000, 3), (305_000, 2)];

/// A behaviour that breaks the promise, and that the judge must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `cache.mutable_ttl = "5s"`.
    MutableTtl,
    /// `cache.table_checks = "vended"`.
    ChecksByTable,
    /// See [`Mutation::OneIdentityNeedsNoPermit`].
    OneIdentityNeedsNoPermit,
}

impl Fault {
    pub const ALL: [Fault; 3] =
        [Fault::MutableTtl, Fault::ChecksByTable, Fault::OneIdentityNeedsNoPermit];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Fault::MutableTtl => "mutable-ttl",
            Fault::ChecksByTable => "checks-by-table",
            Fault::OneIdentityNeedsNoPermit => Mutation::OneIdentityNeedsNoPermit.name(),
        }
    }
}

/// Someone who sends requests to the nodes.
#[derive(Clone)]
struct User {
    identity: Identity,
    /// Those of a vended key have a session token.
    credentials: Arc<SigningKey>,
}

impl User {
    fn configured(identity: Identity) -> User {
        let credentials = SigningKey {
            access_key: format!("AKCLIENT{}", identity.0),
            secret_key: "client-secret".to_owned(),
            session_token: None,
        };
        User { identity, credentials: Arc::new(credentials) }
    }

    /// With the credentials that the catalog proxy gives out for a key that was vended for the Iceberg table.
    fn vended(identity: Identity) -> User {
        let SigningKey { access_key, secret_key, session_token } = identity.origin_key();
        let folder = |name| (BUCKET.into(), format!("{}{name}", bucket::ICEBERG_ROOT).into());
        let session = Session {
            vended: (access_key, secret_key, session_token),
            expires_at_ms: u64::MAX,
            table_folders: vec![folder("data/"), folder("metadata/")],
            ..Session::default()
        };
        let issuer = SessionIssuer::of_secret(&Secret::new(SESSION_SECRET));
        User { identity, credentials: Arc::new(issuer.issue(&session)) }
    }

    fn is_vended(&self) -> bool {
        self.credentials.session_token.is_some()
    }
}

/// The origin, and how the nodes in front of it are configured.
struct Deployment {
    origin: Rc<Origin>,
    users: Rc<[User]>,
    fault: Option<Fault>,
}

impl Backend for Deployment {
    fn serve(self: Rc<Self>, process: ProcessId, queue: OriginQueue) {
        Rc::clone(&self.origin).serve(process, queue);
    }

    /// Of the drawn configuration, only the sizes remain.
    fn configure(&self, config: &mut Config) {
        let drawn = std::mem::replace(config, DEFAULTS.clone());
        config.server.shard_count = drawn.server.shard_count;
        config.cache.block_bytes = drawn.cache.block_bytes;
        config.cache.data_bytes = drawn.cache.data_bytes;
        config.cache.metadata_bytes = drawn.cache.metadata_bytes;
        config.cache.mapping_bytes = drawn.cache.mapping_bytes;
        config.auth.session_secret = Some(Secret::new(SESSION_SECRET));
        let credential = |User { identity, credentials }: &User| ClientCredential {
            origin_key: (*identity != Identity::NODE).then(|| Arc::new(identity.origin_key())),
            ..ClientCredential::new(&credentials.access_key, &credentials.secret_key)
        };
        config.credentials =
            self.users.iter().filter(|user| !user.is_vended()).map(credential).collect();
        match self.fault {
            Some(Fault::MutableTtl) => {
                config.cache.mutable_ttl = Duration::from_secs(5);
                config.cache.pinned_time = Duration::ZERO;
            }
            Some(Fault::ChecksByTable) => config.cache.table_checks = TableChecks::Vended,
            Some(Fault::OneIdentityNeedsNoPermit) | None => {}
        }
    }
}

/// Runs one seed, with a planted fault or none. A panic is reported as a violation.
pub fn run(seed: u64, fault: Option<Fault>, keeps_journal: bool) -> Outcome {
    let mistake = (fault == Some(Fault::OneIdentityNeedsNoPermit))
        .then_some(Mistake::Node(Mutation::OneIdentityNeedsNoPermit));
    catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let world = SimulatedWorld::new(rng.next_u64());
        let scene = Scene::new(&world, draw_scenario(&mut rng), keeps_journal);
        let users = draw_users(&mut rng);
        bucket::fill(&scene, &users, &mut rng);
        let origin = Rc::new(Origin::new(&scene, Rng::from_seed(rng.next_u64())));
        let deployment = Deployment { origin, users: Rc::clone(&users), fault };
        let mut run = Run::start_with(world, scene, Rc::new(deployment), rng);
        let result = play(&mut run, &users);
        run.outcome(seed, result)
    })
}

fn draw_scenario(rng: &mut Rng) -> Scenario {
    let nodes = pick(rng, &[1, 1, 2, 3]) as usize;
    let (interval_ms, intervals) = RHYTHMS[rng.below(RHYTHMS.len() as u64) as usize];
    let burst_interval = Duration::from_millis(interval_ms);
    let duration = burst_interval * intervals + Duration::from_secs(1);
    Scenario {
        is_standalone: nodes == 1,
        nodes_always_return: true,
        all_have_devices: rng.chance(1, 2),
        // Only what is still cached can be stale or leak.
        has_ample_memory: rng.chance(7, 8),
        warm_up: SETTLE_TIME,
        duration,
        burst_interval,
        write_one_in: pick(rng, &[4, 8, 20]),
        fault_interval_max: rng.chance(2, 3).then(|| duration / pick(rng, &[1, 3]) as u32),
        has_only_partitions: nodes > 1 && rng.chance(1, 6),
        ..Scenario::draw(rng, Size::Exactly(nodes))
    }
}

fn draw_users(rng: &mut Rng) -> Rc<[User]> {
    let [restricted, other] = [1, 2].map(|number| User::configured(Identity(number)));
    let (node, vended) = (User::configured(Identity::NODE), User::vended(Identity(3)));
    match rng.below(4) {
        0 => [restricted].into(),
        1 => [node].into(),
        2 => [node, vended, User::vended(Identity(4))].into(),
        _ => [node, restricted, other, vended].into(),
    }
}

fn play(run: &mut Run, users: &Rc<[User]>) -> Result<(), String> {
    let scene = Rc::clone(&run.scene);
    run.pass(scene.scenario.warm_up)?;
    if run.rng.chance(2, 3) {
        scene.spawn(workload::warm_everything(Rc::clone(&scene)));
        run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    }
    let end = scene.now().after(scene.scenario.duration);
    for _ in 0..scene.scenario.clients {
        let rng = Rng::from_seed(run.rng.next_u64());
        scene.spawn(workload::client(Rc::clone(&scene), Rc::clone(users), rng, end));
    }
    Faults::inject(run, end, &|faults| faults.begin_fault())?;
    run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)
}
