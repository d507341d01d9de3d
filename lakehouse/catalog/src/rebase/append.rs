//! Finds the files that an append has added, and checks that it has done nothing else.
//! A writer may have merged them with older entries, which a compaction has replaced since. Those are taken out again.

use nilas_iceberg::manifest::{FieldName, FileStatus, Manifest, Record};
use uuid::Uuid;

use super::list::{Counts, Listed};
use super::{Rebase, add, by_path, refusal};
use crate::error::Result;
use crate::metadata::ParsedSnapshot;

const SEQUENCE_NUMBERS: [FieldName; 2] = [(3, "sequence_number"), (4, "file_sequence_number")];
const DATA_FILE: FieldName = (2, "data_file");
const FIRST_ROW_ID: FieldName = (142, "first_row_id");

/// What the new manifests of an append hold.
#[derive(Default)]
struct Tally {
    files: i64,
    rows: i64,
    bytes: i64,
    existing_files: i64,
}

impl Rebase<'_> {
    /// Manifests with exactly the files that `snapshot` adds. `old_base` is its parent's list, if that is known.
    pub(super) async fn appended(
        &mut self,
        snapshot: &mut ParsedSnapshot,
        sent: &[Listed],
        old_base: Option<&[Listed]>,
    ) -> Result<Vec<Listed>> {
        let inherited = old_base.map(by_path);
        let (mut own, mut tally) = (Vec::new(), Tally::default());
        for manifest in sent {
            let is_new = match &inherited {
                Some(inherited) => !inherited.contains_key(manifest.path.as_str()),
                None => manifest.added_snapshot_id == snapshot.snapshot_id,
            };
            if is_new {
                own.extend(self.only_added(snapshot, manifest, &mut tally).await?);
            }
        }
        let is_complete = match old_base {
            Some(old_base) => {
                let (kept, mut merged_files) = (by_path(sent), 0);
                for merged in
                    old_base.iter().filter(|it| it.is_data && !kept.contains_key(it.path.as_str()))
                {
                    merged_files =
                        add(merged_files, add(merged.files.added, merged.files.existing)?)?;
                }
                merged_files == tally.existing_files
            }
            None => {
                snapshot.summary.get("added-data-files").map_or("0", String::as_str)
                    == tally.files.to_string()
            }
        };
        if !is_complete {
            return Err(refusal("its manifests are not those of an append"));
        }
        snapshot
            .summary
            .retain(|key, _| !key.starts_with("removed-") && !key.starts_with("deleted-"));
        for (name, count) in
            [("data-files", tally.files), ("records", tally.rows), ("files-size", tally.bytes)]
        {
            snapshot.summary.insert(format!("added-{name}"), count.to_string());
        }
        Ok(own)
    }

    /// `None` if the manifest adds no file. Its partition summaries stay, since wider ones are still correct.
    async fn only_added(
        &mut self,
        snapshot: &ParsedSnapshot,
        sent: &Listed,
        tally: &mut Tally,
    ) -> Result<Option<Listed>> {
        let bytes = self.files.require(&sent.path).await?;
        let manifest = Manifest::parse(&sent.path.as_str().into(), &bytes).map_err(refusal)?;
        let (old, new) =
            (snapshot.sequence_number.unwrap_or(0), self.counters.last_sequence_number);
        let mut listed = Listed {
            sequence_number: new,
            min_sequence_number: new,
            added_snapshot_id: snapshot.snapshot_id,
            files: Counts::default(),
            rows: Counts::default(),
            first_row_id: None,
            ..sent.clone()
        };
        for file in manifest.files() {
            let is_own = file.snapshot_id.is_none_or(|id| id == snapshot.snapshot_id);
            match (file.status, sent.is_data) {
                (FileStatus::Added, true) if is_own => {
                    listed.files.added += 1;
                    listed.rows.added = add(listed.rows.added, file.records)?;
                    tally.bytes = add(tally.bytes, file.size)?;
                    let number = file.sequence_number.filter(|it| *it != old).unwrap_or(new);
                    listed.min_sequence_number = listed.min_sequence_number.min(number);
                }
                (FileStatus::Existing, true) => tally.existing_files += 1,
                // Java's appends also merge delete manifests, and drop delete files that apply to nothing.
                (FileStatus::Existing | FileStatus::Deleted, false) => {}
                _ => return Err(refusal("its manifests are not those of an append")),
            }
        }
        if listed.files.added == 0 {
            return Ok(None);
        }
        tally.files += listed.files.added;
        tally.rows = add(tally.rows, listed.rows.added)?;
        if let Some(rewritten) = rewrite(&sent.path, &bytes, old, new)? {
            listed.length = rewritten.len() as i64;
            listed.path = self.add_file(&format!("{}-m0.avro", Uuid::new_v4()), rewritten);
        }
        Ok(Some(listed))
    }
}

/// Keeps the added entries, and corrects numbers that they state instead of inheriting them. `None` if nothing changes.
fn rewrite(path: &str, bytes: &[u8], old: i64, new: i64) -> Result<Option<Vec<u8>>> {
    const STATUS: FieldName = (0, "status");
    const ADDED: i64 = 1;
    let mut is_changed = false;
    let rewritten = Record::retain(path, bytes, &mut |entry| {
        for field in SEQUENCE_NUMBERS {
            if old != new && entry.integer(field) == Some(old) {
                entry.set_integer(field, new);
                is_changed = true;
            }
        }
        entry.edit_record(DATA_FILE, |file| {
            is_changed |= file.integer(FIRST_ROW_ID).is_some();
            file.set_null(FIRST_ROW_ID);
        });
        let is_added = entry.integer(STATUS) == Some(ADDED);
        is_changed |= !is_added;
        is_added
    });
    let rewritten = rewritten.map_err(refusal)?;
    Ok(is_changed.then_some(rewritten))
}
