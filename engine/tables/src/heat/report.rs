//! Reports the hottest tables, partitions and columns, and how much of each is resident. Residency
//! is not stored: each report queries the shards for a bounded number of the current snapshot's
//! files, starting with the hottest partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_base::{ByteRange, HashMap};
use nilas_iceberg::heat::{Counted, DELETES, FieldHeat, Heat, Tally, WHOLE_FILE};
use nilas_iceberg::metadata::TableMetadata;
use nilas_iceberg::state::TableState;

use super::{HeatKeeper, TableId, blocking};

/// Limits on the number and total size of the files that one report examines, over all its tables.
const FILES_MAX: usize = 20_000;
const FILE_BYTES_MAX: u64 = 1 << 40;
/// Dashboards poll the matrix, so its limits are divided by this factor.
const MATRIX_DIVISOR: usize = 20;

/// A table, a partition or a column.
#[derive(Clone, Debug)]
pub struct HeatRow {
    /// The current name.
    pub name: String,
    /// Set only for a column.
    pub field_id: Option<i32>,
    /// The recent reads, decayed over time.
    pub heat: Heat,
    /// The size of its data in the examined files of the current snapshot.
    pub size_bytes: u64,
    /// How much of that is in memory or on the device.
    pub resident_bytes: u64,
}

/// The report of one table. Its lists are sorted hottest first.
#[derive(Clone, Debug)]
pub struct TableHeat {
    /// The totals of the table.
    pub table: HeatRow,
    /// The hottest partitions.
    pub partitions: Vec<HeatRow>,
    /// The hottest columns.
    pub columns: Vec<HeatRow>,
    /// One row per entry of `partitions`, with one cell per entry of `columns`. Empty unless requested.
    pub matrix: Vec<Vec<HeatRow>>,
    /// Files that sizes and residency do not include.
    pub files_left_out: usize,
}

/// A table's heat, and the files to look at.
struct Survey {
    id: TableId,
    state: Arc<TableState>,
    heat: FieldHeat,
    partitions: Vec<(Box<str>, Heat)>,
    /// The heat by column of each entry of `partitions`, if a matrix was requested.
    matrix: Vec<FieldHeat>,
    files: Vec<String>,
    files_left_out: usize,
}

impl HeatKeeper {
    /// The heat of every table that has any.
    pub async fn bytes_by_table(self: &Arc<Self>) -> BTreeMap<TableId, f64> {
        let (keeper, states) = (Arc::clone(self), self.parts.registry.states());
        blocking(move || {
            keeper.look(|ledger, now| {
                let heat = |(id, state): (TableId, Arc<TableState>)| {
                    Some((id, ledger.table(state.metadata().identity(), now)?.total.bytes))
                };
                states.into_iter().filter_map(heat).collect()
            })
        })
        .await
    }

    /// The `rows_max` hottest tables, or `only` one, with as many partitions and columns each.
    pub async fn report(
        self: &Arc<Self>,
        only: Option<TableId>,
        rows_max: usize,
        has_matrix: bool,
    ) -> Vec<TableHeat> {
        let _turn = self.order_turn.lock().await;
        let keeper = Arc::clone(self);
        let mut tables = Vec::new();
        for survey in blocking(move || keeper.surveys(only.as_ref(), rows_max, has_matrix)).await {
            tables.push(self.measure(survey, rows_max).await);
        }
        tables
    }

    fn surveys(&self, only: Option<&TableId>, rows_max: usize, has_matrix: bool) -> Vec<Survey> {
        let mut states = self.parts.registry.states();
        states.retain(|(id, _)| only.is_none_or(|only| only == id));
        let mut surveys: Vec<Survey> = self.look(|ledger, now| {
            let survey = |(id, state): (TableId, Arc<TableState>)| {
                let table = state.metadata().identity();
                let heat = ledger.table(table, now).or(only.map(|_| FieldHeat::default()))?;
                let partitions = ledger.hottest(table, rows_max, now);
                let fields = |name| ledger.partition(table, name, now).unwrap_or_default();
                let matrix =
                    partitions.iter().filter(|_| has_matrix).map(|it| fields(&it.0)).collect();
                Some(Survey {
                    id,
                    state,
                    heat,
                    partitions,
                    matrix,
                    files: Vec::new(),
                    files_left_out: 0,
                })
            };
            states.into_iter().filter_map(survey).collect()
        });
        surveys.sort_by(|a, b| b.heat.total.bytes.total_cmp(&a.heat.total.bytes));
        surveys.truncate(rows_max);
        let tables = surveys.len() * if has_matrix { MATRIX_DIVISOR } else { 1 };
        surveys.iter_mut().for_each(|survey| survey.choose_files(tables));
        surveys
    }

