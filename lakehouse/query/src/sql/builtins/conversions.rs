//! Where a float meets a decimal, DataFusion converts the float to 15 decimal places: `1e-20 > 0.0` is false, and
//! NaN fails. This pass, which runs before type coercion, converts the decimal instead, as other engines do.
//! It also makes a cast to an integer round, where DataFusion would cut off the fraction, and reads text as a UUID
//! where it is cast to one or compared with one. The common types of dates and times come from `temporal`.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::type_coercion::binary::comparison_coercion;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, TryCast, Union,
    cast, lit,
};
use iceberg::spec::{NestedField, PrimitiveType};

use super::functions::{Function, TableColumn};
use super::kernel::Kernel;
use super::temporal::{self, cast_in_place};
use super::{day_counts, json};
use crate::text::uuids::{self, UUID};
use crate::write::parse_uuids;

pub(crate) const UUID_TEXT: Kernel = Kernel {
    name: "uuid_text",
    returns: |_| DataType::Utf8,
    compute: |args| Ok(uuids::texts(&args[0])),
};
const UUID_OR_NULL: Kernel =
    Kernel { name: "uuid_or_null", returns: |_| UUID, compute: |args| Ok(parse_uuids(&args[0])?) };
/// Functions whose arguments get one common type.
const UNIFYING: [&str; 7] =
    ["coalesce", "nvl", "nvl2", "nullif", "greatest", "least", "make_array"];

/// Rewrites one expression, but not its operands.
pub(crate) fn rewrite(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    unify_operands(expr, schema)?
        .transform_data(|expr| correct_cast(expr, schema))?
        .transform_data(|expr| temporal::rewrite(expr, schema))?
        .transform_data(|expr| Ok(hide_try_cast(expr)))
}

/// DataFusion drops a cast to a decimal or timestamp from a comparison with a constant, although a value that does not
/// fit would have become null. It does not look into a function call.
fn hide_try_cast(expr: Expr) -> Transformed<Expr> {
    const UNCHANGED: Kernel =
        Kernel { name: "unchanged", returns: DataType::clone, compute: |args| Ok(args[0].clone()) };
    let can_overflow =
        |target: &DataType| target.is_decimal() || matches!(target, DataType::Timestamp(..));
    match &expr {
        Expr::TryCast(cast) if can_overflow(cast.field.data_type()) => {
            Transformed::yes(UNCHANGED.call([expr]))
        }
        _ => Transformed::no(expr),
    }
}

/// The widest float among `types`, if there is a decimal among them too.
fn common_float(types: &[DataType]) -> Option<DataType> {
    let float =
        [DataType::Float64, DataType::Float32].into_iter().find(|float| types.contains(float));
    float.filter(|_| types.iter().any(DataType::is_decimal))
}

/// The type that `types` are converted to, where DataFusion would choose badly.
fn common_type(types: &[DataType]) -> Option<DataType> {
    common_float(types).or_else(|| temporal::common_type(types))
}

pub(crate) fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// An expression without a type is left for DataFusion to report.
pub(crate) fn type_of(expr: &Expr, schema: &DFSchema) -> DataType {
    expr.get_type(schema).unwrap_or(DataType::Null)
}

/// Casts those of `peers` that DataFusion would convert badly, and returns whether there were any.
pub(crate) fn unify<'a>(peers: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let peers: Vec<&mut Expr> = peers.into_iter().collect();
    let types: Vec<DataType> = peers.iter().map(|peer| type_of(peer, schema)).collect();
    let is_untyped = |data_type: &DataType| data_type.is_string() || data_type.is_null();
    if types.contains(&UUID) && types.iter().any(is_untyped) {
        let texts = peers.into_iter().zip(types).filter(|(_, data_type)| is_untyped(data_type));
        texts.for_each(|(text, _)| parse_uuid(text));
        return true;
    }
    let Some(common) = common_type(&types) else { return false };
    for (peer, data_type) in peers.into_iter().zip(types) {
        let is_converted = match data_type {
            _ if common.is_floating() => data_type.is_decimal(),
            DataType::Date32 | DataType::Duration(_) => data_type != common,
            _ => data_type.is_string(),
        };
        if is_converted {
            cast_in_place(peer, common.clone());
        }
    }
    true
}

