//! Chooses the files of a compaction from the manifests alone, and cuts off a piece of bounded size.
//! `OPTIMIZE` takes all that can be improved. An automatic pass takes only what repays the rewrite.
//!
//! An equality delete reaches only files of its own partition spec, and a streaming writer keeps the spec with which it
//! started. So rows move to the current spec only if the owner asks, and no such writer seems to be left.

use std::cmp::Reverse;

use iceberg::spec::{DataContentType, ManifestContentType, ManifestFile, SnapshotRef};
use nilas_base::HashMap;

use super::heat::Hot;
use super::{is_automatic, sort, tiers};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{FileTask, LiveFile, check_format};
use crate::service::Query;
use crate::write::files::Placement;
use crate::write::memory::query_bytes_max;
use crate::write::merge::MergePolicy;
use crate::write::optimize::SMALL_PERCENT;
use crate::write::repair;
use crate::write::upload::PART_BYTES;

const PIECE_FILES_MAX: usize = 1000;
/// A piece reads one target file size, but at least this much, so that commits stay few.
const PIECE_BYTES_MIN: u64 = 64 << 20;
/// A file of any size is rewritten once this share of its rows is deleted. That copies four rows for each deleted one.
const DELETED_SHARE_MAX: f64 = 0.2;
/// With this many position delete files of its own, a data file gets one in their place.
const DELETE_FILES_MAX: usize = 10;
/// Other delete files go only by a rewrite, so a data file tolerates one more for each of these.
const BYTES_PER_DELETE_FILE: u64 = 4 << 20;
/// A partition that has got no file in this many commits has probably ended, as past days do.
const QUIET_COMMITS: i64 = 1000;

/// The size of file that a compaction aims at.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    target_bytes: u64,
}

impl Sizes {
    pub(super) fn of(query: &Query, table: &Table) -> Result<Self> {
        let wanted = table.metadata.table_properties().write_target_file_size_bytes()?;
        // A writer that cannot be sure of the memory for one part of an upload may end its files there.
        let buffer = query_bytes_max(query) / 8;
        let target_bytes = if buffer < PART_BYTES { wanted.min(buffer) } else { wanted };
        Ok(Self { target_bytes: target_bytes as u64 })
    }

    pub(super) fn is_small(self, bytes: u64) -> bool {
        bytes < self.target_bytes / 100 * SMALL_PERCENT
    }
}

/// Data files that are rewritten together. There is at least one.
pub(crate) struct Group {
    pub(crate) tasks: Vec<FileTask>,
    /// The partition in which the rows stay. Without one, they are partitioned by the current spec.
    pub(super) placement: Option<Placement>,
    pub(super) hot: Hot,
}

impl Group {
    pub(crate) fn in_current_spec(tasks: Vec<FileTask>) -> Self {
        Self { tasks, placement: None, hot: Hot::default() }
    }

    /// `tasks` have the same partition. Those with a false one are in the current spec, and are repaired.
    fn in_own_spec(table: &Table, tasks: Vec<FileTask>) -> Self {
        let is_known = !tasks.iter().any(|task| repair::has_false_null(table, &task.data));
        let placement = tasks.first().filter(|_| is_known).map(|task| Placement {
            spec_id: task.data.spec_id,
            partition: task.data.entry.data_file().partition().clone(),
            data_file: None,
        });
        Self { tasks, placement, hot: Hot::default() }
    }
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) groups: Vec<Group>,
    /// Data files that stay, and whose position delete files are merged.
    pub(super) scattered: Vec<FileTask>,
}

impl Plan {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.scattered.is_empty()
    }

    fn add(&mut self, group: Group) {
        if !group.tasks.is_empty() {
            self.groups.push(group);
        }
    }

    /// The size of the files that are rewritten.
    pub(super) fn bytes(&self) -> u64 {
        self.groups.iter().flat_map(|group| &group.tasks).map(bytes).sum()
    }

    fn file_count(&self) -> usize {
        self.scattered.len() + self.groups.iter().map(|group| group.tasks.len()).sum::<usize>()
    }

    /// Drops what does not fit into one piece, and tells whether there was any. Only the first group may be divided.
    pub(super) fn keep_first_piece(&mut self, table: &Table, sizes: Sizes) -> bool {
        let planned = self.file_count();
        self.scattered.truncate(if self.groups.is_empty() { PIECE_FILES_MAX } else { 0 });
        let bytes_max = sizes.target_bytes.max(PIECE_BYTES_MIN);
        let (mut taken_files, mut taken_bytes, mut taken_groups) = (0, 0, 0);
        for group in &mut self.groups {
            sort::arrange(table, &mut group.tasks);
            let overflow = group.tasks.iter().position(|task| {
                let is_full = taken_files >= PIECE_FILES_MAX || taken_bytes >= bytes_max;
                taken_files += 1;
                taken_bytes += bytes(task);
                is_full
            });
            match overflow {
                Some(_) if taken_groups > 0 => break,
                Some(count) => group.tasks.truncate(count),
                None => {}
            }
            taken_groups += 1;
        }
        self.groups.truncate(taken_groups);
        self.file_count() < planned
    }
}

