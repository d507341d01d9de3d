//! One pass over one table: expiry and deletion, and then a bounded amount of compaction.
//! Each step runs even if the other fails, since either may be what repairs the table.

use std::time::Duration;

use jiff::Timestamp;
use nilas_base::counted;
use nilas_iceberg::maintenance::{ENABLED, is_on};
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::{Figures, Record};
use super::target::Target;
use super::{Maintenance, room};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::holds::{Hold, HoldKind};
use crate::shared::tables::{Table, TableName};

const NOT_OWNED: &str = "it was registered, or got a folder that had files; if no other catalog \
    uses it, run `nilas catalog adopt`";
/// A table is quiet after this many intervals without a write. Its last few small files are then merged too.
const QUIET_INTERVALS: i64 = 5;
/// About half of the size at which the built-in catalog refuses new snapshots.
const METADATA_BYTES_CRITICAL: usize = 32 << 20;
/// An idle table finds out this often whether another still uses its files.
const SHARED_PAUSE_MS: i64 = 7 * 86_400_000;
const HOLDS_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Reclaimed {
    #[serde(flatten)]
    figures: Figures,
    expired_snapshots: u64,
    held_snapshots: u64,
    held_by: Vec<String>,
    is_sweep_due: bool,
    problem: Option<String>,
    next_due_ms: Option<i64>,
}

#[derive(Deserialize)]
struct Compacted {
    commits: u64,
    files: FileCounts,
    /// Why it lost against the table's writers.
    conflict: Option<String>,
    #[serde(default)]
    lacks_room: bool,
}

#[derive(Deserialize)]
struct FileCounts {
    data_files: u64,
    small_files: u64,
    data_bytes: u64,
    is_due: bool,
    /// Until when compaction waits for a branch.
    waits_until_ms: Option<i64>,
    #[serde(default)]
    waits_for_branch: String,
}

struct Pass<'a> {
    maintenance: &'a Maintenance,
    target: &'a Target,
    began_ms: i64,
    record: Record,
}

/// Leaves a record, and returns whether another pass would get further at once.
pub(super) async fn run(maintenance: &Maintenance, target: &Target, is_daily: bool) -> bool {
    let metadata_location = target.metadata_location.clone();
    let record = Record { metadata_location, is_daily, ..Record::default() };
    let mut pass = Pass { maintenance, target, began_ms: maintenance.now_ms(), record };
    let outcome = pass.steps().await;
    let mut record = pass.record;
    record.problems.extend(outcome.as_ref().err().map(ToString::to_string));
    let mut state = maintenance.state();
    let previous = state.records.remove(&target.key).unwrap_or_default();
    record.follow(&previous, maintenance.now_ms(), maintenance.interval_ms());
    if previous.problems.is_empty() && !record.problems.is_empty() {
        tracing::warn!(
            "the maintenance of {} is held up: {}",
            target.name,
            record.problems.join("; ")
        );
    }
    state.records.insert(target.key.clone(), record);
    state.inspected.remove(&target.key);
    state.is_dirty = true;
    outcome.unwrap_or(false)
}

/// Reads a table's figures, and changes nothing.
pub(super) async fn inspect(maintenance: &Maintenance, target: &Target) -> Result<Figures> {
    target.request(maintenance, "inspect", json!({})).await
}

