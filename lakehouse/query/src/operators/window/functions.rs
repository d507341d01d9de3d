//! Recognises the window functions that can be computed for many partitions at once, and computes them.
//! DataFusion has checked their arguments, and may have reversed a call so that it can share a sort.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, Float64Array, UInt64Array};
use datafusion::arrow::compute::{concat, interleave};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::Literal;
use datafusion::physical_expr::window::{StandardWindowExpr, StandardWindowFunctionExpr};
use datafusion::physical_plan::WindowExpr;
use datafusion::physical_plan::windows::WindowUDFExpr;

use super::aggregates::Aggregate;
use super::frames::{Partitions, Peers};

pub(crate) enum Function<'a> {
    RowNumber,
    Rank(fn(Peers) -> u64),
    Fraction(fn(Peers) -> f64),
    Tiles(usize),
    /// The value so many rows later.
    Shift {
        rows: isize,
        default: ScalarValue,
    },
    /// One of the values in the frame.
    Pick(&'a WindowUDFExpr),
    Aggregate(Aggregate<'a>),
    /// DataFusion computes it, one partition at a time.
    Other,
}

impl<'a> Function<'a> {
    pub(crate) fn of(call: &'a dyn WindowExpr) -> Self {
        let known = Self::standard(call).or_else(|| Aggregate::of(call).map(Self::Aggregate));
        known.unwrap_or(Self::Other)
    }

    fn standard(call: &'a dyn WindowExpr) -> Option<Self> {
        let function = call.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
        let function = function.as_any().downcast_ref::<WindowUDFExpr>()?;
        let result = call.field().ok()?;
        Some(match (function.fun().name(), result.data_type()) {
            ("row_number", DataType::UInt64) => Self::RowNumber,
            ("rank", DataType::UInt64) => {
                Self::Rank(|it| (it.rows.start - it.partition.start + 1) as u64)
            }
            ("dense_rank", DataType::UInt64) => Self::Rank(|it| it.index as u64 + 1),
            ("percent_rank", DataType::Float64) => Self::Fraction(|it| {
                (it.rows.start - it.partition.start) as f64 / (it.partition.len() - 1).max(1) as f64
            }),
            ("cume_dist", DataType::Float64) => Self::Fraction(|it| {
                (it.rows.end - it.partition.start) as f64 / it.partition.len() as f64
            }),
            ("ntile", DataType::UInt64) => {
                Self::Tiles(integer(function, 0).filter(|&tiles| tiles > 0)?.unsigned_abs())
            }
            // Searching each frame for a value could take quadratic time.
            _ if function.ignore_nulls() => return None,
            ("first_value" | "last_value" | "nth_value", _) => Self::Pick(function),
            (name @ ("lag" | "lead"), result) => {
                let rows = if function.args().len() > 1 { integer(function, 1)? } else { 1 };
                let looks_back = (name == "lag") != function.is_reversed();
                let default = match function.args().len() > 2 {
                    true => constant(function, 2)?.cast_to(result).ok()?,
                    false => ScalarValue::try_from(result).ok()?,
                };
                Self::Shift { rows: if looks_back { rows.checked_neg()? } else { rows }, default }
            }
            _ => return None,
        })
    }

    pub(crate) fn evaluate(
        self,
        call: &dyn WindowExpr,
        partitions: &Partitions,
    ) -> Result<ArrayRef> {
        let batch = &partitions.batch;
        let numbers = |values: Vec<u64>| -> ArrayRef { Arc::new(UInt64Array::from(values)) };
        Ok(match self {
            Self::RowNumber => {
                numbers(partitions.map_rows(|row, all| (row - all.start + 1) as u64))
            }
            Self::Rank(rank) => numbers(partitions.map_peers(call, rank)?),
            Self::Fraction(share) => {
                Arc::new(Float64Array::from(partitions.map_peers(call, share)?))
            }
            Self::Tiles(tiles) => {
                numbers(partitions.map_rows(|row, all| tile(row - all.start, all.len(), tiles)))
            }
            Self::Shift { rows, default } => {
                let (values, default) = (call.evaluate_args(batch)?.remove(0), default.to_array()?);
                let sources = partitions.map_rows(|row, all| {
                    let source = row.wrapping_add_signed(rows);
                    if all.contains(&source) { (0, source) } else { (1, 0) }
                });
                interleave(&[values.as_ref(), default.as_ref()], &sources)?
            }
            Self::Pick(function) => {
                let (values, frames) = (call.evaluate_args(batch)?, partitions.frames(call)?);
                function.create_evaluator()?.evaluate_ranges(&values, &frames)?
            }
            Self::Aggregate(aggregate) => aggregate.evaluate(call, partitions)?,
            Self::Other => {
                let rows = partitions.ranges.iter().map(|it| batch.slice(it.start, it.len()));
                let results = rows.map(|rows| call.evaluate(&rows)).collect::<Result<Vec<_>>>()?;
                concat(&results.iter().map(|it| it.as_ref()).collect::<Vec<&dyn Array>>())?
            }
        })
    }
}

fn constant(function: &WindowUDFExpr, index: usize) -> Option<&ScalarValue> {
    Some(function.args().get(index)?.downcast_ref::<Literal>()?.value())
}

fn integer(function: &WindowUDFExpr, index: usize) -> Option<isize> {
    match constant(function, index)?.cast_to(&DataType::Int64) {
        Ok(ScalarValue::Int64(Some(value))) => value.try_into().ok(),
        _ => None,
    }
}

/// The first tiles each take one of the rows that are left over.
fn tile(row: usize, rows: usize, tiles: usize) -> u64 {
    let (size, left_over) = (rows / tiles, rows % tiles);
    let index =
        if row < left_over * (size + 1) { row / (size + 1) } else { (row - left_over) / size };
    index as u64 + 1
}