pub(super) fn bytes(task: &FileTask) -> u64 {
    task.data.entry.file_size_in_bytes()
}

/// One Puffin file holds many deletion vectors.
pub(super) fn identity(file: &LiveFile) -> (&str, Option<i64>) {
    (file.entry.file_path(), file.entry.data_file().content_offset())
}

/// The files of `OPTIMIZE`: one group for each partition. Unless it `keeps_specs`, all earlier specs are one group.
pub(super) fn everything(
    table: &Table,
    tasks: Vec<FileTask>,
    sizes: Sizes,
    keeps_specs: bool,
) -> Plan {
    let must_be_rewritten =
        |task: &FileTask| !task.deletes.is_empty() || repair::has_false_null(table, &task.data);
    let mut groups = HashMap::<_, Vec<FileTask>>::default();
    for task in tasks {
        let is_wanted = must_be_rewritten(&task) || sizes.is_small(bytes(&task));
        if is_wanted && (!keeps_specs || can_keep_spec(table, &task.data)) {
            let partition = task.data.entry.data_file().partition().clone();
            let stays = keeps_specs || repair::keeps_partition(table, &task.data);
            let key = stays.then_some((task.data.spec_id, partition));
            groups.entry(key).or_default().push(task);
        }
    }
    let mut plan = Plan::default();
    for tasks in groups.into_values() {
        if tasks.len() > 1 || tasks.iter().any(must_be_rewritten) {
            plan.add(if keeps_specs {
                Group::in_own_spec(table, tasks)
            } else {
                Group::in_current_spec(tasks)
            });
        }
    }
    plan
}

/// Whether the latest equality deletes were written by the partitions of an earlier spec.
pub(super) async fn has_earlier_upserts(table: &Table, tasks: &[FileTask]) -> Result<bool> {
    let metadata = &table.metadata;
    let is_earlier = |id: i32| {
        id != metadata.default_partition_spec_id()
            && metadata.partition_spec_by_id(id).is_some_and(|spec| !spec.fields().is_empty())
    };
    let adds_deletes = |snapshot: &&SnapshotRef| {
        let count = snapshot.summary().additional_properties.get("added-equality-delete-files");
        count.is_some_and(|count| count != "0")
    };
    // The history still shows the writer after a compaction has removed its delete files.
    if let Some(latest) =
        metadata.snapshots().filter(adds_deletes).max_by_key(|it| it.sequence_number())
    {
        return Ok(table.manifest_list(latest).await?.entries().iter().any(|file| {
            file.content == ManifestContentType::Deletes
                && file.added_snapshot_id == latest.snapshot_id()
                && file.has_added_files()
                && is_earlier(file.partition_spec_id)
        }));
    }
    let deletes = tasks.iter().flat_map(|task| &task.deletes);
    let deletes = deletes.filter(|it| it.entry.content_type() == DataContentType::EqualityDeletes);
    Ok(deletes.max_by_key(|it| it.sequence_number()).is_some_and(|it| is_earlier(it.spec_id)))
}

/// A false partition value can be corrected only under the current spec.
fn can_keep_spec(table: &Table, file: &LiveFile) -> bool {
    file.spec_id == table.metadata.default_partition_spec_id()
        || !repair::has_false_null(table, file)
}

