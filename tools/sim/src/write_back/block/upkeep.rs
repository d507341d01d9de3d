//! A user's commands, and its checks of the bucket. A command that has failed may still take effect later, so each is
//! repeated until it has succeeded, and no snapshot's name is used twice.

use std::time::Duration;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_block::format::Image;
use nilas_block::{Blocks, Error, ErrorKind};
use nilas_net::nbd::Command;

use super::PREFIX;
use super::connection::{Nbd, Operation};
use super::disk::{Disk, difference};
use super::user::{RETRY_INTERVAL, User};

const COMMAND_TIME_MAX: Duration = Duration::from_secs(30);
const SNAPSHOTS_MAX: usize = 3;

impl User {
    /// Repeats a command on any node until it succeeds.
    pub(crate) async fn command(
        &mut self,
        what: &str,
        call: impl AsyncFn(&Blocks, &str) -> Result<(), Error>,
    ) {
        let reactor = self.model.scene.reactor.clone();
        loop {
            if let Some(process) = self.draw_process(None)
                && let Some(blocks) = &process.blocks
            {
                let result = reactor.timeout(COMMAND_TIME_MAX, call(blocks, &self.name)).await;
                self.note(|| format!("{process}: {what}: {result:?}"));
                match result {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) if error.kind == ErrorKind::Damaged => {
                        self.violation(&format!("{what} finds damage: {error}"));
                    }
                    _ => {}
                }
            }
            reactor.sleep(RETRY_INTERVAL).await;
        }
    }

    pub(crate) async fn create(&mut self) {
        let (size, durability, writers) =
            (self.disk.content.len() as u64, self.durability, self.writers);
        self.command("create", async |blocks, name| {
            blocks.create(name, size, Some(durability), writers).await
        })
        .await;
    }

    /// A snapshot has all acknowledged writes, unless the device has failed since.
    pub(crate) async fn take_snapshot(&mut self) {
        if self.snapshots.len() == SNAPSHOTS_MAX {
            return self.delete_snapshot().await;
        }
        self.snapshots_taken += 1;
        let snapshot = format!("s{}", self.snapshots_taken);
        let taking =
            async |blocks: &Blocks, name: &str| match blocks.snapshot(name, &snapshot).await {
                Err(error) if error.kind == ErrorKind::Conflict => {
                    let device = blocks.describe(name).await?;
                    device.export_size(Some(&snapshot)).map(drop).ok_or(error)
                }
                result => result.map(drop),
            };
        self.command(&format!("snapshot {snapshot}"), taking).await;
        let Some(found) = self.read_bucket(&format!("{}@{snapshot}", self.name)).await else {
            return;
        };
        let (is_prefix, is_whole) =
            (self.disk.prefix_of(&found).is_some(), found == self.disk.content);
        let difference = difference(&found, &self.disk.content);
        if !is_prefix || (!is_whole && self.execute(Operation::flush()).await.is_some()) {
            self.violation(&format!("snapshot {snapshot} lacks writes: {difference}"));
        }
        self.snapshots.insert(snapshot, found);
        self.count(|it| it.snapshots += 1);
    }

    pub(crate) fn draw_snapshot(&mut self) -> Option<String> {
        let number = self.rng.below(self.snapshots.len().max(1) as u64);
        self.snapshots.keys().nth(number as usize).cloned()
    }

    /// If a try has failed, the snapshot is deleted, so that this try cannot undo later writes.
    pub(crate) async fn roll_back(&mut self) {
        let Some(snapshot) = self.draw_snapshot() else { return };
        self.connections.clear();
        let tries = std::cell::Cell::new(0);
        let rolling = async |blocks: &Blocks, name: &str| {
            tries.update(|tries| tries + 1);
            blocks.rollback(name, &snapshot).await.map(drop)
        };
        self.command(&format!("rollback to {snapshot}"), rolling).await;
        self.disk = Disk::new(self.snapshots[&snapshot].clone());
        self.count(|it| it.rollbacks += 1);
        if tries.get() > 1 {
            self.delete(snapshot).await;
        }
    }

    pub(crate) async fn delete_snapshot(&mut self) {
        if let Some(snapshot) = self.draw_snapshot() {
            self.delete(snapshot).await;
        }
    }

    async fn delete(&mut self, snapshot: String) {
        if self.clone.as_ref().is_some_and(|clone| clone.snapshot == snapshot) {
            self.delete_clone().await;
        }
        self.snapshots.remove(&snapshot);
        let deleting = async |blocks: &Blocks, name: &str| {
            unless_gone(blocks.delete_snapshot(name, &snapshot).await)
        };
        self.command(&format!("delete {snapshot}"), deleting).await;
    }

    /// The bucket holds each snapshot in full, and any node serves it.
    pub(crate) async fn check_snapshots(&mut self) {
        for (snapshot, expected) in &self.snapshots {
            let found = self.read_bucket(&format!("{}@{snapshot}", self.name)).await;
            found.inspect(|found| self.compare(snapshot, found, expected));
        }
        let (Some(snapshot), Some(process)) = (self.draw_snapshot(), self.draw_process(None))
        else {
            return;
        };
        let (export, expected) = (format!("{}@{snapshot}", self.name), &self.snapshots[&snapshot]);
        let reading = async {
            let mut nbd = Nbd::open(&self.model.scene, process, &export).await?;
            nbd.execute(&Operation::new(Command::Read, 0, expected.len())).await
        };
        match reading.await {
            Ok(found) => self.compare(&snapshot, &found, expected),
            Err(error) => self.failure(&format!("snapshot {snapshot} is not served: {error}")),
        }
    }

    fn compare(&self, snapshot: &str, found: &[u8], expected: &[u8]) {
        if found != expected {
            self.violation(&format!(
                "snapshot {snapshot} has changed: {}",
                difference(found, expected)
            ));
        }
    }

    /// What a reader without Nilas finds at this moment. A missing or damaged object is a violation.
    pub(crate) async fn read_bucket(&self, export: &str) -> Option<Vec<u8>> {
        let get = async |key: String, range: Option<ByteRange>| {
            let bucket = self.model.bucket.borrow();
            let part = |bytes: &Bytes| match range {
                Some(it) => bytes.slice(it.start as usize..bytes.len().min(it.end as usize)),
                None => bytes.clone(),
            };
            Ok(bucket.objects.get(&key).map(|object| part(&object.bytes)))
        };
        let reading = async {
            let image = Image::load(PREFIX, export, &get).await?;
            let mut content = vec![0; image.size() as usize];
            for run in image.runs() {
                let bytes = image.read(&run, &get).await?;
                content[run.offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
            Ok::<_, Error>(content)
        };
        let result = reading.await;
        result
            .inspect_err(|error| {
                self.violation(&format!("the bucket lacks part of {export}: {error}"))
            })
            .ok()
    }

    /// The keys of the device's objects, without its head.
    fn objects(&self) -> Vec<String> {
        let (bucket, prefix) = (self.model.bucket.borrow(), format!("{PREFIX}{}/", self.name));
        let keys = bucket.objects.keys().filter(|key| key.starts_with(&prefix));
        keys.filter(|key| !key.ends_with("/head")).cloned().collect()
    }

    /// The bucket catches up, garbage collection leaves the device and its snapshots intact, and a deletion leaves nothing.
    pub(crate) async fn audit(&mut self) {
        let (model, name) = (std::rc::Rc::clone(&self.model), self.name.clone());
        let reactor = &model.scene.reactor;
        while self.execute(Operation::flush()).await.is_none() {
            if self.connections.is_empty() {
                self.reconnect().await;
            }
        }
        self.note(|| "the bucket is awaited".to_owned());
        while self.read_bucket(&name).await.is_some_and(|found| found != self.disk.content) {
            reactor.sleep(5 * RETRY_INTERVAL).await;
        }
        let before = self.objects();
        reactor.sleep(model.scene.scenario.hold * 3 / 2).await;
        let after = self.objects();
        self.count(|it| {
            it.collected += before.iter().filter(|key| !after.contains(key)).count() as u64
        });
        self.check_snapshots().await;
        if self.read_bucket(&name).await.is_some_and(|found| found != self.disk.content) {
            self.violation("the device has changed in the bucket without a write");
        }
        self.connections.clear();
        self.delete_clone().await;
        self.command("delete", async |blocks, name| unless_gone(blocks.delete(name).await)).await;
        if let Some(key) = self.objects().first() {
            self.violation(&format!("{key} is left after the deletion"));
        }
    }
}

/// An earlier try may have succeeded.
pub(crate) fn unless_gone<T>(result: Result<T, Error>) -> Result<(), Error> {
    result.map(drop).or_else(|error| (error.kind == ErrorKind::NotFound).then_some(()).ok_or(error))
}
