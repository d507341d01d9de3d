//! What a partition's heat says about one of its files: which bytes are worth prefetching.
//!
//! Demand is measured in *passes*: a column's heat divided by its size, or the number of times that it was read in
//! full.

use nilas_base::ByteRange;

use super::{DELETES, FieldHeat, WHOLE_FILE};
use crate::footer::{Footer, Part};

/// The read demand for a partition.
#[derive(Clone, Debug, PartialEq)]
pub struct Demand {
    pub heat: FieldHeat,
    /// Size of the partition's data files.
    pub partition_bytes: u64,
    /// The number of the table's columns.
    pub columns: usize,
}

impl Demand {
    /// Passes over all of the partition's data.
    pub fn passes(&self) -> f64 {
        (self.heat.total.bytes - self.heat.field(DELETES).bytes)
            / self.partition_bytes.max(1) as f64
    }

    /// Estimates without a footer how often the partition was queried: the passes over its hottest column, if all
    /// columns have the same size.
    pub fn queries(&self) -> f64 {
        let columns = self.heat.fields().iter().filter(|(id, _)| *id >= 0);
        let hottest = columns.map(|(_, heat)| heat.bytes).fold(0.0, f64::max);
        self.passes().max(hottest * self.columns as f64 / self.partition_bytes.max(1) as f64)
    }

    /// The ranges of the columns that have at least `passes_min` passes, in file order, each with
    /// its passes. A column is assumed to have the same share of the partition as of this file.
    pub fn hot_chunks(&self, footer: &Footer, passes_min: f64) -> Vec<(ByteRange, f64)> {
        let mut column_bytes = vec![0; footer.columns.len()];
        for span in footer.spans.iter().filter(|span| span.part == Part::Data) {
            column_bytes[span.column as usize] += span.range.len();
        }
        let all_bytes: u64 = column_bytes.iter().sum();
        let passes = |column: usize| {
            let share = column_bytes[column].max(1) as f64 / all_bytes.max(1) as f64;
            let heat = match footer.columns[column].field_id {
                Some(id) => self.heat.field(id).bytes / share + self.heat.field(WHOLE_FILE).bytes,
                None => return self.passes(),
            };
            heat / self.partition_bytes.max(1) as f64
        };
        let chunks = footer.spans.iter().map(|span| (span.range, passes(span.column as usize)));
        chunks.filter(|(_, passes)| *passes >= passes_min).collect()
    }
}