/// The files of an automatic pass, the most crowded partition first. `tasks` are sorted by location. Up to
/// `budget_bytes` are merged whatever their sizes.
pub(super) fn due(table: &Table, tasks: &[FileTask], sizes: Sizes, mut budget_bytes: u64) -> Plan {
    let (deletes, mut plan) = (DeleteReach::of(tasks), Plan::default());
    for mut files in partitions(table, tasks) {
        let newest = files.iter().map(|task| task.data.sequence_number()).max().unwrap_or(0);
        let has_ended = table.metadata.last_sequence_number() - newest >= QUIET_COMMITS;
        files.sort_by_key(|task| bytes(task));
        let small: Vec<u64> =
            files.iter().map(|task| bytes(task)).filter(|it| sizes.is_small(*it)).collect();
        let merged = tiers::merged(&small, sizes.target_bytes, has_ended);
        let merged = merged.max(tiers::settled(&small, &mut budget_bytes));
        let mut group = Vec::new();
        for (rank, task) in files.into_iter().enumerate() {
            if rank < merged || deletes.justify_rewrite(task) {
                group.push(task.clone());
            } else if task.deletes.len() >= DELETE_FILES_MAX && deletes.are_own(task) {
                plan.scattered.push(task.clone());
            }
        }
        plan.add(Group::in_own_spec(table, group));
    }
    plan
}

/// The files of each partition, without those that are listed twice or that this caller cannot read.
fn partitions<'a>(table: &Table, tasks: &'a [FileTask]) -> Vec<Vec<&'a FileTask>> {
    let is_readable = |file: &LiveFile| {
        check_format(file).is_ok() && table.permit(file.entry.file_path()).is_ok()
    };
    let mut partitions = HashMap::<_, Vec<&FileTask>>::default();
    for entries in tasks.chunk_by(|one, next| one.location() == next.location()) {
        if let [task] = entries
            && is_readable(&task.data)
            && can_keep_spec(table, &task.data)
            && task.deletes.iter().all(|delete| check_format(delete).is_ok())
        {
            let key = (task.data.spec_id, task.data.entry.data_file().partition());
            partitions.entry(key).or_default().push(task);
        }
    }
    let mut partitions: Vec<_> = partitions.into_values().collect();
    partitions.sort_by_key(|files| Reverse(files.len()));
    partitions
}

/// For each delete file, the rows of all the data files that it applies to.
struct DeleteReach<'a>(HashMap<(&'a str, Option<i64>), u64>);

impl<'a> DeleteReach<'a> {
    fn of(tasks: &'a [FileTask]) -> Self {
        let mut reach = Self(HashMap::default());
        for task in tasks {
            for delete in &task.deletes {
                *reach.0.entry(identity(delete)).or_default() += task.data.entry.record_count();
            }
        }
        reach
    }

    /// Whether a data file has only position deletes, which apply to no other file.
    fn are_own(&self, task: &'a FileTask) -> bool {
        task.deletes.iter().all(|delete| {
            delete.entry.content_type() == DataContentType::PositionDeletes
                && self.0[&identity(delete)] == task.data.entry.record_count()
        })
    }

    /// The records of a shared delete file are taken to be spread evenly, and to delete one row each.
    fn justify_rewrite(&self, task: &'a FileTask) -> bool {
        let shares = task.deletes.iter().map(|delete| {
            delete.entry.record_count() as f64 / self.0[&identity(delete)].max(1) as f64
        });
        let files_max = DELETE_FILES_MAX + (bytes(task) / BYTES_PER_DELETE_FILE) as usize;
        shares.sum::<f64>() >= DELETED_SHARE_MAX
            || (task.deletes.len() >= files_max && !self.are_own(task))
    }
}

/// Whether writers have left enough small manifests for a commit of their own.
pub(super) fn are_manifests_due(table: &Table, list: &[ManifestFile]) -> bool {
    // What maintenance has just written would come out the same again.
    let own = table.head().filter(|it| is_automatic(it)).map(|it| it.snapshot_id());
    let selected = MergePolicy::of(table).select(list);
    list.iter()
        .any(|file| Some(file.added_snapshot_id) != own && selected.contains(&file.manifest_path))
}

/// Whether the same files fit in fewer manifests, delete files remain that apply to nothing, or a manifest needs repair.
pub(super) async fn can_manifests_shrink(table: &Table, list: &[ManifestFile]) -> Result<bool> {
    for file in list {
        if file.content == ManifestContentType::Deletes
            || repair::repeats_a_type(table, file).await?
        {
            return Ok(true);
        }
    }
    let policy = MergePolicy { is_enabled: true, count_min: 2, ..MergePolicy::of(table) };
    Ok(!policy.select(list).is_empty())
}