/// [`unify`] for values that share a result. Among numbers, `'0'` is a number, where DataFusion would make all of them text.
fn unify_results<'a>(peers: impl Iterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut peers: Vec<&mut Expr> = peers.collect();
    let is_number = |peer: &&mut Expr| type_of(peer, schema).is_numeric();
    let is_open = |peer: &&mut Expr| number_in(peer).is_some() || type_of(peer, schema).is_null();
    let is_mixed = peers.iter().any(|peer| number_in(peer).is_some())
        && peers.iter().any(is_number)
        && peers.iter().all(|peer| is_open(peer) || is_number(peer));
    for peer in peers.iter_mut().filter(|_| is_mixed) {
        **peer = number_in(peer).unwrap_or_else(|| std::mem::take(peer));
    }
    unify(peers, schema) | is_mixed
}

/// The integer or decimal in a literal text.
fn number_in(literal: &Expr) -> Option<Expr> {
    let text = literal.as_literal()?.try_as_str()??.trim();
    let Some((whole, fraction)) = text.split_once('.') else {
        return text.parse::<i64>().ok().map(lit);
    };
    let digits =
        u8::try_from(text.len()).ok().filter(|digits| *digits <= DECIMAL128_MAX_PRECISION)?;
    let unscaled =
        format!("{whole}{fraction}").parse().ok().filter(|_| !fraction.starts_with(['+', '-']))?;
    Some(lit(ScalarValue::Decimal128(Some(unscaled), digits, fraction.len() as i8)))
}

/// Gives a value and the elements of the list that is searched for it one type, where DataFusion finds none.
pub(crate) fn unify_with_elements(list: &mut Expr, value: &mut Expr, schema: &DFSchema) {
    let DataType::List(element) = type_of(list, schema) else { return };
    let types = [element.data_type().clone(), type_of(value, schema)];
    let is_left_open = types.iter().any(|it| it.is_decimal() || matches!(it, DataType::Struct(_)));
    let common = common_type(&types)
        .or_else(|| comparison_coercion(&types[0], &types[1]).filter(|_| is_left_open));
    if let Some(common) = common.filter(|_| types[0] != types[1]) {
        cast_in_place(list, DataType::new_list(common.clone(), true));
        cast_in_place(value, common);
    }
}

/// Turns the UUIDs among the parts of a concatenation into text, if another part is text.
pub(crate) fn spell_uuids<'a>(parts: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) {
    let parts: Vec<&mut Expr> = parts.into_iter().collect();
    if parts.iter().any(|part| type_of(part, schema).is_string()) {
        for part in parts.into_iter().filter(|part| type_of(part, schema) == UUID) {
            UUID_TEXT.wrap(part);
        }
    }
}

fn parse_uuid(text: &mut Expr) {
    let uuid =
        TableColumn(NestedField::optional(0, "UUID", PrimitiveType::Uuid.into()).into(), UUID);
    *text = Function::Assign(uuid).call(vec![std::mem::take(text)]);
}

/// Applies [`unify`] to the operands of `expr` that are compared or share a result.
pub(crate) fn unify_operands(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_changed = match &mut expr {
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => {
            unify([&mut *binary.left, &mut *binary.right], schema)
        }
        Expr::Between(between) => {
            unify([&mut *between.expr, &mut *between.low, &mut *between.high], schema)
        }
        Expr::InList(list) => unify([&mut *list.expr].into_iter().chain(&mut list.list), schema),
        Expr::Case(case) => {
            let (whens, thens): (Vec<_>, Vec<_>) = case
                .when_then_expr
                .iter_mut()
                .map(|(when, then)| (&mut **when, &mut **then))
                .unzip();
            let results =
                unify_results(thens.into_iter().chain(case.else_expr.as_deref_mut()), schema);
            let operand = case.expr.as_deref_mut();
            operand.is_some_and(|operand| unify(whens.into_iter().chain([operand]), schema))
                | results
        }
        Expr::ScalarFunction(call) if UNIFYING.contains(&call.func.name()) => {
            // The first argument of `nvl2` is only tested.
            unify_results(
                call.args.iter_mut().skip(usize::from(call.func.name() == "nvl2")),
                schema,
            )
        }
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
            unify_with_subquery(expr, subquery, schema)?
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, is_changed))
}

