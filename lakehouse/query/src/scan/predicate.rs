//! The part of a query's filters that can rule out files: ranges and null tests on fields.
//! A predicate holds for every row that the filters accept, and usually for more.
//! NaN is greater than every number and -0 equals 0, as in the rows that a scan returns.

use std::borrow::Cow;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Like, Operator};
use iceberg::spec::{NestedField, PrimitiveLiteral, PrimitiveType, Schema, Type};

use super::schema::arrow_type;
use super::time_ranges::{DerivedTime, nanoseconds};

/// Longer `IN` lists cost more to test against each file than they save.
const LIST_VALUES_MAX: usize = 1024;
/// Deeper parts of a filter rule nothing out, which bounds the recursion.
const DEPTH_MAX: usize = 128;

/// A value of a field in the order of its type. Values of one field are of one variant.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(super) enum Value<'a> {
    /// Also a boolean, an unscaled decimal, a date or a time.
    Integer(i128),
    Float(f64),
    /// Also a string, in UTF-8.
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Value<'a> {
    /// `None` if the literal is useless as a bound: NaN, or a UUID, which writers order differently.
    pub(crate) fn of(literal: &'a PrimitiveLiteral) -> Option<Self> {
        Some(match literal {
            _ if literal.is_nan() => return None,
            PrimitiveLiteral::Boolean(value) => Self::Integer((*value).into()),
            PrimitiveLiteral::Int(value) => Self::Integer((*value).into()),
            PrimitiveLiteral::Long(value) => Self::Integer((*value).into()),
            PrimitiveLiteral::Int128(value) => Self::Integer(*value),
            PrimitiveLiteral::Float(value) => Self::Float(value.0.into()),
            PrimitiveLiteral::Double(value) => Self::Float(value.0),
            PrimitiveLiteral::String(text) => Self::Bytes(text.as_bytes().into()),
            PrimitiveLiteral::Binary(bytes) => Self::Bytes(bytes.into()),
            _ => return None,
        })
    }

    /// `None` unless `scalar` has the unit and scale of `data_type`.
    fn of_scalar(scalar: &ScalarValue, data_type: &DataType) -> Option<Value<'static>> {
        use {DataType as T, ScalarValue as S};
        let is_same_type = scalar.data_type() == *data_type;
        let value = match (scalar, data_type) {
            (S::Int32(value), T::Int32 | T::Int64) => Value::Integer((*value)?.into()),
            (S::Int64(value), T::Int32 | T::Int64) => Value::Integer((*value)?.into()),
            (S::Float32(value), T::Float32 | T::Float64) => Value::Float((*value)?.into()),
            (S::Float64(value), T::Float32 | T::Float64) => Value::Float((*value)?),
            (S::Decimal128(value, _, scale), T::Decimal128(_, own)) if scale == own => {
                Value::Integer((*value)?)
            }
            (S::Boolean(value), T::Boolean) => Value::Integer((*value)?.into()),
            (S::Date32(value), T::Date32) => Value::Integer((*value)?.into()),
            (S::Time64Microsecond(value), _) if is_same_type => Value::Integer((*value)?.into()),
            (
                S::TimestampMicrosecond(value, _) | S::TimestampNanosecond(value, _),
                T::Timestamp(..),
            ) if is_same_type => Value::Integer((*value)?.into()),
            (_, T::Utf8) => Value::Bytes(scalar.try_as_str()??.as_bytes().to_vec().into()),
            (
                S::Binary(bytes) | S::FixedSizeBinary(_, bytes),
                T::Binary | T::FixedSizeBinary(_),
            ) => Value::Bytes(bytes.clone()?.into()),
            _ => return None,
        };
        (!matches!(value, Value::Float(float) if float.is_nan())).then_some(value)
    }

    /// The neighbour of an integer. Other values stay, which only widens an exclusive range.
    fn step(self, by: i128) -> Self {
        match self {
            Self::Integer(value) => Self::Integer(value.saturating_add(by)),
            other => other,
        }
    }
}

