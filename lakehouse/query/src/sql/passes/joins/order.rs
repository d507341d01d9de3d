//! Reorders one tree of inner joins greedily: the two inputs with the smallest result are joined first.
//! The search takes cubic time in the number of inputs, and allows bushy trees.

use std::sync::Arc;

use datafusion::common::{Column, NullEquality};
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Join, JoinConstraint, JoinType, LogicalPlan, Projection};
use nilas_base::HashMap;

use super::estimate::{Estimate, Estimator, Key, matching_share};
use super::is_inner;

/// A bit for each input of the tree. Of a tree with more inputs, only parts are reordered.
type Inputs = u32;

/// Estimates are rough, so the written order stays unless another has at most this share of its rows.
const COST_SHARE_MAX: f64 = 0.7;

/// A replacement for `root`, if it is a tree of inner joins that has a clearly better order.
pub(super) fn improve(root: &LogicalPlan, estimator: &Estimator) -> Result<Option<LogicalPlan>> {
    let mut tree = Tree::default();
    if !is_inner(root) || tree.add(root).is_none() || tree.inputs.len() < 3 {
        return Ok(None);
    }
    let Some(sizes) = Sizes::new(&tree, estimator) else { return Ok(None) };
    let steps = sizes.greedy_order();
    let cost = sizes.cost(steps.iter().map(|(left, right)| left | right));
    if cost >= COST_SHARE_MAX * sizes.cost(tree.joins.iter().copied()) {
        return Ok(None);
    }
    tree.build(root, &steps).map(Some)
}

/// The inputs and conditions of a tree of joins.
#[derive(Default)]
struct Tree<'a> {
    inputs: Vec<&'a LogicalPlan>,
    /// The input that has each column.
    columns: HashMap<Column, Inputs>,
    keys: Vec<&'a (Expr, Expr)>,
    filters: Vec<&'a Expr>,
    /// The inputs below each of the written joins.
    joins: Vec<Inputs>,
}

impl<'a> Tree<'a> {
    /// `None` if the tree must stay as it is.
    fn add(&mut self, plan: &'a LogicalPlan) -> Option<Inputs> {
        match plan {
            LogicalPlan::Projection(projection) if is_inner(plan) => self.add(&projection.input),
            LogicalPlan::Join(join) if is_inner(plan) => {
                let is_volatile = plan.expressions().iter().any(Expr::is_volatile);
                if is_volatile || join.null_equality != NullEquality::NullEqualsNothing {
                    return None;
                }
                let inputs = self.add(&join.left)? | self.add(&join.right)?;
                self.keys.extend(&join.on);
                self.filters.extend(join.filter.iter().flat_map(split_conjunction));
                self.joins.push(inputs);
                Some(inputs)
            }
            _ => {
                let input = Inputs::checked_shl(1, self.inputs.len() as u32)?;
                self.inputs.push(plan);
                // Two inputs can have a column of the same name if a projection drops one before they meet.
                let mut columns = plan.schema().columns().into_iter();
                let is_new = |column: Column| {
                    let clashes = |other: &Column| {
                        let is_bare = other.relation.is_none() || column.relation.is_none();
                        other.name == column.name && (is_bare || other.relation == column.relation)
                    };
                    !self.columns.keys().any(clashes)
                        && self.columns.insert(column, input).is_none()
                };
                columns.all(is_new).then_some(input)
            }
        }
    }

    /// The inputs whose columns `expr` uses. A column that is not found counts as needing all.
    fn inputs_of(&self, expr: &Expr) -> Inputs {
        let all = Inputs::MAX >> (Inputs::BITS as usize - self.inputs.len());
        let inputs = expr.column_refs().into_iter().map(|it| self.columns.get(it).copied());
        inputs.fold(0, |inputs, input| inputs | input.unwrap_or(all))
    }

