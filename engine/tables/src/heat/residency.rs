//! Reports where the data of a table's current snapshot is cached, and its traffic, by partition
//! and column. Residency is not stored: a report queries the shards for a bounded `sample` of the
//! files, and scales the result.

mod sample;

use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_iceberg::heat::{Counted, FieldHeat, Tally};
use nilas_iceberg::state::TableState;
use serde::Serialize;

use super::report::column_name;
use super::traffic::{Flow, Flows};
use super::{HeatKeeper, TableId, blocking};
use sample::{Budget, Stratum};

/// Limits on the number and total size of the files that one report samples, over all its tables.
const FILES_MAX: usize = 1024;
const FILE_BYTES_MAX: u64 = 256 << 30;

/// A table, a partition, a column, or a column of a partition.
#[derive(Clone, Debug, Serialize)]
pub struct Residency {
    /// The current name.
    pub name: String,
    /// The size of its data in the current snapshot.
    pub size_bytes: u64,
    /// The bytes in this node's memory.
    pub memory_bytes: u64,
    /// The bytes that are only on this node's cache devices.
    pub disk_bytes: u64,
    /// The bytes held by the other cluster members that own the files.
    pub peer_bytes: u64,
    /// The bytes that were read recently.
    pub heat_bytes: u64,
    /// The bytes served to clients since the node started.
    pub served_bytes: u64,
    /// The served bytes for which clients waited for the origin.
    pub missed_bytes: u64,
    /// The bytes that the node fetched from the origin.
    pub origin_bytes: u64,
    /// These figures for each reported column. All partitions of a table report the same columns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<Residency>,
}

/// The report of one table.
#[derive(Clone, Debug, Serialize)]
pub struct TableResidency {
    /// The totals of the table.
    #[serde(flatten)]
    pub total: Residency,
    /// The hottest partitions, then those with the most fetched bytes, then others in manifest order.
    pub partitions: Vec<Residency>,
    /// The files of the current snapshot.
    pub files: u64,
    /// The files that were sampled. If they are fewer than `files`, sizes and resident bytes are estimates.
    pub measured_files: u64,
}

/// The figures of a table or partition, each by column.
#[derive(Default)]
struct Figures {
    /// All bytes, and those in memory, on this node at all, and on other members.
    places: [FieldHeat; 4],
    heat: FieldHeat,
    flows: Flows,
}

impl HeatKeeper {
    /// Reports on these tables, with up to `rows_max` partitions and columns each. A table that has not been read from its
    /// catalog yet is left out.
    pub async fn residency(
        self: &Arc<Self>,
        tables: &[TableId],
        rows_max: usize,
    ) -> Vec<TableResidency> {
        let _turn = self.order_turn.lock().await;
        let count = tables.len().max(1);
        let bytes = FILE_BYTES_MAX / count as u64;
        let budget = Budget { partitions: rows_max, files: FILES_MAX / count, bytes };
        let mut reports = Vec::new();
        for id in tables {
            let state = self.parts.registry.tables().get(id).and_then(|table| table.state.clone());
            let Some(state) = state else { continue };
            reports.push(self.table_residency(id, state, budget).await);
        }
        reports
    }

    async fn table_residency(
        self: &Arc<Self>,
        id: &TableId,
        state: Arc<TableState>,
        budget: Budget,
    ) -> TableResidency {
        let (keeper, surveyed) = (Arc::clone(self), Arc::clone(&state));
        let (mut total, strata) = blocking(move || keeper.survey(&surveyed, budget)).await;
        let (mut files, mut measured_files, mut partitions) = (0, 0, Vec::new());
        for (stratum, mut figures) in strata {
            files += stratum.files;
            measured_files += self.measure_stratum(&stratum, &mut figures.places).await;
            total.places.iter_mut().zip(&figures.places).for_each(|(sum, it)| sum.add(it, 1.0));
            partitions.extend(stratum.partition.map(|name| (name, figures)));
        }
        let columns = total.first_columns(budget.partitions);
        let row = |name: &str, figures: &Figures| {
            let column = |&id| figures.row(column_name(state.metadata(), id), Some(id));
            Residency { columns: columns.iter().map(column).collect(), ..figures.row(name, None) }
        };
        TableResidency {
            total: row(&id.to_string(), &total),
            partitions: partitions.iter().map(|(name, figures)| row(name, figures)).collect(),
            files,
            measured_files,
        }
    }