/// What a field's value must be.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Test {
    Null,
    NotNull,
    /// Both ends are inclusive, and an absent end is open.
    Range(Option<Value<'static>>, Option<Value<'static>>),
}

/// A condition on the fields of a row, or on those of its partition.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Predicate {
    Always,
    And(Vec<Predicate>),
    Or(Vec<Predicate>),
    /// `id` is a field ID, or an index into the partition tuple.
    Field {
        id: i32,
        field_type: PrimitiveType,
        test: Test,
    },
}

/// What metadata says about the values of a field in some rows. Absent bounds are unknown.
pub(super) struct Summary<'a> {
    pub lower: Option<Value<'a>>,
    pub upper: Option<Value<'a>>,
    pub may_have_null: bool,
    pub may_have_value: bool,
    pub may_have_nan: bool,
}

impl Test {
    pub(crate) fn may_match(&self, summary: &Summary<'_>) -> bool {
        match self {
            Self::Null => summary.may_have_null,
            Self::NotNull => summary.may_have_value,
            Self::Range(..) if !summary.may_have_value => false,
            // Bounds leave out NaN.
            Self::Range(Some(Value::Float(_)), None) if summary.may_have_nan => true,
            Self::Range(from, to) => !is_less(&summary.upper, from) && !is_less(to, &summary.lower),
        }
    }
}

fn is_less<'a>(left: &Option<Value<'a>>, right: &Option<Value<'a>>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => {
            std::mem::discriminant(left) == std::mem::discriminant(right) && left < right
        }
        _ => false,
    }
}

impl Predicate {
    /// From filters on the columns of `schema`, all of which a row must pass.
    pub(crate) fn new(filters: &[Expr], schema: &Schema) -> Self {
        Self::And(filters.iter().map(|filter| convert(filter, schema, 0)).collect())
    }

    /// Whether a row may match, given whether each test may.
    pub(crate) fn may_match(&self, test: &impl Fn(i32, &PrimitiveType, &Test) -> bool) -> bool {
        match self {
            Self::Always => true,
            Self::And(parts) => parts.iter().all(|part| part.may_match(test)),
            Self::Or(parts) => parts.iter().any(|part| part.may_match(test)),
            Self::Field { id, field_type, test: own } => test(*id, field_type, own),
        }
    }

    /// Replaces each test.
    pub(crate) fn map(&self, replace: &impl Fn(i32, &PrimitiveType, &Test) -> Self) -> Self {
        match self {
            Self::Always => Self::Always,
            Self::And(parts) => Self::And(parts.iter().map(|part| part.map(replace)).collect()),
            Self::Or(parts) => Self::Or(parts.iter().map(|part| part.map(replace)).collect()),
            Self::Field { id, field_type, test } => replace(*id, field_type, test),
        }
    }
}

fn convert(filter: &Expr, schema: &Schema, depth: usize) -> Predicate {
    let both =
        |left, right| vec![convert(left, schema, depth + 1), convert(right, schema, depth + 1)];
    let compare = |left, operator, right| comparison(left, operator, right, schema);
    let is = |column, value: bool| {
        let value = Expr::Literal(value.into(), None);
        comparison(column, Operator::Eq, &value, schema)
    };
    let converted = match filter {
        _ if depth == DEPTH_MAX => None,
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And => Some(Predicate::And(both(left, right))),
            Operator::Or => Some(Predicate::Or(both(left, right))),
            _ => compare(left, *op, right).or_else(|| compare(right, op.swap()?, left)),
        },
        Expr::Between(between) if !between.negated => {
            let from = compare(&between.expr, Operator::GtEq, &between.low);
            let to = compare(&between.expr, Operator::LtEq, &between.high);
            Some(Predicate::And(from.into_iter().chain(to).collect()))
        }
        Expr::InList(list) if !list.negated && list.list.len() <= LIST_VALUES_MAX => {
            let parts = list.list.iter().map(|value| compare(&list.expr, Operator::Eq, value));
            parts.collect::<Option<_>>().map(Predicate::Or)
        }
        // Writers disagree on whether a null struct counts as a null of its members.
        Expr::IsNull(column) if matches!(**column, Expr::Column(_)) => {
            field(column, schema).and_then(|field| test(field, Test::Null))
        }
        Expr::IsNotNull(column) => {
            field(column, schema).and_then(|field| test(field, Test::NotNull))
        }
        Expr::Like(like) => prefix(like, schema),
        Expr::Column(_) => is(filter, true),
        Expr::Not(column) => is(column, false),
        _ => None,
    };
    converted.unwrap_or(Predicate::Always)
}