    /// Each step joins two results, applies the conditions that become possible, and drops unneeded columns.
    fn build(&self, root: &LogicalPlan, steps: &[(Inputs, Inputs)]) -> Result<LogicalPlan> {
        let inputs = self.inputs.iter().enumerate();
        let mut plans: HashMap<Inputs, Arc<LogicalPlan>> =
            inputs.map(|(index, plan)| (1 << index, Arc::new((*plan).clone()))).collect();
        let (mut keys, mut filters) = (self.keys.clone(), self.filters.clone());
        let output = root.schema().columns();
        let mut joined = 0;
        for &(left, right) in steps {
            joined = left | right;
            let within = |expr: &Expr, inputs: Inputs| self.inputs_of(expr) & !inputs == 0;
            let mut filter: Vec<Expr> =
                filters.extract_if(.., |it| within(it, joined)).cloned().collect();
            let mut on = Vec::new();
            for (one, other) in
                keys.extract_if(.., |(one, other)| within(one, joined) && within(other, joined))
            {
                if within(one, left) && within(other, right) {
                    on.push((one.clone(), other.clone()));
                } else if within(other, left) && within(one, right) {
                    on.push((other.clone(), one.clone()));
                } else {
                    filter.push(one.clone().eq(other.clone()));
                }
            }
            let join = Join::try_new(
                Arc::clone(&plans[&left]),
                Arc::clone(&plans[&right]),
                on,
                conjunction(filter),
                JoinType::Inner,
                JoinConstraint::On,
                NullEquality::NullEqualsNothing,
                false,
            )?;
            let later = keys.iter().flat_map(|(one, other)| [one, other]).chain(filters.clone());
            // These can name a column without its table.
            let later = later.flat_map(Expr::column_refs).chain(&output);
            let later: Vec<_> =
                later.flat_map(|it| join.schema.maybe_index_of_column(it)).collect();
            let columns = join.schema.columns().into_iter().enumerate();
            let columns = columns.filter(|(index, _)| later.contains(index));
            let columns = columns.map(|(_, column)| Expr::Column(column)).collect();
            let needed = Projection::try_new(columns, Arc::new(LogicalPlan::Join(join)))?;
            plans.insert(joined, Arc::new(LogicalPlan::Projection(needed)));
        }
        let output = output.into_iter().map(Expr::Column).collect();
        let (input, schema) = (Arc::clone(&plans[&joined]), Arc::clone(root.schema()));
        Ok(LogicalPlan::Projection(Projection::try_new_with_schema(output, input, schema)?))
    }
}

/// Estimates the result of joining any set of a tree's inputs.
struct Sizes {
    rows: Vec<f64>,
    /// Inputs that are linked by keys, and the share of their combinations that match.
    links: Vec<(Inputs, f64)>,
}

impl Sizes {
    fn new(tree: &Tree<'_>, estimator: &Estimator) -> Option<Self> {
        let estimates: Vec<Estimate> =
            tree.inputs.iter().map(|input| estimator.of(input)).collect::<Option<_>>()?;
        let key_of = |key: &Expr| {
            let index = tree.inputs_of(key).trailing_zeros() as usize;
            Some(estimates.get(index)?.key(key, tree.inputs[index].schema()))
        };
        let mut keys: HashMap<Inputs, Vec<(Key, Key)>> = HashMap::default();
        for (one, other) in &tree.keys {
            let inputs = tree.inputs_of(one) | tree.inputs_of(other);
            keys.entry(inputs).or_default().push((key_of(one)?, key_of(other)?));
        }
        let links =
            keys.into_iter().map(|(inputs, keys)| (inputs, matching_share(keys.into_iter())));
        Some(Self { rows: estimates.iter().map(|it| it.rows).collect(), links: links.collect() })
    }

    fn rows(&self, inputs: Inputs) -> f64 {
        let rows = self.rows.iter().enumerate().filter(|(index, _)| inputs >> index & 1 == 1);
        let shares = self.links.iter().filter(|(linked, _)| linked & !inputs == 0);
        let factors = rows.map(|(_, rows)| rows).chain(shares.map(|(_, share)| share));
        factors.product::<f64>().max(1.0)
    }

    /// The rows of all `joins` but the last, whose result is the same in every order.
    fn cost(&self, joins: impl DoubleEndedIterator<Item = Inputs>) -> f64 {
        joins.rev().skip(1).map(|inputs| self.rows(inputs)).sum()
    }

    /// Inputs without a common key are joined last.
    fn greedy_order(&self) -> Vec<(Inputs, Inputs)> {
        let mut results: Vec<Inputs> = (0..self.rows.len()).map(|index| 1 << index).collect();
        let mut steps = Vec::new();
        let rank = |(left, right): (Inputs, Inputs)| {
            let is_linked = self.links.iter().any(|(linked, _)| {
                linked & !(left | right) == 0 && linked & left != 0 && linked & right != 0
            });
            // The bits of positive floats have their order.
            (!is_linked, self.rows(left | right).to_bits())
        };
        loop {
            let pairs = results.iter().enumerate().flat_map(|(index, &left)| {
                results[index + 1..].iter().map(move |&right| (left, right))
            });
            let Some((one, other)) = pairs.min_by_key(|pair| rank(*pair)) else { return steps };
            // The left side is hashed, unless its rows are much wider.
            steps.push(if self.rows(one) <= self.rows(other) {
                (one, other)
            } else {
                (other, one)
            });
            results.retain(|inputs| inputs & (one | other) == 0);
            results.push(one | other);
        }
    }
}
