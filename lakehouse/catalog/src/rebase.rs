//! Moves a commit on top of the snapshots that have overtaken it, as its writer would on a retry.
//!
//! Some engines never retry, so a compaction would fail their appends. Withdrawing the compaction instead would take
//! a snapshot away from its readers, and a steady writer would then prevent compaction for ever. So the catalog gives
//! the late snapshot a new manifest list, and history only grows:
//! - An append gets the files that it added, and all manifests of the new parent.
//! - A compaction gets its own manifests, and those of the new parent that it did not replace.
//!
//! Entries inherit sequence numbers and row IDs from the list, so most manifests stay as they are. If the files do not
//! confirm what the summaries claim, the commit keeps its 409.

mod append;
mod list;

use std::collections::BTreeMap;

use bytes::Bytes;
use nilas_http::caller::NodeKey;
use object_store::ObjectStoreExt;
use uuid::Uuid;

use self::list::Listed;
use crate::Catalog;
use crate::error::{Error, Kind, Result, storage_failure};
use crate::location::Location;
use crate::metadata::{Changes, Counters, Metadata, Overtaken, ParsedSnapshot, REBASED_FROM};
use crate::table_files::TableFiles;
use crate::tables::Table;

struct Rebase<'a> {
    files: TableFiles<'a>,
    counters: Counters,
    /// They are stored only when the whole commit has been moved.
    new_files: Vec<(Location, Bytes)>,
}

impl Catalog {
    /// As [`Changes::apply`], but it moves a commit that conflicts if it can. Also returns the files that this wrote.
    pub(crate) async fn apply_or_rebase(
        &self,
        key: &NodeKey,
        table: &Table,
        changes: &Changes,
        now_ms: i64,
    ) -> Result<(Option<Metadata>, Vec<Location>)> {
        let base = &table.file.metadata;
        let conflict = match changes.apply(base, now_ms) {
            Err(error) if error.kind == Kind::CommitFailed => error,
            outcome => return Ok((outcome?, Vec::new())),
        };
        let Some(mut overtaken) = changes.overtaken(base) else { return Err(conflict) };
        let files = TableFiles { storage: &self.storage, key, table: &table.entry };
        let mut rebase = Rebase { files, counters: overtaken.counters, new_files: Vec::new() };
        match Box::pin(rebase.move_all(&mut overtaken)).await {
            Ok(()) => {}
            Err(error) if error.kind == Kind::Unavailable => return Err(error),
            Err(error) => {
                let message = format!("{} (not rebased: {})", conflict.message, error.message);
                return Err(conflict.kind.error(message));
            }
        }
        let metadata = changes.rebased(overtaken).ok_or(conflict)?.apply(base, now_ms)?;
        let mut written = Vec::new();
        for (file, bytes) in rebase.new_files {
            let stored = self.storage.client(&file).put(file.path(), bytes.into()).await;
            stored.map_err(|error| storage_failure(&format!("write {file}"), &error))?;
            written.push(file);
        }
        Ok((metadata, written))
    }
}