fn test(field: &NestedField, test: Test) -> Option<Predicate> {
    let field_type = field.field_type.as_primitive_type()?.clone();
    Some(Predicate::Field { id: field.id, field_type, test })
}

fn comparison(left: &Expr, operator: Operator, right: &Expr, schema: &Schema) -> Option<Predicate> {
    let Expr::Literal(scalar, _) = right else { return None };
    if let Some(field) = field(left, schema) {
        let value = Value::of_scalar(scalar, &arrow_type(&field.field_type).ok()?)?;
        return ranges(operator, value, |from, to| test(field, Test::Range(from, to)));
    }
    let time = DerivedTime::of(left, schema)?;
    let value = Value::Integer(nanoseconds(scalar)?);
    ranges(operator, value, |from, to| test(time.field, time.source_range(from, to)))
}

/// A comparison with `value`, in terms of inclusive ranges.
fn ranges(
    operator: Operator,
    value: Value<'static>,
    range: impl Fn(Option<Value<'static>>, Option<Value<'static>>) -> Option<Predicate>,
) -> Option<Predicate> {
    match operator {
        Operator::Eq => range(Some(value.clone()), Some(value)),
        Operator::Lt => range(None, Some(value.step(-1))),
        Operator::LtEq => range(None, Some(value)),
        Operator::Gt => range(Some(value.step(1)), None),
        Operator::GtEq => range(Some(value), None),
        Operator::NotEq => Some(Predicate::Or(vec![
            range(None, Some(value.clone().step(-1)))?,
            range(Some(value.step(1)), None)?,
        ])),
        _ => None,
    }
}

fn prefix(like: &Like, schema: &Schema) -> Option<Predicate> {
    let Expr::Literal(pattern, _) = &*like.pattern else { return None };
    let field = field(&like.expr, schema)?;
    let is_string = *field.field_type == Type::Primitive(PrimitiveType::String);
    if like.negated || like.case_insensitive || like.escape_char.is_some() || !is_string {
        return None;
    }
    let from = pattern.try_as_str()??.split(['%', '_', '\\']).next()?.as_bytes().to_vec();
    // No UTF-8 text contains this byte, so every continuation of the prefix sorts below it.
    let to = [&from[..], &[0xff]].concat();
    test(field, Test::Range(Some(Value::Bytes(from.into())), Some(Value::Bytes(to.into()))))
}

/// The column or struct member whose unchanged value `expr` is.
pub(super) fn field<'a>(expr: &Expr, schema: &'a Schema) -> Option<&'a NestedField> {
    match expr {
        Expr::Column(column) => schema.as_struct().field_by_name(&column.name).map(AsRef::as_ref),
        Expr::Cast(cast) => field(&cast.expr, schema).filter(|field| {
            matches!(
                (field.field_type.as_primitive_type(), cast.field.data_type()),
                (Some(PrimitiveType::Int), DataType::Int64)
                    | (Some(PrimitiveType::Float), DataType::Float64)
            )
        }),
        Expr::ScalarFunction(function) if function.name() == "get_field" => {
            let (parent, names) = function.args.split_first()?;
            names.iter().try_fold(field(parent, schema)?, |parent, name| {
                match (&*parent.field_type, name) {
                    (Type::Struct(members), Expr::Literal(name, _)) => {
                        members.field_by_name(name.try_as_str()??).map(AsRef::as_ref)
                    }
                    _ => None,
                }
            })
        }
        _ => None,
    }
}
