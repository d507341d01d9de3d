//! The files that a statement takes out of a table. They are looked up in the snapshot that the commit is based on,
//! which may be newer than the one that the statement read. A delete file leaves with the last data file that needs it.

use std::sync::Arc;

use futures::TryStreamExt;
use iceberg::spec::{
    DataContentType, DataFile, Manifest, ManifestContentType, ManifestEntryRef, ManifestFile,
};
use nilas_base::HashSet;

use super::manifests;
use super::merge::MergePolicy;
use super::replaced::ReplacedPartitions;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{FileTask, LiveFile, current_files};

/// What a statement removes.
#[derive(Default)]
pub(crate) struct Removal {
    /// Data files that leave the table, with their deletes.
    pub data: Vec<FileTask>,
    /// Data files that stay, with those of their deletes that the statement's new delete files include.
    pub superseded: Vec<FileTask>,
    /// Data files that stay and lose some rows, with the deletes that the statement saw.
    pub reduced: Vec<FileTask>,
    /// What else leaves.
    pub extent: Extent,
}

/// What a statement removes besides the files that it lists.
#[derive(Default)]
pub(crate) enum Extent {
    /// Nothing.
    #[default]
    Listed,
    /// Every delete file that no data file needs. All manifests are merged.
    Compaction,
    /// The same delete files, in one of the commits of a longer compaction. Only small manifests are merged.
    Piece {
        /// Whether maintenance makes it, and not a statement.
        is_automatic: bool,
    },
    /// The data files of some partitions.
    Partitions(ReplacedPartitions),
    /// Every file.
    Everything,
}

/// The manifests of the snapshot that a commit is based on.
#[derive(Default)]
pub(crate) struct OldManifests {
    /// Those that the new snapshot lists as they are.
    pub kept: Vec<ManifestFile>,
    /// Those whose entries move to new manifests, each with the ID of its partition spec.
    pub rewritten: Vec<(i32, Arc<Manifest>)>,
    /// The data sequence number of the new files, if equality deletes of earlier commits must apply to them.
    pub data_sequence: Option<i64>,
    data: FileSet,
    deletes: FileSet,
}

/// A location, and the offset that tells the deletion vectors of one file apart.
type FileId = (String, Option<i64>);

enum FileSet {
    Only(HashSet<FileId>),
    AllExcept(HashSet<FileId>),
}

impl Default for FileSet {
    fn default() -> Self {
        Self::Only(HashSet::default())
    }
}

impl FileSet {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Only(files) if files.is_empty())
    }

    fn contains(&self, file: &DataFile) -> bool {
        match self {
            Self::Only(files) => files.contains(&id(file)),
            Self::AllExcept(files) => !files.contains(&id(file)),
        }
    }
}

fn id(file: &DataFile) -> FileId {
    (file.file_path().to_owned(), file.content_offset())
}

fn live_id(file: &LiveFile) -> FileId {
    id(file.entry.data_file())
}

/// Whether a delete file is an equality delete that applies to data with this sequence number.
pub(super) fn is_late(delete: &LiveFile, data_sequence: i64) -> bool {
    delete.entry.content_type() == DataContentType::EqualityDeletes
        && delete.sequence_number() > data_sequence
}

impl OldManifests {
    /// Whether a file leaves the table.
    pub(crate) fn removes(&self, file: &DataFile) -> bool {
        match file.content_type() {
            DataContentType::Data => self.data.contains(file),
            _ => self.deletes.contains(file),
        }
    }
}

impl Removal {
    /// Whether it removes nothing from any snapshot.
    pub(crate) fn is_empty(&self) -> bool {
        self.data.is_empty() && self.superseded.is_empty() && matches!(self.extent, Extent::Listed)
    }

    fn is_compaction(&self) -> bool {
        matches!(self.extent, Extent::Compaction | Extent::Piece { .. })
    }

    /// The highest sequence number among the data files that leave and their deletes.
    pub(super) fn last_sequence(&self) -> i64 {
        let files = self.data.iter().flat_map(|task| task.deletes.iter().chain([&task.data]));
        files.map(LiveFile::sequence_number).max().unwrap_or(0)
    }

