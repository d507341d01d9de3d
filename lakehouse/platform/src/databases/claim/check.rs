//! Compares a volume with the ledger and the archive, before anything is claimed or deleted.
//! Every refusal names a command that leads out of it.

use super::Host;
use super::planted::Bug;
use crate::databases::ledger::{Ledger, Status};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::id::random_id;
use crate::shared::supervisor::protocol::{
    Directory, KEEP_OR_MOVE, LastRun, Segment, Volume, WalRelation,
};

const OLDER: &str = "is older than the database's last state";
const RECOVER: &str = "use the directory that ran it last, or if that is lost, rebuild it from \
    the bucket with `nilas db recover`";
const MAY_BE_SNAPSHOT: &str = "its last run was cut off, and the machine has restarted or changed \
    since; after a power cut nothing is lost, but if this disk is a snapshot, commits that had not \
    reached the bucket are only on the original, where `nilas db recover --keep-directory` returns \
    to them";

/// How the runs of a directory relate to the ledger's last one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lineage {
    Same,
    Ahead,
    Behind,
    Diverged,
}

/// A ledger, and the volume as it was after that had been read.
pub(super) struct Observed<'a> {
    pub ledger: &'a Ledger,
    pub volume: Volume,
}

/// What a deletion of the volume would leave in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::databases) enum Coverage {
    Complete,
    /// The volume may have commits that the bucket lacks.
    Pending,
    /// The bucket may lack commits, but the volume is empty.
    Partial,
}

pub(in crate::databases) async fn coverage(host: &dyn Host, ledger: &Ledger) -> Result<Coverage> {
    let (seen, current) = (Observed::new(host, ledger).await?, ledger.current()?);
    let has_all = current.is_complete || (ledger.is_copy && seen.volume.highest == 0);
    if has_all && !seen.has_unknown_changes() && host.inventory(current).await?.is_intact {
        return Ok(Coverage::Complete);
    }
    if seen.volume.highest > 0 {
        return Ok(Coverage::Pending);
    }
    seen.call_roll(host).await?;
    Ok(Coverage::Partial)
}

