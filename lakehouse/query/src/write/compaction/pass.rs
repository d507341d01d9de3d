//! One compaction from piece to piece: what it has committed, and which files it may still take.
//! A piece is written again after a conflict, so it counts only once [`Pass::finish_piece`] is called.

use std::sync::{Arc, Mutex};
use std::{mem, slice};

use futures::FutureExt;
use futures::future::BoxFuture;
use nilas_base::{HashMap, HashSet};
use tokio::sync::OnceCell;

use super::heat::{self, Heat};
use super::plan::{self, Group, Plan, Sizes, bytes};
use super::rewrite::{merge_deletes, rewrite};
use super::{Compacted, Pace, tiers};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, are_same_rows, current_files};
use crate::service::Query;
use crate::write::data::lock;
use crate::write::files::NewFiles;
use crate::write::optimize::{check_distinct, no_changes};
use crate::write::removal::Extent;
use crate::write::snapshot::Changes;
use crate::write::uncommitted::Uncommitted;
use crate::write::{branches, manifests, repair, require_delete_files};

/// Which files a pass takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// All that are small or have deletes.
    Everything,
    /// Those that are worth their cost.
    Due { is_idle: bool },
}

/// What limits a compaction that nobody has asked for. Its rows stay in their partition specs.
#[derive(Clone, Copy)]
pub(crate) struct Unasked {
    /// How much it may write, if the origin is a disk.
    pub room_bytes: Option<u64>,
}

/// A compaction of one table.
pub(crate) struct Pass {
    mode: Mode,
    pace: Pace,
    unasked: Option<Unasked>,
    /// Requested before the first rewrite, whose own reads the node counts too.
    heat: OnceCell<Heat>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    total: Compacted,
    /// The piece that was written last, until it is committed.
    piece: Piece,
    /// The files that `OPTIMIZE` may take: those at its start, and its own. Writers thus cannot keep it running.
    eligible: HashSet<String>,
    /// The files that writers changed under an automatic piece. They are left out, so that the others get compacted.
    contested: HashSet<String>,
    /// Whether rows stay in their partition specs. An earlier piece may have removed the deletes that showed the need.
    keeps_specs: bool,
}

#[derive(Default)]
struct Piece {
    inputs: Vec<FileTask>,
    rows: u64,
    /// New files that may be merged again. They are fewer than the inputs, so `OPTIMIZE` ends.
    small_outputs: Vec<String>,
    is_partial: bool,
}

impl Pass {
    pub(super) fn new(mode: Mode, pace: Pace, unasked: Option<Unasked>) -> Self {
        Self { mode, pace, unasked, heat: OnceCell::new(), state: Mutex::default() }
    }

    pub(super) fn total(&self) -> Compacted {
        lock(&self.state).total
    }

    /// Counts the piece that was committed as `snapshot_id`, and tells whether another should follow.
    pub(super) fn finish_piece(&self, snapshot_id: Option<i64>) -> bool {
        let mut state = lock(&self.state);
        let piece = mem::take(&mut state.piece);
        state.total.is_partial = piece.is_partial;
        if snapshot_id.is_none() {
            return false;
        }
        state.total.commits += 1;
        state.total.bytes += piece.inputs.iter().map(bytes).sum::<u64>();
        state.total.rows += piece.rows;
        state.total.snapshot_id = snapshot_id;
        state.eligible.extend(piece.small_outputs);
        piece.is_partial
    }

