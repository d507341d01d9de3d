//! A directed run for corrupt fragments. One object stays dirty, because the origin throttles its upload, while its
//! fragments are corrupted on the disks. Every read bypasses the cache and is checked byte by byte.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_ec::Geometry;

use super::client::Client;
use super::history::Content;
use super::scenario::{CHUNK_BYTES, Scenario};
use super::store::Damage;
use super::{Count, Simulation, call, status};
use crate::cluster::node::End;
use crate::cluster::{FINISH_TIME_MAX, Run};
use crate::key::BUCKET;

/// Reads through random nodes for each check.
const READS: usize = 4;
/// Long enough for the members to learn of a new one.
const JOIN_TIME: Duration = Duration::from_secs(2);

/// A cluster with one node for each fragment of its only object. Each method reports any violation as an error.
pub struct DirtyObject(Simulation);

impl DirtyObject {
    /// Starts the cluster and writes the object, of a few stripes.
    pub fn write(seed: u64, geometry: Geometry) -> Result<DirtyObject, String> {
        let mut rng = Rng::from_seed(seed);
        let nodes = usize::from(geometry.data + geometry.parity);
        let mut scenario = Scenario::draw_for(&mut rng, nodes);
        (scenario.tolerate, scenario.geometry, scenario.has_room) = (1, Some(geometry), true);
        (scenario.scrub_interval, scenario.cluster.first_nodes) = (Duration::from_secs(5), nodes);
        // Allows failed reads. No fault is injected.
        scenario.cluster.fault_interval_max = Some(Duration::MAX);
        let stripe_bytes = u64::from(geometry.data) * CHUNK_BYTES;
        let length = 2 * stripe_bytes + rng.below(stripe_bytes);
        let mut object = DirtyObject(Simulation::start(scenario, rng, false));
        object.0.enable()?;
        object.0.model.throttles.set(1);
        let is_written = object.act(async move |mut client| {
            let content = Content::new(client.draw_bytes(length), Vec::new());
            client.put(0, content).await
        })?;
        is_written.then_some(()).ok_or("the write fails")?;
        object.await_repairs(0)?;
        Ok(object)
    }

    /// Corrupts the fragments on some nodes.
    pub fn corrupt(&self, nodes: impl IntoIterator<Item = usize>) -> Result<(), String> {
        let Simulation { stores, run, .. } = &self.0;
        nodes.into_iter().try_for_each(|node| {
            match stores.damage(&run.world, node, Damage::Chunks) {
                0 => Err(format!("node {node} has no fragment")),
                _ => Ok(()),
            }
        })
    }

    /// Destroys a node, and starts a replacement with its name that cannot read its disk, and so reports no store.
    /// Returns the degraded blobs in the status a little later.
    pub fn replace_with_silent_node(&mut self, node: usize) -> Result<u64, String> {
        let Simulation { stores, run, .. } = &mut self.0;
        let process = run.process_on(node).ok_or("the node does not run")?;
        run.end_process(&process, End::Killed);
        stores.wipe(&run.world, node);
        run.wait_until(FINISH_TIME_MAX, Run::check_agreement)?;
        run.wait_until(FINISH_TIME_MAX, |run| match status(run)? {
            status if status.backlog.degraded_blobs == 1 => Ok(()),
            status => Err(format!("the loss is not noticed: {status:?}")),
        })?;
        stores.hang(&run.world, node, true);
        run.start_process(node);
        run.pass(JOIN_TIME)?;
        Ok(status(run)?.backlog.degraded_blobs)
    }

    /// Reads the object a few times. Returns whether each read succeeded.
    pub fn read(&mut self) -> Result<[bool; READS], String> {
        let mut results = [false; READS];
        for result in &mut results {
            *result = self.act(async |mut client| {
                let node = Rc::clone(&client.model.scene.running.borrow()[0]);
                let purge = Purge { bucket: BUCKET.to_owned(), scope: PurgeScope::Bucket };
                if let Err(error) = node.node.purges.purge(purge).await.result {
                    client.model.violation(&format!("the purge fails: {error}"));
                }
                client.read_whole(0).await
            })?;
        }
        self.0.model.history.borrow().check_linearizable()?;
        Ok(results)
    }

    /// Repairs so far.
    pub fn repairs(&self) -> u64 {
        self.0.coverage().get(Count::Repairs)
    }

    /// Waits, without reading, for a whole scrub, for so many repairs in all, and until nothing is degraded.
    pub fn await_repairs(&self, repairs: u64) -> Result<(), String> {
        let Simulation { model, stores, run } = &self.0;
        run.pass(2 * model.scenario.scrub_interval)?;
        run.wait_until(FINISH_TIME_MAX, |run| {
            let status = status(run)?;
            let is_done = self.repairs() >= repairs
                && stores.is_healthy(&status)
                && status.backlog.dirty_keys == 1;
            is_done.then_some(()).ok_or_else(|| format!("{} repairs: {status:?}", self.repairs()))
        })
    }

    /// Lets uploads through, and flushes. Returns whether the object has reached the origin.
    pub fn upload(&self) -> Result<bool, String> {
        let Simulation { model, run, .. } = &self.0;
        model.throttles.set(0);
        let is_flushed = call(run, async |node| node.flush(None).await).is_ok();
        run.pass(Duration::ZERO)?;
        let name = &model.history.borrow().keys[0].name;
        match model.bucket.borrow().objects.contains_key(name) {
            is_stored if is_stored == is_flushed => Ok(is_stored),
            is_stored => Err(format!("flushed: {is_flushed}, at the origin: {is_stored}")),
        }
    }

    fn act(&mut self, act: impl AsyncFnOnce(Client) -> bool + 'static) -> Result<bool, String> {
        let (client, result) = (self.0.client(), Rc::new(Cell::new(false)));
        let (place, scene) = (Rc::clone(&result), &self.0.model.scene);
        scene.spawn(async move { place.set(act(client).await) });
        let done = self.0.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done);
        done.map_err(|error| format!("{error}: {:?}", scene.history.borrow().violations))?;
        Ok(result.get())
    }
}
