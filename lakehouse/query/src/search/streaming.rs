//! The exact search of a table that does not fit the cache. It holds one batch and the nearest rows so far.

use nilas_base::HashSet;
use nilas_search::vector::{Hit, Nearest, RowSet, Vectors};

use super::nearest::{Request, invalid_vector};
use super::vectors::{VectorColumn, append};
use crate::error::Result;
use crate::scan::plan_files_in;

/// The nearest rows, and the number of rows that were read.
pub(super) async fn search(
    column: VectorColumn<'_>,
    request: &Request<'_>,
) -> Result<(Vec<Hit>, u64)> {
    let VectorColumn { source, metric, .. } = column;
    let Some(snapshot) = source.scan.snapshot() else { return Ok((Vec::new(), 0)) };
    let pruning = request.filter.map_or(&[][..], |filter| &filter.pruning);
    let tasks = plan_files_in(source.table(), snapshot, source.scan.iceberg_schema(), pruning);
    let tasks = tasks.await?;
    let wanted: HashSet<&str> = tasks.iter().map(|task| task.data.entry.file_path()).collect();
    // A scan returns each column once, and the filter may use the vectors too.
    let mut columns = request.filter.map_or(Vec::new(), |filter| filter.columns.clone());
    let filtered: Vec<usize> = (0..columns.len()).collect();
    let place = columns.iter().position(|&other| other == column.column).unwrap_or_else(|| {
        columns.push(column.column);
        filtered.len()
    });
    let (mut hits, mut scanned_rows) = (Vec::<Hit>::new(), 0);
    for (file, task) in source.files().iter().enumerate() {
        if !wanted.contains(task.data.entry.file_path()) {
            continue;
        }
        let mut rows = source.read(file, &columns)?;
        while let Some((batch, positions)) = rows.next().await? {
            let mut matching = None;
            if let Some(filter) = request.filter {
                let set = matching.insert(RowSet::none(batch.num_rows()));
                filter.mark(&batch.project(&filtered)?, set, |index| index as u32)?;
            }
            let mut vectors = Vectors::with_capacity(column.dimension, batch.num_rows());
            append(&mut vectors, batch.column(place))?;
            let mut nearest =
                Nearest::new(metric, request.vector, request.k).map_err(invalid_vector)?;
            nearest.scan(file, &vectors, matching.as_ref());
            let position = |hit: Hit| Hit { row: positions.value(hit.row as usize) as u32, ..hit };
            hits.extend(nearest.finish().into_iter().map(position));
            // The sort is stable, so equal distances stay in the order of files and positions.
            hits.sort_by(|left, right| left.distance.total_cmp(&right.distance));
            hits.truncate(request.k);
            scanned_rows += batch.num_rows() as u64;
            source.pause().await?;
        }
    }
    Ok((hits, scanned_rows))
}
