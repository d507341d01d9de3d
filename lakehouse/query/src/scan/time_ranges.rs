//! Turns a range of a time that is computed from a column, such as `CAST(seen AS DATE)`, into a range of that column.
//! The computation is a chain of steps that round or shift a time, which are undone from the last to the first.
//! All times are nanoseconds since 1970. Where a step depends on the calendar or a time zone, the range is widened.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use iceberg::spec::{NestedField, Schema};

use super::predicate::{Test, Value, field};
use super::schema::arrow_type;

const SECOND: i128 = 1_000_000_000;
const HOUR: i128 = 3600 * SECOND;
const DAY: i128 = 24 * HOUR;
/// No time zone is a whole day away from UTC.
const ANY_ZONE: Step = Step::Shift { least: -DAY, most: DAY };

#[derive(Clone, Copy)]
enum Step {
    /// Rounds down to a multiple of this. Before 1970, it may round up instead.
    Round(i128),
    /// Adds an amount between these.
    Shift { least: i128, most: i128 },
}

/// A date or timestamp that is computed from one field.
pub(super) struct DerivedTime<'a> {
    pub field: &'a NestedField,
    field_unit: i128,
    /// The unit of the result's type, or a multiple of it.
    unit: i128,
    steps: Vec<Step>,
}

impl<'a> DerivedTime<'a> {
    pub(crate) fn of(expr: &Expr, schema: &'a Schema) -> Option<Self> {
        if let Some(field) = field(expr, schema) {
            let unit = unit_of(&arrow_type(&field.field_type).ok()?)?;
            return Some(Self { field, field_unit: unit, unit, steps: Vec::new() });
        }
        match expr {
            Expr::Cast(cast) => Self::of(&cast.expr, schema)?.cast(cast.field.data_type()),
            Expr::TryCast(cast) => Self::of(&cast.expr, schema)?.cast(cast.field.data_type()),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let (time, sign, interval) = match (&**left, op, &**right) {
                    (time, Operator::Plus, Expr::Literal(interval, _))
                    | (Expr::Literal(interval, _), Operator::Plus, time) => (time, 1, interval),
                    (time, Operator::Minus, Expr::Literal(interval, _)) => (time, -1, interval),
                    _ => return None,
                };
                Self::of(time, schema)?.shifted(sign, interval)
            }
            Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
                ("to_date", [time]) => Self::of(time, schema)?.cast(&DataType::Date32),
                ("at_time_zone", [time, _]) => Some(Self::of(time, schema)?.then(ANY_ZONE)),
                ("date_trunc", [Expr::Literal(period, _), time]) => {
                    let least = 1 - longest(period.try_as_str()??)?;
                    Some(Self::of(time, schema)?.then(Step::Shift { least, most: 0 }))
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn then(mut self, step: Step) -> Self {
        self.steps.push(step);
        self
    }

    fn cast(mut self, target: &DataType) -> Option<Self> {
        self.unit = unit_of(target)?;
        self.steps.push(Step::Round(self.unit));
        Some(match target {
            DataType::Timestamp(_, Some(zone)) if !matches!(&**zone, "UTC" | "+00:00") => {
                self.then(ANY_ZONE)
            }
            _ => self,
        })
    }

    fn shifted(self, sign: i128, interval: &ScalarValue) -> Option<Self> {
        let ScalarValue::IntervalMonthDayNano(Some(interval)) = interval else { return None };
        let fixed = i128::from(interval.days) * DAY + i128::from(interval.nanoseconds);
        // The sum would be rounded.
        if fixed % self.unit != 0 {
            return None;
        }
        let [short, long] =
            [28_i128, 31].map(|days| sign * (i128::from(interval.months) * days * DAY + fixed));
        Some(self.then(Step::Shift { least: short.min(long), most: short.max(long) }))
    }

    /// The range of the field, in its own unit, outside of which the result cannot be between `from` and `to`.
    pub(crate) fn source_range(&self, from: Option<Value<'_>>, to: Option<Value<'_>>) -> Test {
        let integer = |end: Option<Value<'_>>| match end {
            Some(Value::Integer(time)) => Some(time),
            _ => None,
        };
        let from = integer(from).map(|time| Value::Integer(self.earliest(time)));
        Test::Range(from, integer(to).map(|time| Value::Integer(self.latest(time))))
    }

    fn earliest(&self, result: i128) -> i128 {
        let round_up = |time: i128, unit: i128| time + (-time).rem_euclid(unit);
        let time = self.steps.iter().rev().fold(result, |time, step| match *step {
            Step::Round(unit) if time <= 0 => round_up(time, unit) - (unit - 1),
            Step::Round(unit) => round_up(time, unit),
            Step::Shift { most, .. } => time - most,
        });
        round_up(time, self.field_unit) / self.field_unit
    }

    fn latest(&self, result: i128) -> i128 {
        let time = self.steps.iter().rev().fold(result, |time, step| match *step {
            Step::Round(unit) => time - time.rem_euclid(unit) + (unit - 1),
            Step::Shift { least, .. } => time - least,
        });
        time.div_euclid(self.field_unit)
    }
}

/// The time of a date or timestamp.
pub(super) fn nanoseconds(scalar: &ScalarValue) -> Option<i128> {
    let count = match scalar {
        ScalarValue::Date32(days) => i64::from((*days)?),
        ScalarValue::TimestampSecond(count, _)
        | ScalarValue::TimestampMillisecond(count, _)
        | ScalarValue::TimestampMicrosecond(count, _)
        | ScalarValue::TimestampNanosecond(count, _) => (*count)?,
        _ => return None,
    };
    Some(i128::from(count) * unit_of(&scalar.data_type())?)
}

fn unit_of(data_type: &DataType) -> Option<i128> {
    Some(match data_type {
        DataType::Date32 => DAY,
        DataType::Timestamp(TimeUnit::Second, _) => SECOND,
        DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000_000,
        DataType::Timestamp(TimeUnit::Microsecond, _) => 1000,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1,
        _ => return None,
    })
}

/// The greatest length of a period of `date_trunc`.
fn longest(period: &str) -> Option<i128> {
    Some(match period.to_ascii_lowercase().as_str() {
        "minute" => 60 * SECOND,
        "hour" => HOUR,
        "day" => DAY,
        "week" => 7 * DAY,
        "month" => 31 * DAY,
        "quarter" => 92 * DAY,
        "year" => 366 * DAY,
        _ => return None,
    })
}
