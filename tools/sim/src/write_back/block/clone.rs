//! A user's clone of one of its snapshots. It is written, read and uploaded while the source goes on with its own
//! writes, rollbacks and garbage collection, and while the user tries to delete what the clone needs.

use std::time::Duration;

use bytes::Bytes;
use nilas_block::{Blocks, ErrorKind, Writers};
use nilas_net::nbd::Command;

use super::connection::{Nbd, Operation};
use super::disk::{Change, Disk, difference};
use super::upkeep::unless_gone;
use super::user::User;

/// Longer than a node takes to fail a request or a command.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(70);

/// A clone, and its reference model.
pub(crate) struct Cloned {
    name: String,
    pub snapshot: String,
    disk: Disk,
    /// Whether a write got no reply. It may land at any time, so no other follows it.
    is_in_doubt: bool,
}

impl User {
    pub(crate) async fn work_on_clone(&mut self) {
        if self.snapshots.is_empty() {
            self.take_snapshot().await;
        }
        if self.clone.is_none() {
            self.create_clone().await;
        }
        let Some(mut clone) = self.clone.take() else { return };
        if self.rng.chance(1, 3) {
            self.try_to_delete_source(&clone).await;
        }
        let reactor = self.model.scene.reactor.clone();
        let _ = reactor.timeout(ATTEMPT_TIME_MAX, self.use_clone(&mut clone)).await;
        self.clone = Some(clone);
    }

    async fn create_clone(&mut self) {
        let Some(snapshot) = self.draw_snapshot() else { return };
        // No name is used twice, since a deletion that has failed may still take effect.
        let (name, durability) = (format!("clone-{:x}", self.rng.next_u64()), self.durability);
        let cloning = async |blocks: &Blocks, device: &str| {
            let source = format!("{device}@{snapshot}");
            match blocks.clone_snapshot(&source, &name, Some(durability), Writers::One).await {
                Err(error) if error.kind == ErrorKind::Conflict => {
                    blocks.describe(&name).await.map(drop)
                }
                result => result,
            }
        };
        self.command(&format!("clone {snapshot} as {name}"), cloning).await;
        let disk = Disk::new(self.snapshots[&snapshot].clone());
        self.clone = Some(Cloned { name, snapshot, disk, is_in_doubt: false });
    }

    /// Reads all of it through any node, and writes once.
    async fn use_clone(&mut self, clone: &mut Cloned) -> Option<()> {
        let process = self.draw_process(None)?;
        let mut nbd = Nbd::open(&self.model.scene, process, &clone.name).await.ok()?;
        let whole = Operation::new(Command::Read, 0, clone.disk.content.len());
        let found = nbd.execute(&whole).await.ok()?;
        if clone.disk.prefix_of(&found).is_none() {
            let difference = difference(&found, &clone.disk.content);
            self.violation(&format!("{} is wrong: {difference}", clone.name));
        }
        if clone.is_in_doubt {
            return None;
        }
        let (offset, length) = self.draw_range();
        let data = Bytes::from(vec![self.rng.next_u64() as u8; length]);
        let mut write = Operation::new(Command::Write, offset, length);
        write.payload = data.clone();
        clone.disk.change(Change { offset, data });
        clone.is_in_doubt = true;
        nbd.execute(&write).await.ok()?;
        clone.disk.flush();
        clone.is_in_doubt = false;
        Some(())
    }

    /// It must be refused. A try that takes effect late does no harm: the clone is deleted only along with the snapshot.
    async fn try_to_delete_source(&mut self, clone: &Cloned) {
        let is_deleted = std::cell::Cell::new(false);
        let deleting = async |blocks: &Blocks, device: &str| match blocks
            .delete_snapshot(device, &clone.snapshot)
            .await
        {
            Err(error) if error.kind == ErrorKind::Conflict => Ok(()),
            result => result.inspect(|()| is_deleted.set(true)),
        };
        self.command(&format!("delete {} under its clone", clone.snapshot), deleting).await;
        if is_deleted.get() {
            self.violation(&format!("the source of {} was deleted", clone.name));
        }
    }

    /// Checks that the bucket has all objects of the clone, if there is one, and deletes it.
    pub(crate) async fn delete_clone(&mut self) {
        let Some(Cloned { name, .. }) = self.clone.take() else { return };
        self.read_bucket(&name).await;
        let deleting = async |blocks: &Blocks, _: &str| unless_gone(blocks.delete(&name).await);
        self.command(&format!("delete {name}"), deleting).await;
    }
}