    /// Writes the files of the next piece.
    pub(crate) fn write_piece<'a>(
        &'a self,
        query: &'a Arc<Query>,
        table: &'a Arc<Table>,
        uncommitted: &'a mut Uncommitted,
    ) -> BoxFuture<'a, Result<Changes>> {
        self.write(query, table, uncommitted).boxed()
    }

    async fn write(
        &self,
        query: &Arc<Query>,
        table: &Arc<Table>,
        uncommitted: &mut Uncommitted,
    ) -> Result<Changes> {
        let waits = self.mode != Mode::Everything && branches::current_wait(query, table).is_some();
        if waits || (self.unasked.is_some() && table.claim.is_registered) {
            lock(&self.state).piece = Piece::default();
            return Ok(no_changes());
        }
        let (sizes, tasks) = (Sizes::of(query, table)?, current_files(table, &[]).await?);
        let mut plan = match self.mode {
            Mode::Everything => self.plan_everything(table, tasks, sizes).await?,
            Mode::Due { is_idle } => {
                let now_ms = query.service.clock.wall().0 as i64;
                let budget_bytes =
                    if is_idle { tiers::burst_bytes(&table.metadata, now_ms) } else { 0 };
                self.plan_due(table, tasks, sizes, budget_bytes)?
            }
        };
        if !plan.groups.is_empty() {
            self.heat.get_or_init(|| Heat::load(query, table)).await.rank(table, &mut plan.groups);
        }
        let mut piece =
            Piece { is_partial: plan.keep_first_piece(table, sizes), ..Piece::default() };
        if !self.has_room_for(&plan) {
            return Ok(no_changes());
        }
        let mut changes = no_changes();
        for group in plan.groups {
            let files = rewrite(query, table, &group, &self.pace, uncommitted).await?;
            piece.small_outputs.extend(self.check_gain(table, &group, &files, sizes)?);
            heat::warm(table, &files, &group.hot, &self.pace).await?;
            piece.rows += files.rows();
            piece.inputs.extend(group.tasks);
            changes.added.push(files);
        }
        if !plan.scattered.is_empty() {
            changes.added.push(merge_deletes(query, table, &plan.scattered, uncommitted).await?);
        }
        changes.rows = self.total().rows + piece.rows;
        changes.removed.data = piece.inputs.clone();
        changes.removed.superseded = plan.scattered;
        let (has_files, list) = (!changes.removed.is_empty(), manifests::current(table).await?);
        if self.mode != Mode::Everything {
            if has_files || plan::are_manifests_due(table, &list) {
                changes.removed.extent = Extent::Piece { is_automatic: true };
            }
        } else if piece.is_partial {
            changes.removed.extent = Extent::Piece { is_automatic: false };
        } else if has_files || plan::can_manifests_shrink(table, &list).await? {
            changes.removed.extent = Extent::Compaction;
        }
        lock(&self.state).piece = piece;
        Ok(changes)
    }

    /// The replaced files stay for days, so every piece of the pass takes room. A refusal ends the pass.
    fn has_room_for(&self, plan: &Plan) -> bool {
        let Some(room_bytes) = self.unasked.and_then(|it| it.room_bytes) else { return true };
        let mut state = lock(&self.state);
        if plan.bytes() <= room_bytes.saturating_sub(state.total.bytes) {
            return true;
        }
        state.piece = Piece::default();
        state.total.lacks_room = true;
        false
    }

    async fn plan_everything(
        &self,
        table: &Table,
        mut tasks: Vec<FileTask>,
        sizes: Sizes,
    ) -> Result<Plan> {
        require_delete_files(table, "DELETE, UPDATE, MERGE and OPTIMIZE need")?;
        check_distinct(table, &tasks)?;
        let keeps_specs =
            self.unasked.is_some() || plan::has_earlier_upserts(table, &tasks).await?;
        let mut state = lock(&self.state);
        state.keeps_specs |= keeps_specs;
        if state.total.commits == 0 {
            state.eligible = tasks.iter().map(|task| task.location().to_owned()).collect();
        }
        tasks.retain(|task| state.eligible.contains(task.location()));
        Ok(plan::everything(table, tasks, sizes, state.keeps_specs))
    }

    fn plan_due(
        &self,
        table: &Table,
        mut tasks: Vec<FileTask>,
        sizes: Sizes,
        budget_bytes: u64,
    ) -> Result<Plan> {
        let mut state = lock(&self.state);
        let lost = mem::take(&mut state.piece).inputs;
        let lost: HashMap<_, _> =
            lost.iter().map(|task| (task.location(), slice::from_ref(task))).collect();
        for task in &tasks {
            if lost
                .get(task.location())
                .is_some_and(|old| !are_same_rows(old, slice::from_ref(task)))
            {
                state.contested.insert(task.location().to_owned());
            }
        }
        let budget_bytes = budget_bytes.saturating_sub(state.total.bytes);
        let whole = plan::due(table, &tasks, sizes, budget_bytes);
        if state.contested.is_empty() {
            return Ok(whole);
        }
        tasks.retain(|task| !state.contested.contains(task.location()));
        let uncontested = plan::due(table, &tasks, sizes, budget_bytes);
        Ok(if uncontested.is_empty() { whole } else { uncontested })
    }

    /// The small files among those that replace `group`, if they are fewer. An automatic piece that gains nothing
    /// fails, since it would be due again at once.
    fn check_gain(
        &self,
        table: &Table,
        group: &Group,
        files: &NewFiles,
        sizes: Sizes,
    ) -> Result<Vec<String>> {
        let small =
            files.files.iter().filter(|(file, _)| sizes.is_small(file.file_size_in_bytes()));
        let small: Vec<String> = small.map(|(file, _)| file.file_path().to_owned()).collect();
        if small.len() < group.tasks.len() {
            return Ok(small);
        }
        let is_improved =
            |task: &FileTask| !task.deletes.is_empty() || repair::has_false_null(table, &task.data);
        if self.mode == Mode::Everything || group.tasks.iter().any(is_improved) {
            return Ok(Vec::new());
        }
        Err(ErrorKind::LimitExceeded.error(format!(
            "compaction has too little memory to write larger files for {}; raise \
             query.query_memory_bytes, or lower the table's write.target-file-size-bytes",
            table.name
        )))
    }
}