    /// The heat and traffic of a table, and of each stratum of its files; blocks.
    fn survey(&self, state: &TableState, budget: Budget) -> (Figures, Vec<(Stratum, Figures)>) {
        let (table, now) = (state.metadata().identity(), self.parts.clock.wall());
        let mut preferred: Vec<Box<str>> = Vec::new();
        {
            let heat_state = self.lock_state();
            let hottest = heat_state.ledger.hottest(table, budget.partitions, now);
            preferred.extend(hottest.into_iter().map(|(name, _)| name));
            for name in heat_state.traffic.most_fetched(table).take(budget.partitions) {
                if !preferred.iter().any(|it| **it == *name) {
                    preferred.push(name.into());
                }
            }
        }
        let files = state.current_files().map(|it| (&*it.partition.text, it.size, it.path));
        let strata = sample::choose(files, &preferred, budget);
        let heat_state = self.lock_state();
        let figures = |partition: Option<&str>| {
            let heat = match partition {
                Some(partition) => heat_state.ledger.partition(table, partition, now),
                None => heat_state.ledger.table(table, now),
            };
            let flows = heat_state.traffic.get(table, partition);
            Figures { heat: heat.unwrap_or_default(), flows, ..Figures::default() }
        };
        let strata = strata.into_iter().map(|stratum| {
            let own = stratum.partition.as_deref().map(|name| figures(Some(name)));
            (stratum, own.unwrap_or_default())
        });
        (figures(None), strata.collect())
    }

    /// Adds a stratum's estimated bytes to [`Figures::places`], and returns the number of files that were measured.
    async fn measure_stratum(&self, stratum: &Stratum, places: &mut [FieldHeat; 4]) -> u64 {
        let (index, reader) = (self.parts.latest.get(), &self.parts.reader);
        let mut tallies = [(); 4].map(|()| Tally::new(&index));
        let (mut files, mut bytes) = (0, 0.0);
        for (at, (location, length)) in stratum.sample.iter().enumerate() {
            let Some(name) = reader.places().object(location) else { continue };
            let Some(fact) = index.file(name.0.as_bytes(), name.1.as_bytes()) else { continue };
            let whole = ByteRange::new(0, *length);
            let Ok(held) = reader.resident_by_tier(location, whole).await else { continue };
            files += 1;
            bytes += *length as f64;
            // Each deletion vector of a Puffin file has an entry of its own.
            if stratum.sample[..at].iter().any(|(earlier, _)| earlier == location) {
                continue;
            }
            let ranges = [vec![whole], held.in_memory, held.on_this_node, held.on_owner];
            for (tally, ranges) in tallies.iter_mut().zip(ranges) {
                for range in ranges {
                    if let Counted::LacksFooter(fact) = tally.count_bytes(name, fact, range) {
                        tally.count_whole(fact, range);
                    }
                }
            }
        }
        let scale = if bytes > 0.0 { stratum.bytes / bytes } else { 1.0 };
        for (place, tally) in places.iter_mut().zip(&tallies) {
            tally.sums().for_each(|(_, _, sum)| place.add(sum, scale));
        }
        files
    }
}

impl Figures {
    /// The IDs of the hottest columns, then of those that are most resident, then of the largest.
    fn first_columns(&self, count_max: usize) -> Vec<i32> {
        let [size, _, local, remote] = &self.places;
        let mut ids: Vec<i32> =
            self.heat.fields().iter().chain(size.fields()).map(|it| it.0).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.sort_by_cached_key(|&id| {
            let resident = local.field(id).bytes + remote.field(id).bytes;
            let bytes = [self.heat.field(id).bytes, resident, size.field(id).bytes];
            std::cmp::Reverse(bytes.map(|it| it as u64))
        });
        ids.truncate(count_max);
        ids
    }

    /// Builds the row of one column, or of all columns if `column` is `None`.
    fn row(&self, name: &str, column: Option<i32>) -> Residency {
        let bytes =
            |sums: &FieldHeat| column.map_or(sums.total, |id| sums.field(id)).bytes.round() as u64;
        let [size_bytes, memory_bytes, local_bytes, peer_bytes] = self.places.each_ref().map(bytes);
        let served_bytes = bytes(self.flows.of(Flow::Served));
        Residency {
            name: name.to_owned(),
            size_bytes,
            // The tiers are queried one after another, and may change in between.
            memory_bytes: memory_bytes.min(local_bytes),
            disk_bytes: local_bytes.saturating_sub(memory_bytes),
            peer_bytes,
            heat_bytes: bytes(&self.heat),
            served_bytes,
            missed_bytes: bytes(self.flows.of(Flow::Missed)).min(served_bytes),
            origin_bytes: bytes(self.flows.of(Flow::Fetched)),
            columns: Vec::new(),
        }
    }
}