    /// The equality deletes that a compaction's old files got while it ran. With [`Self::last_sequence`] as their data
    /// sequence number, the new files get exactly these, so a stream of upserts cannot starve a compaction.
    fn late_deletes<'a>(&self, current: &'a [FileTask]) -> Vec<&'a LiveFile> {
        if !self.is_compaction() {
            return Vec::new();
        }
        let sequence = self.last_sequence();
        let paths: HashSet<&str> = self.data.iter().map(FileTask::location).collect();
        let leaving = current.iter().filter(|task| paths.contains(task.location()));
        leaving.flat_map(|task| &task.deletes).filter(|delete| is_late(delete, sequence)).collect()
    }

    /// Finds the files in the table's current snapshot.
    pub(crate) async fn apply(&self, table: &Table) -> Result<OldManifests> {
        let (data, deletes) = self.files(table).await?;
        let list = manifests::current(table).await?;
        let small = match self.extent {
            Extent::Piece { .. } => {
                MergePolicy { count_min: 2, ..MergePolicy::of(table) }.select(&list)
            }
            _ => HashSet::default(),
        };
        let is_merged = |file: &ManifestFile| {
            matches!(self.extent, Extent::Compaction) || small.contains(&file.manifest_path)
        };
        let has_late_deletes = self.is_compaction()
            && list.iter().any(|file| file.content == ManifestContentType::Deletes)
            && !self.late_deletes(&current_files(table, &[]).await?).is_empty();
        let data_sequence = has_late_deletes.then(|| self.last_sequence());
        let (affected, kept): (Vec<_>, _) = list.into_iter().partition(|file| match file.content {
            ManifestContentType::Data => is_merged(file) || !data.is_empty(),
            ManifestContentType::Deletes => !deletes.is_empty(),
        });
        let mut old = OldManifests { kept, rewritten: Vec::new(), data_sequence, data, deletes };
        let mut loaded = manifests::load_all(table, affected.clone());
        for file in affected {
            let (spec_id, manifest) = loaded.try_next().await?.expect("each manifest is loaded");
            let leaves =
                |entry: &ManifestEntryRef| entry.is_alive() && old.removes(entry.data_file());
            if is_merged(&file) || manifest.entries().iter().any(leaves) {
                old.rewritten.push((spec_id, manifest));
            } else {
                old.kept.push(file);
            }
        }
        Ok(old)
    }

    /// The data files and the delete files that leave.
    async fn files(&self, table: &Table) -> Result<(FileSet, FileSet)> {
        let all = || FileSet::AllExcept(HashSet::default());
        let in_partitions = match &self.extent {
            Extent::Everything => return Ok((all(), all())),
            Extent::Partitions(partitions) => partitions.find(table).await?.whole,
            Extent::Listed | Extent::Compaction | Extent::Piece { .. } => Vec::new(),
        };
        let leaving: Vec<&FileTask> = self.data.iter().chain(&in_partitions).collect();
        let data: HashSet<FileId> = leaving.iter().map(|task| live_id(&task.data)).collect();
        if self.is_compaction() {
            let needed = self.needed_deletes(table, &data).await?;
            return Ok((FileSet::Only(data), FileSet::AllExcept(needed)));
        }
        let (mut deletes, mut may_be_shared) = (HashSet::default(), false);
        for delete in leaving.into_iter().chain(&self.superseded).flat_map(|task| &task.deletes) {
            let file = delete.entry.data_file();
            deletes.insert(id(file));
            may_be_shared |= file.content_type() == DataContentType::EqualityDeletes
                || file.referenced_data_file().is_none();
        }
        if may_be_shared {
            let needed = self.needed_deletes(table, &data).await?;
            deletes.retain(|delete| !needed.contains(delete));
        }
        Ok((FileSet::Only(data), FileSet::Only(deletes)))
    }

    /// The delete files that apply to a data file which stays, and that no new one supersedes there. A compaction's
    /// new files need its late deletes.
    async fn needed_deletes(
        &self,
        table: &Table,
        leaving: &HashSet<FileId>,
    ) -> Result<HashSet<FileId>> {
        let mut superseded = HashSet::default();
        for task in &self.superseded {
            let path = task.data.entry.file_path();
            superseded.extend(task.deletes.iter().map(|delete| (path, live_id(delete))));
        }
        let tasks = current_files(table, &[]).await?;
        let mut needed: HashSet<FileId> =
            self.late_deletes(&tasks).into_iter().map(live_id).collect();
        for task in tasks.iter().filter(|task| !leaving.contains(&live_id(&task.data))) {
            let path = task.data.entry.file_path();
            let deletes = task.deletes.iter().map(|delete| (path, live_id(delete)));
            needed.extend(deletes.filter(|pair| !superseded.contains(pair)).map(|pair| pair.1));
        }
        Ok(needed)
    }
}