impl Pass<'_> {
    async fn steps(&mut self) -> Result<bool> {
        if self.target.is_registered {
            self.record.is_off = true;
            self.record.notes.push(NOT_OWNED.to_owned());
            return Ok(false);
        }
        let table = self.maintenance.tables()?.load(&self.target.name).await?;
        let table = table.ok_or_else(|| ErrorKind::NotFound.error("it was renamed or dropped"))?;
        if !is_on(table.properties.get(ENABLED)) {
            self.record.is_off = true;
            self.record.notes.push(format!("{ENABLED} is not true"));
            return Ok(false);
        }
        if let Err(error) = self.reclaim(&table).await {
            self.record.problems.push(format!("expiry or deletion failed: {error}"));
        }
        let compacted = self.compact(&table).await;
        compacted.map_err(|error| error.kind.error(format!("compaction failed: {error}")))
    }

    async fn reclaim(&mut self, table: &Table) -> Result<()> {
        let holds = self.holds(table).await;
        self.maintenance.state().lacks_holds = holds.is_err();
        if let Err(error) = &holds {
            let problem =
                format!("no snapshot expires while the workers' needs are unknown: {error}");
            self.record.problems.push(problem);
        }
        let oldest = holds.iter().flatten().min_by_key(|hold| (hold.since_ms, !hold.is_stalled));
        let upkeep = json!({
            // The holds do not cover what is committed, or subscribed to, from now on.
            "keep_since_ms": oldest.map_or(self.began_ms, |it| it.since_ms.min(self.began_ms)),
            "may_expire": holds.is_ok(),
            "now_ms": self.maintenance.trusted_ms().await?,
            "is_by_age_only": self.record.is_daily,
        });
        let done = self.expire_and_sweep(upkeep).await?;
        self.record.figures = done.figures;
        self.record.due_ms = done.next_due_ms;
        if self.record.is_shared {
            self.record.make_due_by(self.began_ms + SHARED_PAUSE_MS);
        }
        self.record.notes.extend(done.held_by);
        self.record.problems.extend(done.problem);
        let kept = done.figures.snapshots.unwrap_or(0);
        let is_critical = is_critical(table.metadata.len(), kept, done.expired_snapshots);
        if is_critical {
            self.record.problems.push(format!(
                "its metadata exceeds {} MiB with {}; keep fewer, or commit less often",
                METADATA_BYTES_CRITICAL >> 20,
                counted(kept, "snapshot")
            ));
        }
        match oldest {
            _ if done.held_snapshots == 0 => {}
            None => self.record.make_due_by(self.began_ms),
            // A holder of only a few snapshots is not the cause of the size.
            Some(hold) if is_critical && done.held_snapshots >= kept / 4 => {
                self.stop(hold, done.held_snapshots).await?;
            }
            Some(hold) if hold.is_stalled => {
                self.record.problems.push(describe(hold, done.held_snapshots))
            }
            Some(hold) => {
                self.record.notes.push(describe(hold, done.held_snapshots));
                self.record.make_due_by(self.began_ms);
            }
        }
        Ok(())
    }

    /// Other tables are read only if a sweep is due, or if one of them has prevented the last.
    async fn expire_and_sweep(&mut self, mut upkeep: Value) -> Result<Reclaimed> {
        let (maintenance, target) = (self.maintenance, self.target);
        let was_shared =
            maintenance.state().records.get(&target.key).is_some_and(|it| it.is_shared);
        // Deletion lists would pile up in a table that is never swept.
        let may_delete = !was_shared || self.is_sole_user().await;
        upkeep["may_delete"] = may_delete.into();
        upkeep["defers_sweep"] = (!target.metadata_location.is_empty()).into();
        let mut done: Reclaimed = target.request(maintenance, "reclaim", upkeep.clone()).await?;
        if done.is_sweep_due && self.is_sole_user().await {
            let expired_snapshots = done.expired_snapshots;
            upkeep["defers_sweep"] = false.into();
            done = target.request(maintenance, "reclaim", upkeep).await?;
            done.expired_snapshots += expired_snapshots;
        }
        Ok(done)
    }

    /// Whether no other table or catalog uses files in this one's folders. Otherwise the record says why none is deleted.
    async fn is_sole_user(&mut self) -> bool {
        let Some(catalog) = &self.maintenance.platform.catalog else { return true };
        let name = self.target.name.in_catalog();
        match Box::pin(catalog.shared_files(&name)).await {
            Ok(None) => return true,
            Ok(Some(cause)) => {
                self.record.notes.push(format!("no file is deleted while {cause}"));
            }
            Err(error) => self.record.problems.push(format!(
                "no file is deleted while it is unknown whether others use some: {error}"
            )),
        }
        self.record.is_shared = true;
        false
    }

    async fn holds(&self, table: &Table) -> Result<Vec<Hold>> {
        let unknown = match &self.maintenance.holds {
            Some(holds) => {
                let listing = holds.list(&self.target.name, table);
                match tokio::time::timeout(HOLDS_TIME_MAX, listing).await {
                    Ok(Ok(holds)) => return Ok(holds),
                    Ok(Err(error)) => error,
                    Err(_) => ErrorKind::Unavailable.error("Postgres does not respond"),
                }
            }
            None => ErrorKind::Unavailable.error(
                "this lake has deployments; set platform.postgres, or drop nilas_sys.deployments \
                 if they will never run again",
            ),
        };
        // The first deployment creates this table before it can run or subscribe.
        match self.maintenance.tables()?.load(&TableName::system("deployments")).await? {
            Some(_) => Err(unknown),
            None => Ok(Vec::new()),
        }
    }

    async fn stop(&self, hold: &Hold, held_snapshots: u64) -> Result<()> {
        let Some(holds) = &self.maintenance.holds else { return Ok(()) };
        let name = &self.target.name;
        let cause = format!(
            "it kept {} of {name} from expiring, and the table would soon have refused all writes",
            counted(held_snapshots, "snapshot")
        );
        tracing::warn!("stopping {}: {cause}", hold.deployment);
        holds.stop(name, hold, &cause).await
    }

    async fn compact(&mut self, table: &Table) -> Result<bool> {
        let quiet_ms = QUIET_INTERVALS * self.maintenance.interval_ms();
        let quiet_from_ms = last_write_ms(&table.metadata).saturating_add(quiet_ms);
        let is_idle = quiet_from_ms <= self.began_ms;
        let room_bytes = room::for_compaction(self.maintenance, self.target);
        let body =
            json!({"is_idle": is_idle, "is_full": self.record.is_daily, "room_bytes": room_bytes});
        let Compacted { commits, files, conflict, lacks_room } =
            self.target.request(self.maintenance, "compact", body).await?;
        self.record.figures.data_files = Some(files.data_files);
        self.record.figures.small_files = Some(files.small_files);
        self.record.figures.data_bytes = Some(files.data_bytes);
        self.record.is_unsettled = files.is_due || !is_idle;
        if self.record.is_unsettled {
            self.record.make_due_by(if files.is_due { self.began_ms } else { quiet_from_ms });
        }
        if let Some(end_ms) = files.waits_until_ms {
            self.record.make_due_by(end_ms);
            self.record.is_unsettled = true;
            self.record.notes.push(format!(
                "compaction waits until the branch {} is published or dropped, at most until {}",
                files.waits_for_branch,
                Timestamp::from_second(end_ms / 1000).unwrap_or(Timestamp::MAX)
            ));
        }
        if let Some(conflict) = conflict {
            self.record.problems.push(format!("compaction is starved by writers: {conflict}"));
        }
        if lacks_room {
            let problem =
                "compaction waits, because the origin's disk would run short; free some space";
            self.record.problems.push(problem.to_owned());
        }
        Ok(files.is_due && commits > 0 && !lacks_room)
    }
}

