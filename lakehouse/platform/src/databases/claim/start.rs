//! The three ways in which an existing database starts: a wake, a recovery from the bucket, and one from its directory.
//! Each checks before it claims the ledger, so an attempt on the wrong machine ends no running server.

use futures::future::try_join;

use super::check::{Observed, outdated_ledger};
use super::planted::Bug;
use super::{Claim, Host};
use crate::databases::ledger::{Ledger, Status};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::supervisor::protocol::{Predecessor, Preparation};

const MAY_LACK_COMMITS: &str = "its last server did not finish archiving, so its last commits may \
    be missing; if the directory that ran it still exists, `nilas db recover --keep-directory` \
    there returns to it";

impl Claim {
    pub(in crate::databases) async fn wake(
        &mut self,
        host: &dyn Host,
        ledger: &Ledger,
    ) -> Result<()> {
        if ledger.is_copy {
            return self.recover(host, ledger).await;
        }
        let (seen, current) = (Observed::new(host, ledger).await?, ledger.current()?);
        let is_continuous = seen.check_wake(host).await?;
        self.generation = ledger.generation;
        self.resumed_run = seen.cleanly_stopped_run();
        let run = Some(self.record_run(host).await?);
        if is_continuous && !current.is_closed && current.method == self.archive.method {
            self.archive = current.clone();
            let claiming = self.take(host, ledger, |ledger| {
                ledger.run.clone_from(&run);
                ledger.status = Status::Started;
                ledger.current_mut()?.is_complete = false;
                Ok(())
            });
            // No client connects before both have succeeded, so the claim can overlap with the start.
            return try_join(claiming, host.start_postgres(self)).await.map(drop);
        }
        // The old archive is closed first, as the directory is about to discard WAL that it may lack.
        let claiming = self.take_new_archive(host, &seen, |ledger| {
            ledger.run.clone_from(&run);
            let old = ledger.current_mut()?;
            old.is_closed = true;
            old.is_complete &= is_continuous;
            Ok(())
        });
        claiming.await?;
        host.prepare(self.generation, Preparation::LeaveArchive).await?;
        host.start_postgres(self).await
    }

    /// The old directory stays current, and unchanged, until [`Claim::enter_archive`] succeeds.
    pub(in crate::databases) async fn recover(
        &mut self,
        host: &dyn Host,
        ledger: &Ledger,
    ) -> Result<()> {
        let seen = Observed::new(host, ledger).await?;
        seen.check_generation(host.registered_generation())?;
        if !ledger.is_copy && host.highest_archive().await? > ledger.last_number {
            return Err(outdated_ledger("its newest archive"));
        }
        let claimed = self.begin_generation(host, &seen).await?;
        let (current, directory) = (claimed.current()?, seen.volume.directory.as_ref());
        let has_last_wal =
            seen.descendant().is_some_and(|it| it.has_wal && !seen.is_partial_copy(it));
        // The WAL of another lineage must not be mixed in. A directory without runs may only have lost its list.
        let is_related =
            seen.descendant().is_some() || directory.is_some_and(|it| it.runs.count == 0);
        if !current.is_complete && (!ledger.is_copy || Bug::OriginalDetached.is_planted()) {
            let is_streamed = host.detach_stream(current).await? && !current.is_closed;
            // If the node has lost its store, the old directory adds commits that this archive never gets.
            if is_streamed && !directory.is_some_and(|it| it.has_wal) {
                self.update(host, |it| it.current_mut().map(|it| it.is_complete = true)).await?;
            } else if !is_streamed && !has_last_wal {
                host.warn(MAY_LACK_COMMITS);
                self.warning = Some(MAY_LACK_COMMITS);
            }
        }
        let predecessor = Predecessor { generation: ledger.generation, is_related };
        host.replay(self.generation, current, predecessor).await?;
        host.start_postgres(self).await
    }

    /// Makes the volume's newest directory the current one, whatever the bucket has. The old archives stay restorable.
    pub(in crate::databases) async fn keep_directory(
        &mut self,
        host: &dyn Host,
        ledger: &Ledger,
    ) -> Result<()> {
        let seen = Observed::new(host, ledger).await?;
        let known = ledger.generation.max(host.registered_generation());
        let present = host.inspect(known, 0).await?.directory.map(|_| known);
        let kept = present.max(seen.volume.last_served).unwrap_or(known);
        if host.inspect(kept, 0).await?.directory.is_none_or(|it| it.checkpoint.is_err()) {
            return Err(ErrorKind::Conflict.error(
                "it has no intact data directory here; run `nilas db recover` without \
                 --keep-directory",
            ));
        }
        let claimed = self.begin_generation(host, &seen).await?;
        if !ledger.is_copy {
            host.detach_stream(claimed.current()?).await?;
        }
        host.prepare(self.generation, Preparation::Rename(kept)).await?;
        host.prepare(self.generation, Preparation::LeaveArchive).await?;
        host.start_postgres(self).await
    }

    async fn begin_generation(&mut self, host: &dyn Host, seen: &Observed<'_>) -> Result<Ledger> {
        seen.call_roll(host).await?;
        let claimed = self.take_new_archive(host, seen, |_| Ok(())).await?;
        self.generation = self.archive.number;
        if seen.may_run_elsewhere() {
            // A server that has missed the roll call finds the claim meanwhile, and ends its sessions.
            host.wait_for_servers().await;
        }
        Ok(claimed)
    }

    async fn take_new_archive(
        &mut self,
        host: &dyn Host,
        seen: &Observed<'_>,
        change: impl Fn(&mut Ledger) -> Result<()> + Sync,
    ) -> Result<Ledger> {
        // An older ledger does not know all numbers that are in use.
        let in_bucket = host.highest_archive().await?;
        let in_use = in_bucket.max(seen.volume.highest).max(host.registered_generation());
        let claiming = self.take(host, seen.ledger, |ledger| {
            ledger.last_number = ledger.last_number.max(in_use) + 1;
            // A restore must not take the end of the old archive for the state at any later time.
            ledger.current_mut()?.is_complete &= !seen.has_unknown_changes();
            change(ledger)
        });
        let claimed = claiming.await?;
        self.archive.number = claimed.last_number;
        if in_bucket <= seen.ledger.last_number
            && let Err(error) = host.delete_unlisted(&claimed).await
        {
            host.warn(&format!("unused archives are left for the next pruning: {error}"));
        }
        Ok(claimed)
    }

    /// Claims the ledger, unless another server has done so since it was `seen`.
    async fn take(
        &self,
        host: &dyn Host,
        seen: &Ledger,
        change: impl Fn(&mut Ledger) -> Result<()> + Sync,
    ) -> Result<Ledger> {
        let claim = |ledger: &mut Ledger| -> Result<()> {
            let seen = if Bug::StaleClaim.is_planted() { &*ledger } else { seen };
            ledger.check_claim(&seen.server)?;
            // The server that was seen may have finished a recovery since.
            if (ledger.generation, &ledger.run) != (seen.generation, &seen.run) {
                return Err(ErrorKind::Conflict.error("another process has just recovered it"));
            }
            ledger.server.clone_from(&self.id);
            ledger.roll_call = None;
            // A creation that seemed to fail can turn out to have been registered.
            ledger.removed_at = None;
            change(ledger)
        };
        host.update_ledger(&claim).await
    }
}
