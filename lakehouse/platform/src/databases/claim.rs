//! Decides which copy of a database may run, and records each run in the ledger. All I/O goes through a [`Host`], so
//! the seeded test runs this code without Postgres.
//!
//! A directory and a bucket can each be copied, or put back from an earlier time. To tell which is newer, every run gets
//! a random ID. That is appended to a list in the directory, then written to the ledger, and only then are clients
//! admitted. So the current directory always has the ledger's run:
//!
//! | The directory's list | Meaning | A wake |
//! |---|---|---|
//! | Ends with the ledger's run | Both are current | Continues the archive |
//! | Goes on after it | The bucket is older, or a claim failed | Begins a new archive if the old one has a gap |
//! | Ends before it, or has another in its place | Another directory has run | Is refused |
//!
//! Within one run, WAL positions decide. `check` has these rules, and `start` the ways to get a directory and an archive.

mod check;
mod planted;
mod start;
#[cfg(test)]
mod tests;

use async_trait::async_trait;
use jiff::Timestamp;

pub(super) use self::check::{Coverage, coverage};
use super::inventory::Inventory;
use super::ledger::{Archive, Ledger, Position, Run, Status};
use super::stream::Method;
use crate::shared::error::Result;
use crate::shared::id::random_id;
use crate::shared::supervisor::protocol::{
    Predecessor, Preparation, Segment, Stopped, Volume, WalRelation,
};

pub(super) type Change<'a> = &'a (dyn Fn(&mut Ledger) -> Result<()> + Sync);

/// The bucket, the node and the locked volume of one database. A call that fails may have taken effect.
#[async_trait]
pub(super) trait Host: Sync {
    async fn read_ledger(&self) -> Result<Ledger>;
    async fn update_ledger(&self, change: Change<'_>) -> Result<Ledger>;
    /// The generation in the registry, which may be behind.
    fn registered_generation(&self) -> u64;

    async fn inventory(&self, archive: &Archive) -> Result<Inventory>;
    /// The highest number of an archive that has objects.
    async fn highest_archive(&self) -> Result<u64>;
    async fn delete_unlisted(&self, ledger: &Ledger) -> Result<()>;
    /// Has the node upload the archive's stream, if there is one.
    async fn flush_stream(&self, archive: &Archive) -> Result<()>;
    /// The same, and the stream accepts nothing more. Returns whether there is one.
    async fn detach_stream(&self, archive: &Archive) -> Result<bool>;

    /// Describes the directory of a generation, with the ID of the run that has a number.
    async fn inspect(&self, generation: u64, run: u64) -> Result<Volume>;
    /// Compares the current directory with the current archive.
    async fn compare_wal(&self, ledger: &Ledger, newest: Segment) -> Result<WalRelation>;
    /// Returns the number of the run.
    async fn record_run(&self, claim: &Claim) -> Result<u64>;
    async fn prepare(&self, generation: u64, preparation: Preparation) -> Result<()>;
    /// Builds the directory of a generation from an archive.
    async fn replay(&self, generation: u64, archive: &Archive, old: Predecessor) -> Result<()>;
    async fn start_postgres(&self, claim: &Claim) -> Result<()>;

    /// Waits until every server that reaches the bucket has called [`Claim::confirm`].
    async fn wait_for_servers(&self);
    fn warn(&self, message: &str);
}

/// One server's right to run a database.
#[derive(Clone)]
pub(super) struct Claim {
    /// Also the ID of its run.
    pub id: String,
    pub generation: u64,
    /// The archive that it writes, as that was at the start. A new one has no backups.
    pub archive: Archive,
    /// What a recovery may have lost.
    pub warning: Option<&'static str>,
    /// The ID of the last run, if the directory was exactly as that run's clean stop had left it.
    pub resumed_run: Option<String>,
}

impl Claim {
    /// That of a new database.
    pub(super) fn new(method: Method) -> Claim {
        let archive = Archive::new(1, method);
        Claim { id: random_id(), generation: 1, archive, warning: None, resumed_run: None }
    }

    /// Makes a new archive the current one, now that it has its first backup. Clients may connect afterwards.
    pub(super) async fn enter_archive(
        &self,
        host: &dyn Host,
        began_at: Timestamp,
        backed_up: Position,
    ) -> Result<()> {
        let archive =
            Archive { began_at, backups: vec![began_at], backed_up, ..self.archive.clone() };
        let entering = self.update(host, |ledger| {
            if ledger.generation != self.generation {
                (ledger.generation, ledger.checkpoint, ledger.run) = (self.generation, 0, None);
            }
            ledger.status = Status::Started;
            ledger.is_copy = false;
            ledger.archives.push(archive.clone());
            Ok(())
        });
        if entering.await?.run.is_some_and(|run| run.id == self.id) {
            return Ok(());
        }
        // A new directory gets its list only now, which tells it from those of failed attempts.
        let run = self.record_run(host).await?;
        let recording = self.update(host, |ledger| {
            ledger.run = Some(run.clone());
            Ok(())
        });
        recording.await.map(drop)
    }

    async fn record_run(&self, host: &dyn Host) -> Result<Run> {
        Ok(Run { number: host.record_run(self).await?, id: self.id.clone() })
    }

    /// Fails if the server must end. Otherwise it responds to another process that asks whether it still runs.
    pub(super) async fn confirm(&self, host: &dyn Host, seen: &Ledger) -> Result<()> {
        seen.check_claim(&self.id)?;
        if seen.roll_call.is_some() {
            let responding = self.update(host, |ledger| {
                ledger.roll_call = None;
                Ok(())
            });
            // The next check tries again.
            let _ = responding.await;
        }
        Ok(())
    }

    /// Records what the archive has, once the server is gone. `stopped` is `None` after a crash.
    pub(super) async fn release(&self, host: &dyn Host, stopped: Option<&Stopped>) -> Result<()> {
        let is_uploaded = match host.detach_stream(&self.archive).await {
            Ok(false) => stopped.is_some_and(|it| !it.has_unarchived_wal),
            detached => detached.is_ok(),
        };
        let inventory = host.inventory(&self.archive).await?;
        let recording = self.update(host, |ledger| {
            let own = ledger.archives.last_mut().filter(|it| it.number == self.archive.number);
            let Some(archive) = own else { return Ok(()) };
            archive.is_closed |= !inventory.is_intact;
            archive.is_complete = is_uploaded && !archive.is_closed;
            if let Some(newest) = inventory.newest_segment {
                archive.newest_segment = newest.to_string();
            }
            (ledger.status, ledger.checkpoint) = match stopped {
                Some(stopped) => (Status::Stopped, stopped.checkpoint),
                None => (Status::Crashed, ledger.checkpoint),
            };
            Ok(())
        });
        recording.await.map(drop)
    }

    /// Changes the ledger, unless another server has claimed it.
    pub(super) async fn update(
        &self,
        host: &dyn Host,
        change: impl Fn(&mut Ledger) -> Result<()> + Sync,
    ) -> Result<Ledger> {
        let checked = |ledger: &mut Ledger| -> Result<()> {
            ledger.check_claim(&self.id)?;
            change(ledger)
        };
        host.update_ledger(&checked).await
    }
}
