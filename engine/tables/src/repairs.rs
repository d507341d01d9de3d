//! Clears faults whose cause is gone although the table has no new commit: a manifest that was restored, or a
//! file that a warming job could not use. A table has few of these, and they are retried with backoff.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{ByteRange, Clock, Monotonic, doubled};
use nilas_iceberg::fault::Fault;
use nilas_iceberg::manifest::{FilePath, Manifest, ManifestList};
use nilas_iceberg::state::TableState;

use super::faults::JobFault;
use super::footers::{Footers, Keep, ParquetFile};
use super::read::blocking;
use super::reader::{Extent, Piece};
use super::registry::{RegisteredTable, Registry, TableId};

/// How often the registry is scanned, and the longest wait between two checks of a table.
const SCAN_INTERVAL: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(300);

pub(super) struct RepairWatcher {
    pub(super) registry: Registry,
    pub(super) footers: Footers,
    /// Off with `tables.warm`: such a node requests nothing between commits, except for jobs.
    pub(super) checks_manifests: bool,
    pub(super) clock: Clock,
}

/// When a table is checked next.
#[derive(Default)]
struct Backoff {
    /// The table's generation and the number of its jobs' faults. A change starts the backoff over.
    subject: (u64, usize),
    checks: u32,
    due_at: Option<Monotonic>,
}

impl RepairWatcher {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        let mut backoffs = BTreeMap::new();
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            for id in self.due(&mut backoffs) {
                self.check(&id).await;
            }
        }
    }

    fn due(&self, backoffs: &mut BTreeMap<TableId, Backoff>) -> Vec<TableId> {
        let (mut before, now, mut due) = (std::mem::take(backoffs), self.clock.now(), Vec::new());
        for (id, table) in self.registry.tables().iter() {
            if table.job_faults.is_empty() && self.unread(table).is_empty() {
                continue;
            }
            let subject = (table.generation, table.job_faults.len());
            let known = before.remove(id).filter(|it| it.subject == subject);
            let mut backoff = known.unwrap_or(Backoff { subject, ..Backoff::default() });
            if backoff.due_at.is_none_or(|at| at <= now) {
                backoff.due_at = Some(now.after(doubled(SCAN_INTERVAL, backoff.checks, WAIT_MAX)));
                backoff.checks += 1;
                due.push(id.clone());
            }
            backoffs.insert(id.clone(), backoff);
        }
        due
    }

    /// The faults of manifest lists and manifests that are missing or damaged.
    fn unread(&self, table: &RegisteredTable) -> Vec<Fault> {
        let Some(state) = table.state.as_ref().filter(|_| self.checks_manifests && table.is_read)
        else {
            return Vec::new();
        };
        let is_unread = |fault: &&Fault| {
            matches!(fault, Fault::Damaged { .. } | Fault::Unreadable { .. })
                && fault.path() != &*state.metadata().path
        };
        state.faults().iter().filter(is_unread).cloned().collect()
    }

    async fn check(&self, id: &TableId) {
        let known = |table: &mut RegisteredTable| {
            Some((table.state.clone()?, self.unread(table), table.job_faults.clone()))
        };
        let Some((state, unread, job_faults)) = self.registry.with(id, known).flatten() else {
            return;
        };
        let mut is_restored = false;
        for fault in &unread {
            is_restored |= self.is_restored(&state, fault).await;
        }
        if is_restored {
            // The table is read again, which fetches only what its state lacks.
            self.registry.with(id, |table| table.news.send_modify(|_| ()));
        }
        for JobFault { file, needs_footer, .. } in job_faults {
            let location = file.location.clone();
            let is_over = match as_listed(&state, file).await {
                Some(file) => self.is_usable(&file, needs_footer).await,
                None => true,
            };
            if is_over {
                self.registry
                    .with(id, |it| it.job_faults.retain(|it| it.file.location != location));
            }
        }
    }

    async fn is_restored(&self, state: &TableState, fault: &Fault) -> bool {
        let (reader, path) = (&self.footers.reader, Arc::<str>::from(fault.path()));
        if matches!(fault, Fault::Damaged { .. }) && reader.revalidate(&path).await.is_err() {
            return false;
        }
        let Ok(read) = reader.read(&path, Piece::METADATA).await else { return false };
        // A file that was missing has changed in any case, if only to another fault.
        if matches!(fault, Fault::Unreadable { .. }) {
            return true;
        }
        let is_manifest = state.manifest_file(&path).is_some();
        blocking(move || match is_manifest {
            true => Manifest::parse(&path, &read.bytes).is_ok(),
            false => ManifestList::parse(&path, &read.bytes).is_ok(),
        })
        .await
    }

    async fn is_usable(&self, file: &ParquetFile, needs_footer: bool) -> bool {
        if needs_footer {
            let tail = self.footers.read_checked(file, Keep::AsItIs).await;
            return tail.is_ok_and(|tail| tail.footer.is_ok());
        }
        let last = ByteRange::new(file.bytes.saturating_sub(1), file.bytes.max(1));
        let piece = Piece { extent: Extent::Range(last), tail_start: None, gives_bytes: false };
        self.footers.reader.read(&file.location, piece).await.is_ok()
    }
}

/// A file with the size that the table gives it now; `None` if no snapshot has it any more.
async fn as_listed(state: &Arc<TableState>, file: ParquetFile) -> Option<ParquetFile> {
    let state = Arc::clone(state);
    blocking(move || {
        let path = FilePath::new(&file.location);
        let all = state.manifests().flat_map(|(_, manifest)| manifest.live_files());
        let mut files = state.current_files().chain(all.map(|(_, file)| file));
        let bytes = files.find(|it| it.path == path)?.size;
        Some(ParquetFile { bytes, ..file })
    })
    .await
}
