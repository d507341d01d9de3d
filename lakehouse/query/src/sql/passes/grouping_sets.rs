//! Computes each set of `ROLLUP`, `CUBE` and `GROUPING SETS` from the groups of the next finer set. DataFusion would
//! hash every input row once for each set. The groups of each set are materialised, so they can spill.
//! One set must have all keys: otherwise the finest groups could far outnumber the rows of the result.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{
    Aggregate, AggregateUDF, Expr, ExprSchemable, GroupingSet, LogicalPlan, Union, cast, ident,
    lit, when,
};

use super::decorrelate::build;
use super::materialized::Materialized;
use crate::sql::builtins::conversions::type_of;

/// Each set adds operators to the plan.
const SETS_MAX: usize = 32;

/// A bit for each key that a set leaves out, with the last key in the lowest bit. This is the value of `GROUPING`.
type Omitted = u32;

/// Rewrites an optimised plan and its subqueries.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|plan| {
        if let LogicalPlan::Aggregate(aggregate) = &plan
            && let Some(cascade) = Cascade::new(aggregate)
        {
            return cascade.build().map(Transformed::yes);
        }
        Ok(Transformed::no(plan))
    })
}

/// The sets from finest to coarsest, unless the first lacks a key, there are too many, or a key or set is repeated.
fn sets(grouping: &GroupingSet, keys: &[&Expr]) -> Option<Vec<Omitted>> {
    let all = Omitted::checked_shl(1, keys.len().try_into().ok()?)? - 1;
    if (0..keys.len()).any(|index| keys[..index].contains(&keys[index])) {
        return None;
    }
    let mut sets: Vec<Omitted> = match grouping {
        GroupingSet::Rollup(items) | GroupingSet::Cube(items) if items.len() != keys.len() => {
            return None;
        }
        GroupingSet::Rollup(_) => (0..=keys.len()).map(|kept| all >> kept).collect(),
        GroupingSet::Cube(_) => (0..=all).take(SETS_MAX + 1).collect(),
        GroupingSet::GroupingSets(sets) => {
            let omitted = |set: &Vec<Expr>| {
                keys.iter().fold(0, |bits, key| bits << 1 | Omitted::from(!set.contains(key)))
            };
            sets.iter().map(omitted).collect()
        }
    };
    sets.sort_by_key(|set| (set.count_ones(), *set));
    let are_distinct = sets.windows(2).all(|pair| pair[0] != pair[1]);
    ((2..=SETS_MAX).contains(&sets.len()) && sets[0] == 0 && are_distinct).then_some(sets)
}

fn key_name(index: usize) -> String {
    format!("$key_{index}")
}

/// The aggregates of a query, in terms of totals that can be merged.
#[derive(Default)]
struct Totals {
    /// Each total from the input rows.
    of_rows: Vec<Expr>,
    /// Each total from the totals of finer groups.
    of_groups: Vec<Expr>,
}

impl Totals {
    /// Adds the totals that `aggregate` needs and returns its value, unless it cannot be merged.
    fn split(&mut self, aggregate: &Expr, schema: &DFSchema) -> Option<Expr> {
        let call = match aggregate {
            Expr::Alias(alias) => return self.split(&alias.expr, schema),
            Expr::AggregateFunction(call) => call,
            _ => return None,
        };
        if call.params.distinct || !call.params.order_by.is_empty() || aggregate.is_volatile() {
            return None;
        }
        let own = || Arc::clone(&call.func);
        match (call.func.name(), type_of(aggregate, schema)) {
            ("sum" | "min" | "max" | "bool_and" | "bool_or", _) => {
                Some(self.add(call, own(), own()))
            }
            ("count", _) => {
                // The empty set has a group even without input.
                let count = self.add(call, own(), sum_udaf());
                when(count.clone().is_not_null(), count).otherwise(lit(0_i64)).ok()
            }
            ("avg", DataType::Float64) => {
                let sum = self.add(call, sum_udaf(), sum_udaf());
                Some(sum / cast(self.add(call, count_udaf(), sum_udaf()), DataType::Float64))
            }
            _ => None,
        }
    }

    fn add(
        &mut self,
        call: &AggregateFunction,
        func: Arc<AggregateUDF>,
        merge: Arc<AggregateUDF>,
    ) -> Expr {
        let name = format!("$total_{}", self.of_rows.len());
        let call = AggregateFunction { func, params: call.params.clone() };
        self.of_rows.push(Expr::AggregateFunction(call).alias(&name));
        self.of_groups.push(merge.call(vec![ident(&name)]).alias(&name));
        ident(name)
    }
}

struct Cascade<'a> {
    original: &'a Aggregate,
    keys: Vec<&'a Expr>,
    sets: Vec<Omitted>,
    totals: Totals,
    /// Each of the original aggregates, computed from the totals.
    results: Vec<Expr>,
}

impl<'a> Cascade<'a> {
    fn new(original: &'a Aggregate) -> Option<Self> {
        let [Expr::GroupingSet(grouping)] = &original.group_expr[..] else { return None };
        let keys = grouping.distinct_expr();
        let sets = sets(grouping, &keys)?;
        let (mut totals, schema) = (Totals::default(), original.input.schema());
        let results = original.aggr_expr.iter().map(|it| totals.split(it, schema));
        let results: Vec<Expr> = results.collect::<Option<_>>()?;
        // DataFusion has no aggregation with neither keys nor aggregates.
        (!results.is_empty()).then_some(Self { original, keys, sets, totals, results })
    }

    fn has_key(&self, set: Omitted, index: usize) -> bool {
        set >> (self.keys.len() - 1 - index) & 1 == 0
    }

    fn build(&self) -> Result<LogicalPlan> {
        let mut levels: Vec<Materialized> = Vec::new();
        let mut outputs = Vec::new();
        for &set in &self.sets {
            let finer = self.sets[..levels.len()].iter().rposition(|finer| finer & !set == 0);
            let keys = (0..self.keys.len()).filter(|index| self.has_key(set, *index));
            let groups = match finer {
                Some(finer) => {
                    let keys = keys.map(|index| ident(key_name(index))).collect();
                    build::aggregate(levels[finer].scan(), keys, self.totals.of_groups.clone())?
                }
                None => {
                    let keys = keys.map(|it| self.keys[it].clone().unalias().alias(key_name(it)));
                    let rows = LogicalPlan::clone(&self.original.input);
                    build::aggregate(rows, keys.collect(), self.totals.of_rows.clone())?
                }
            };
            let level = Materialized::new(format!("grouping set {set}"), groups);
            outputs.push(Arc::new(self.output(set, level.scan())?));
            levels.push(level);
        }
        let union = Union { inputs: outputs, schema: Arc::clone(&self.original.schema) };
        Ok(levels.into_iter().rfold(LogicalPlan::Union(union), |plan, level| level.around(plan)))
    }

    /// The groups of one set, with the columns of the original aggregation.
    fn output(&self, set: Omitted, groups: LogicalPlan) -> Result<LogicalPlan> {
        let mut columns = Vec::new();
        for (index, (table, field)) in self.original.schema.iter().enumerate() {
            let data_type = field.data_type();
            let value = match index.checked_sub(self.keys.len()) {
                None if self.has_key(set, index) => ident(key_name(index)),
                None => lit(ScalarValue::try_new_null(data_type)?),
                Some(0) => lit(ScalarValue::from(set).cast_to(data_type)?),
                Some(number) => {
                    self.results[number - 1].clone().cast_to(data_type, groups.schema())?
                }
            };
            columns.push(value.alias_qualified(table.cloned(), field.name()));
        }
        build::project(groups, columns)
    }
}
