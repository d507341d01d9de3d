//! One query of the table, with the `iceberg` crate's scan. The table is loaded each time, so that only the node
//! remembers anything.
//!
//! The query looks up a few orders, as a dashboard would. The table's statistics lead it to two row groups, through a chain
//! of requests that each wait for the one before. A scan of all rows would mostly time this unoptimised reader.

use std::ops::Range;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;
use futures::TryStreamExt;
use iceberg::expr::{Predicate, Reference};
use iceberg::spec::Datum;
use iceberg::{Catalog, Result};
use indicatif::ProgressBar;

use crate::sample;

/// The keys that the query asks for. They lie on both sides of a border between two data files.
pub(crate) const ORDERS: Range<i64> = 59_900..60_100;
/// Data files read at a time, as a small query engine would.
const FILES_IN_FLIGHT_MAX: usize = 4;

/// What a reading found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Rows that passed the filter.
    pub(crate) rows: u64,
    /// Σ price × discount, in ten-thousandths.
    pub(crate) revenue: i128,
}

/// Reads the table through `catalog`'s storage; `progress` moves with the rows.
pub(crate) async fn read(catalog: &dyn Catalog, progress: &ProgressBar) -> Result<Answer> {
    let table = catalog.load_table(&sample::table_name()).await?;
    let scan = table
        .scan()
        .select(["l_extendedprice", "l_discount"])
        .with_filter(filter())
        .with_data_file_concurrency_limit(FILES_IN_FLIGHT_MAX)
        .build()?;
    let mut batches = scan.to_arrow().await?;
    let mut answer = Answer::default();
    while let Some(batch) = batches.try_next().await? {
        add(&mut answer, &batch);
        progress.set_position(answer.rows);
    }
    Ok(answer)
}

fn filter() -> Predicate {
    let key = || Reference::new("l_orderkey");
    let from_start = key().greater_than_or_equal_to(Datum::long(ORDERS.start));
    from_start.and(key().less_than(Datum::long(ORDERS.end)))
}

fn add(answer: &mut Answer, batch: &RecordBatch) {
    let prices = batch.column(0).as_primitive::<Decimal128Type>();
    let discounts = batch.column(1).as_primitive::<Decimal128Type>();
    answer.rows += batch.num_rows() as u64;
    let products =
        prices.values().iter().zip(discounts.values()).map(|(price, share)| price * share);
    answer.revenue += products.sum::<i128>();
}