/// Whether metadata of this size is still too large once the expired snapshots have left it.
fn is_critical(bytes: usize, kept: u64, expired: u64) -> bool {
    bytes as u64 * kept / (kept + expired).max(1) > METADATA_BYTES_CRITICAL as u64
}

fn describe(hold: &Hold, held_snapshots: u64) -> String {
    let (name, held) = (&hold.deployment, counted(held_snapshots, "snapshot"));
    let (holder, cure) = match hold.kind {
        HoldKind::Subscriber => ("the subscriber", "; let it catch up, or undeploy it"),
        HoldKind::Run => ("a run of", "; let it finish, or cancel it"),
    };
    format!("{holder} {name} holds back {held}{}", if hold.is_stalled { cure } else { " for now" })
}

/// The time of the last snapshot that changed rows, or 0.
fn last_write_ms(metadata: &[u8]) -> i64 {
    #[derive(Deserialize)]
    struct Metadata {
        snapshots: Vec<Snapshot>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Snapshot {
        timestamp_ms: i64,
        summary: Option<Summary>,
    }
    #[derive(Deserialize)]
    struct Summary {
        #[serde(default)]
        operation: String,
    }
    let Ok(Metadata { snapshots }) = serde_json::from_slice(metadata) else { return 0 };
    let is_write = |it: &&Snapshot| it.summary.as_ref().is_none_or(|it| it.operation != "replace");
    snapshots.iter().filter(is_write).map(|it| it.timestamp_ms).max().unwrap_or(0)
}