impl Rebase<'_> {
    async fn move_all(&mut self, overtaken: &mut Overtaken) -> Result<()> {
        let mut parent = overtaken.new_parent.clone();
        let mut new_base = match &parent {
            Some(parent) => self.read_list(parent).await?,
            None => Vec::new(),
        };
        let mut old_base = match &overtaken.old_parent {
            Some(parent) => Some(self.read_list(parent).await?),
            None => None,
        };
        for snapshot in &mut overtaken.snapshots {
            if self.counters.format_version > 1 {
                self.counters.last_sequence_number = add(self.counters.last_sequence_number, 1)?;
            }
            let sent = self.read_list(snapshot).await?;
            new_base.retain(Listed::has_live_files);
            let mut manifests = if snapshot.has_operation("append") {
                self.appended(snapshot, &sent, old_base.as_deref()).await?
            } else {
                let old_base =
                    old_base.as_deref().ok_or_else(|| refusal("its parent has expired"))?;
                replace_in(&mut new_base, old_base, &sent, self.counters.last_sequence_number)?
            };
            manifests.append(&mut new_base);
            self.attach(snapshot, parent.as_ref(), &mut manifests)?;
            (parent, old_base, new_base) = (Some(snapshot.clone()), Some(sent), manifests);
        }
        Ok(())
    }

    async fn read_list(&self, snapshot: &ParsedSnapshot) -> Result<Vec<Listed>> {
        list::decode(&snapshot.manifest_list, &self.files.require(&snapshot.manifest_list).await?)
    }

    /// Makes `snapshot` the child of `parent`, with these manifests.
    fn attach(
        &mut self,
        snapshot: &mut ParsedSnapshot,
        parent: Option<&ParsedSnapshot>,
        manifests: &mut [Listed],
    ) -> Result<()> {
        let Counters { format_version, last_sequence_number, next_row_id } = self.counters;
        if let Some(parent) = parent {
            snapshot.parent_snapshot_id = Some(parent.snapshot_id);
            snapshot.timestamp_ms = snapshot.timestamp_ms.max(add(parent.timestamp_ms, 1)?);
            update_totals(&mut snapshot.summary, &parent.summary);
        }
        if format_version > 1 {
            snapshot.sequence_number = Some(last_sequence_number);
        }
        if format_version > 2 {
            let mut next = next_row_id;
            for manifest in
                manifests.iter_mut().filter(|it| it.is_data && it.first_row_id.is_none())
            {
                manifest.first_row_id = Some(next);
                next = add(next, add(manifest.rows.added, manifest.rows.existing)?)?;
            }
            snapshot.first_row_id = Some(next_row_id);
            snapshot.added_rows = Some(next - next_row_id);
            self.counters.next_row_id = next;
        }
        let sent_list = snapshot.list_name().to_owned();
        snapshot.summary.insert(REBASED_FROM.to_owned(), sent_list);
        let name = format!("snap-{}-0-{}.avro", snapshot.snapshot_id, Uuid::new_v4());
        snapshot.manifest_list =
            self.add_file(&name, list::encode(format_version, snapshot, manifests));
        Ok(())
    }

    /// Returns its location.
    fn add_file(&mut self, name: &str, bytes: Vec<u8>) -> String {
        let location = self.files.table.metadata.parent().join(name);
        self.new_files.push((location.clone(), bytes.into()));
        location.to_string()
    }
}

/// Removes from `head` the manifests that a compaction of `old_base` has replaced, and returns their replacements.
fn replace_in(
    head: &mut Vec<Listed>,
    old_base: &[Listed],
    sent: &[Listed],
    sequence_number: i64,
) -> Result<Vec<Listed>> {
    let (before, after, now) = (by_path(old_base), by_path(sent), by_path(head));
    // They could name rows by their position in a file that is replaced.
    if head.iter().any(|it| !it.is_data && !before.contains_key(it.path.as_str())) {
        return Err(refusal("the table has new delete files"));
    }
    let is_replaced = |it: &Listed| {
        before.contains_key(it.path.as_str()) && !after.contains_key(it.path.as_str())
    };
    for replaced in old_base.iter().filter(|it| it.has_live_files() && is_replaced(it)) {
        // The first commit after an upgrade to format version 3 assigns the row IDs.
        if now.get(replaced.path.as_str()).is_none_or(|it| it.first_row_id != replaced.first_row_id)
        {
            return Err(refusal("another commit has changed the same manifests"));
        }
    }
    head.retain(|it| !is_replaced(it));
    let mut own =
        Vec::from_iter(sent.iter().filter(|it| !before.contains_key(it.path.as_str())).cloned());
    for manifest in &mut own {
        if manifest.min_sequence_number == manifest.sequence_number {
            manifest.min_sequence_number = sequence_number;
        }
        manifest.sequence_number = sequence_number;
        manifest.first_row_id = None;
    }
    Ok(own)
}

fn by_path(manifests: &[Listed]) -> BTreeMap<&str, &Listed> {
    manifests.iter().map(|it| (it.path.as_str(), it)).collect()
}

/// Engines answer `count(*)` from the totals, so one that the parent lacks is left out.
fn update_totals(summary: &mut BTreeMap<String, String>, parent: &BTreeMap<String, String>) {
    summary.retain(|key, _| !key.starts_with("total-") && !key.starts_with("manifests-"));
    let total = |(key, before): (&String, &String)| {
        let name = key.strip_prefix("total-")?;
        let count = |verb: &str| {
            summary.get(&format!("{verb}-{name}")).map_or(Some(0), |it| it.parse::<u64>().ok())
        };
        let grown = before.parse::<u64>().ok()?.checked_add(count("added")?)?;
        let total = grown.checked_sub(count("deleted")?)?.checked_sub(count("removed")?)?;
        Some((key.clone(), total.to_string()))
    };
    let totals: Vec<_> = parent.iter().filter_map(total).collect();
    summary.extend(totals);
}

fn add(left: i64, right: impl TryInto<i64>) -> Result<i64> {
    let sum = right.try_into().ok().and_then(|right| left.checked_add(right));
    sum.ok_or_else(|| refusal("its numbers overflow"))
}

fn refusal(reason: impl ToString) -> Error {
    Kind::CommitFailed.error(reason.to_string())
}