    async fn measure(&self, mut survey: Survey, rows_max: usize) -> TableHeat {
        let (index, reader) = (self.parts.latest.get(), &self.parts.reader);
        let (mut sizes, mut residents) = (Tally::new(&index), Tally::new(&index));
        for location in &survey.files {
            let listed = reader.places().object(location).and_then(|(bucket, key)| {
                Some(((bucket, key), index.file(bucket.as_bytes(), key.as_bytes())?))
            });
            let whole = ByteRange::new(0, listed.map_or(0, |(_, fact)| fact.file.bytes));
            let (Some((name, fact)), Ok(held)) = (listed, reader.resident(location, whole).await)
            else {
                survey.files_left_out += 1;
                continue;
            };
            let count = |tally: &mut Tally<'_>, range| {
                if let Counted::LacksFooter(fact) = tally.count_bytes(name, fact, range) {
                    tally.count_whole(fact, range);
                }
            };
            count(&mut sizes, whole);
            held.into_iter().for_each(|range| count(&mut residents, range));
        }
        survey.rows([&sizes, &residents].map(Sums::of), rows_max)
    }
}

/// Bytes by field, and by partition.
#[derive(Default)]
struct Sums<'a> {
    fields: FieldHeat,
    partitions: HashMap<&'a str, FieldHeat>,
}

impl<'a> Sums<'a> {
    fn of(tally: &Tally<'a>) -> Sums<'a> {
        let mut sums = Sums::default();
        for (_, partition, bytes) in tally.sums() {
            sums.fields.add(bytes, 1.0);
            sums.partitions.entry(partition).or_default().add(bytes, 1.0);
        }
        sums
    }
}

impl Survey {
    /// Chooses the files to examine, within this table's share of the limits. `tables` is the number of shares.
    fn choose_files(&mut self, tables: usize) {
        let ranks: HashMap<&str, usize> =
            self.partitions.iter().map(|it| &*it.0).zip(0..).collect();
        let rank = |partition: &str| ranks.get(partition).copied().unwrap_or(usize::MAX);
        let files = self.state.current_files();
        let mut files: Vec<_> =
            files.map(|it| (rank(&it.partition.text), it.path, it.size)).collect();
        files.sort_unstable();
        files.dedup();
        let mut bytes_left = FILE_BYTES_MAX / tables as u64;
        let chosen = files.iter().take(FILES_MAX / tables).filter_map(|(_, path, bytes)| {
            bytes_left = bytes_left.checked_sub(*bytes)?;
            Some(path.to_string())
        });
        self.files = chosen.collect();
        self.files_left_out = files.len() - self.files.len();
    }

    fn rows(self, [sizes, residents]: [Sums<'_>; 2], rows_max: usize) -> TableHeat {
        let row = |name: &str, field_id, heat, bytes: &dyn Fn(&Sums<'_>) -> f64| HeatRow {
            name: name.to_owned(),
            field_id,
            heat,
            size_bytes: bytes(&sizes) as u64,
            resident_bytes: bytes(&residents) as u64,
        };
        let partitions = self.partitions.iter().map(|(name, heat)| {
            row(name, None, *heat, &|it| {
                it.partitions.get(&**name).map_or(0.0, |it| it.total.bytes)
            })
        });
        let mut fields = self.heat.fields().to_vec();
        fields.sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes));
        fields.truncate(rows_max);
        let matrix = self.partitions.iter().zip(&self.matrix).map(|((name, _), heat)| {
            let bytes = |sums: &Sums<'_>, id| {
                sums.partitions.get(&**name).map_or(0.0, |it| it.field(id).bytes)
            };
            let column = |id| column_name(self.state.metadata(), id);
            fields
                .iter()
                .map(|&(id, _)| row(column(id), None, heat.field(id), &|it| bytes(it, id)))
                .collect()
        });
        let columns = fields.iter().map(|&(id, heat)| {
            let name = column_name(self.state.metadata(), id);
            row(name, (id >= 0).then_some(id), heat, &|it| it.fields.field(id).bytes)
        });
        TableHeat {
            table: row(&self.id.to_string(), None, self.heat.total, &|it| it.fields.total.bytes),
            partitions: partitions.collect(),
            columns: columns.collect(),
            matrix: matrix.collect(),
            files_left_out: self.files_left_out,
        }
    }
}

pub(super) fn column_name(metadata: &TableMetadata, id: i32) -> &str {
    match id {
        WHOLE_FILE => "(whole files)",
        DELETES => "(delete files)",
        id => metadata.field(id).map_or("(unknown column)", |field| &field.path),
    }
}