impl<'a> Observed<'a> {
    pub(super) async fn new(host: &dyn Host, ledger: &'a Ledger) -> Result<Observed<'a>> {
        let run = ledger.run.as_ref().map_or(0, |run| run.number);
        Ok(Observed { ledger, volume: host.inspect(ledger.generation, run).await? })
    }

    /// `None` without a directory. Release fbc96630 recorded no runs, so its ledgers and directories are the `Same`.
    pub(super) fn lineage(&self) -> Option<Lineage> {
        let (runs, run) = (&self.volume.directory.as_ref()?.runs, self.ledger.run.as_ref());
        Some(match run {
            _ if Bug::RunsIgnored.is_planted() => Lineage::Same,
            Some(run) if runs.count < run.number => Lineage::Behind,
            Some(run) if runs.id.as_ref() != Some(&run.id) => Lineage::Diverged,
            _ if runs.count > run.map_or(0, |run| run.number) => Lineage::Ahead,
            _ => Lineage::Same,
        })
    }

    /// The directory, if it has taken part in the ledger's last run.
    pub(super) fn descendant(&self) -> Option<&Directory> {
        let descends = matches!(self.lineage(), Some(Lineage::Same | Lineage::Ahead));
        self.volume.directory.as_ref().filter(|_| descends)
    }

    /// Whether the last run may have gone on in another directory.
    pub(super) fn is_partial_copy(&self, directory: &Directory) -> bool {
        // Without runs, only this shows that a directory has missed the last start.
        let has_slept_through = self.ledger.run.is_none()
            && self.ledger.status != Status::Stopped
            && directory.is_shut_down
            && directory.checkpoint == Ok(self.ledger.checkpoint);
        let is_live_copy = directory.runs.last == LastRun::CopiedMeanwhile;
        has_slept_through || (is_live_copy && !Bug::LiveCopyTrusted.is_planted())
    }

    /// Whether the volume has been used in a way that the ledger does not know of.
    pub(super) fn has_unknown_changes(&self) -> bool {
        let checkpoint = self.descendant().and_then(|it| it.checkpoint.clone().ok());
        self.volume.last_served > Some(self.ledger.generation)
            || matches!(self.lineage(), Some(Lineage::Ahead | Lineage::Diverged))
            || (self.ledger.status == Status::Stopped && checkpoint > Some(self.ledger.checkpoint))
    }

    /// The ID of the ledger's last run, if that has stopped cleanly and nothing has used the directory since.
    pub(super) fn cleanly_stopped_run(&self) -> Option<String> {
        let (directory, run) = (self.volume.directory.as_ref()?, self.ledger.run.as_ref()?);
        let is_untouched = self.ledger.status == Status::Stopped
            && self.lineage() == Some(Lineage::Same)
            && directory.is_shut_down
            && directory.checkpoint == Ok(self.ledger.checkpoint);
        is_untouched.then(|| run.id.clone())
    }

    /// Fails if the ledger is from before a recovery.
    pub(super) fn check_generation(&self, registered: u64) -> Result<()> {
        let generation = self.ledger.generation;
        if generation < registered {
            return Err(outdated_ledger("its last recovery"));
        }
        match self.volume.last_served {
            Some(later) if later > generation && !Bug::ReplacedGenerationStarted.is_planted() => {
                Err(ErrorKind::Conflict.error(format!(
                    "its data directory has the generation {later}, but the bucket only knows \
                     {generation}; {KEEP_OR_MOVE}"
                )))
            }
            _ => Ok(()),
        }
    }

    fn check_directory(&self) -> Result<&Directory> {
        let Some(directory) = &self.volume.directory else {
            return Err(self.refuse("is missing"));
        };
        match (&directory.checkpoint, self.lineage()) {
            (Err(cause), _) => {
                Err(self.refuse(&format!("has no readable global/pg_control ({cause})")))
            }
            (_, Some(Lineage::Diverged)) => Err(ErrorKind::Conflict.error(format!(
                "its data directory and a copy have both run, and the bucket follows the copy; \
                 {KEEP_OR_MOVE}"
            ))),
            (_, Some(Lineage::Behind)) => Err(self.refuse(OLDER)),
            (Ok(checkpoint), _) if *checkpoint < self.ledger.checkpoint => Err(self.refuse(OLDER)),
            _ => Ok(directory),
        }
    }

    /// Fails unless the directory has every acknowledged commit. Returns whether the archive leads up to it.
    pub(super) async fn check_wake(&self, host: &dyn Host) -> Result<bool> {
        let (ledger, current) = (self.ledger, self.ledger.current()?);
        self.check_generation(host.registered_generation())?;
        let directory = self.check_directory()?;
        // This precedes the flush, which would take the stream from a running server.
        self.call_roll(host).await?;
        let is_stopped = ledger.status == Status::Stopped;
        let may_lack_commits = !is_stopped && !current.is_complete;
        if may_lack_commits {
            match host.flush_stream(current).await {
                // A stream that has stopped at a gap may never upload again.
                Err(_) if current.is_closed => {}
                result => result?,
            }
        }
        let inventory = host.inventory(current).await?;
        let is_as_left = is_stopped
            && !self.has_unknown_changes()
            && inventory.newest_segment == Segment::parse(&current.newest_segment);
        let relation = match inventory.newest_segment {
            Some(newest) if !is_as_left => host.compare_wal(ledger, newest).await?,
            _ => WalRelation::Continues,
        };
        if relation == WalRelation::Behind {
            return Err(self.refuse(OLDER));
        }
        let is_ahead = self.lineage() == Some(Lineage::Ahead);
        if (may_lack_commits || is_ahead) && self.is_partial_copy(directory) {
            return Err(self.refuse("was copied before its server had stopped"));
        }
        // A disk that was rolled back in place looks like a power cut, which a database must survive unattended.
        if may_lack_commits && directory.runs.last == LastRun::Unknown {
            host.warn(MAY_BE_SNAPSHOT);
        }
        // Runs that the ledger lacks may have left this archive for another, which always writes a checkpoint.
        let may_have_left = is_ahead && directory.checkpoint != Ok(ledger.checkpoint);
        let has_gap = relation == WalRelation::Gap || may_have_left;
        Ok(inventory.is_intact && (!has_gap || Bug::GapContinued.is_planted()))
    }

    pub(super) fn may_run_elsewhere(&self) -> bool {
        let has_ended = self.descendant().is_some_and(|it| it.runs.last == LastRun::Ended);
        self.ledger.status == Status::Started && !self.ledger.is_copy && !has_ended
    }

    /// Fails if the ledger's server still runs. That shows itself by removing a mark from the ledger.
    pub(super) async fn call_roll(&self, host: &dyn Host) -> Result<()> {
        if !self.may_run_elsewhere() || Bug::NoRollCall.is_planted() {
            return Ok(());
        }
        let mark = Some(random_id());
        let ask = |ledger: &mut Ledger| -> Result<()> {
            ledger.roll_call.clone_from(&mark);
            Ok(())
        };
        host.update_ledger(&ask).await?;
        host.wait_for_servers().await;
        let later = host.read_ledger().await?;
        if later.roll_call != mark || later.status != Status::Started {
            return Err(ErrorKind::Conflict.error(
                "another platform on this bucket is running it; use that one, or stop it first. \
                 `nilas lake copy` makes a lake that is independent of its original",
            ));
        }
        Ok(())
    }

    fn refuse(&self, defect: &str) -> ApiError {
        let generation = self.ledger.generation;
        ErrorKind::Conflict
            .error(format!("its data directory (generation {generation}) {defect}; {RECOVER}"))
    }
}

pub(super) fn outdated_ledger(event: &str) -> ApiError {
    ErrorKind::Conflict.error(format!(
        "its state.json in the bucket is from before {event}; put back the last version, or \
         continue from the data directory with `nilas db recover --keep-directory`, or get the \
         older state with `nilas db restore --to`"
    ))
}