fn unify_with_subquery(
    expr: &mut Expr,
    subquery: &mut Subquery,
    schema: &DFSchema,
) -> Result<bool> {
    let [column] = &subquery.subquery.schema().fields()[..] else { return Ok(false) };
    let types = [type_of(expr, schema), column.data_type().clone()];
    if types[0].is_string() && types[1] == UUID {
        parse_uuid(expr);
        return Ok(true);
    }
    if types[0] == UUID && types[1].is_string() {
        let mut text = Expr::Column(subquery.subquery.schema().qualified_field(0).into());
        parse_uuid(&mut text);
        let rows = LogicalPlanBuilder::new_from_arc(Arc::clone(&subquery.subquery));
        subquery.subquery = Arc::new(rows.project([text.alias("$uuid")])?.build()?);
        return Ok(true);
    }
    let Some(common) = common_type(&types) else { return Ok(false) };
    if types[0] != common {
        cast_in_place(expr, common.clone());
    }
    if types[1] != common {
        subquery.subquery = cast_columns(&subquery.subquery, &[Some(common)])?;
    }
    Ok(true)
}

/// `plan` with the columns that have an entry in `types` cast to it, under their names.
pub(crate) fn cast_columns(
    plan: &Arc<LogicalPlan>,
    types: &[Option<DataType>],
) -> Result<Arc<LogicalPlan>> {
    let columns = plan.schema().columns().into_iter().zip(types).map(|(column, data_type)| {
        let Some(data_type) = data_type else { return Expr::Column(column) };
        let (relation, name) = (column.relation.clone(), column.name.clone());
        cast(Expr::Column(column), data_type.clone()).alias_qualified(relation, name)
    });
    Ok(Arc::new(LogicalPlanBuilder::new_from_arc(Arc::clone(plan)).project(columns)?.build()?))
}

/// Unifies the columns of a union or of `VALUES`, and the keys of `USING`, `INTERSECT` and `EXCEPT`.
pub(crate) fn unify_inputs(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Join(mut join) if !join.on.is_empty() => {
            let schema = merge_schema(&[&join.left, &join.right]);
            let changes = join.on.iter_mut().map(|(left, right)| unify([left, right], &schema));
            let is_changed = changes.filter(|is_changed| *is_changed).count() > 0;
            Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
        }
        LogicalPlan::Union(union) => {
            let type_of_column = |column: usize| {
                let fields = union.inputs.iter().map(|input| input.schema().fields());
                let fields = fields.filter_map(|fields| fields.get(column));
                let mut types: Vec<_> = fields.map(|field| field.data_type().clone()).collect();
                let temporal = temporal::common_type(&types);
                types.push(union.schema.field(column).data_type().clone());
                common_float(&types).or(temporal)
            };
            let types: Vec<_> = (0..union.schema.fields().len()).map(type_of_column).collect();
            if types.iter().all(Option::is_none) {
                return Ok(Transformed::no(LogicalPlan::Union(union)));
            }
            let inputs = union.inputs.iter().map(|input| cast_columns(input, &types));
            let union = Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?;
            Ok(Transformed::yes(LogicalPlan::Union(union)))
        }
        LogicalPlan::Values(values) => temporal::unify_values(values),
        other => Ok(Transformed::no(other)),
    }
}

fn correct_cast(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_try = matches!(expr, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) =
        &mut expr
    else {
        return Ok(Transformed::no(expr));
    };
    let (source, target) = (type_of(value, schema), field.data_type());
    match target {
        DataType::Timestamp(..) if source.is_numeric() => {
            return plan_err!("a number cannot be cast to TIMESTAMP; use to_timestamp(seconds)");
        }
        DataType::Date32 if source.is_integer() && is_try => day_counts::OR_NULL.wrap(value),
        DataType::Date32 if source.is_integer() => day_counts::CHECKED.wrap(value),
        // DataFusion would make a list with the value as its one element.
        DataType::List(element) | DataType::FixedSizeList(element, _)
            if !source.is_nested() && !source.is_null() =>
        {
            if !source.is_string() || element.data_type().is_nested() {
                return plan_err!(
                    "only a list, or a JSON array of plain values, can be cast to a list; \
                     write [x] for a list of one value, or cast to VARCHAR[] first"
                );
            }
            **value = json::array_elements(std::mem::take(&mut **value), is_try);
        }
        _ if target.is_integer() && (source.is_floating() || source.is_decimal()) => {
            **value = round(vec![std::mem::take(&mut **value)]);
        }
        _ if *target == UUID && source.is_string() && !is_try => parse_uuid(value),
        _ if *target == UUID && source.is_string() => UUID_OR_NULL.wrap(value),
        _ if source == UUID && target.is_string() => UUID_TEXT.wrap(value),
        _ => return Ok(Transformed::no(expr)),
    }
    Ok(Transformed::yes(expr))
}
