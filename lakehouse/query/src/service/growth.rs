//! Refuses a plan before the optimiser multiplies its expressions. It rewrites `coalesce` and `BETWEEN` with two copies
//! of an operand, and copies a column's definition into each condition on it, so nesting makes them grow exponentially.
//! One rule does that without a pause in which the query could be cancelled.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};
use nilas_base::HashMap;
use nilas_config::size_text;

use crate::error::ErrorKind;
use crate::memory;

/// What a node of an expression takes, with the names and copies that planning makes of it.
const NODE_BYTES: u64 = 1 << 10;
/// Expressions may grow by this much, in addition to [`FACTOR_MAX`].
const GROWTH_BYTES_MAX: u64 = 64 << 20;
const FACTOR_MAX: u64 = 4;
/// Twice the depth that a statement may have, for its casts. Deeper expressions could overflow the stack.
const DEPTH_MAX: usize = 2000;
/// The optimiser turns an `IN` list of up to so many values into comparisons.
const INLINED_LIST_MAX: usize = 3;
/// The same for the alternatives of a regular expression.
const ALTERNATIVES_MAX: u64 = 4;
/// The rules that copy expressions.
const COPYING_RULES: [&str; 3] =
    ["simplify_expressions", "push_down_filter", "optimize_projections"];

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// `rules`, with a check before each that copies expressions.
pub(super) fn bounded(rules: Vec<Rule>) -> Vec<Rule> {
    let mut all: Vec<Rule> = Vec::new();
    for rule in rules {
        if COPYING_RULES.contains(&rule.name()) {
            all.push(Arc::new(BoundGrowth));
        }
        all.push(rule);
    }
    all
}

/// Fails if simplifying `expr` would take too much memory.
pub(crate) fn check_growth(expr: &Expr) -> Result<()> {
    let mut total = Total::default();
    let size = total.measure(expr, &Definitions::default(), Inlining::Constants)?;
    total.add(size);
    total.check()
}

#[derive(Debug)]
struct BoundGrowth;

impl OptimizerRule for BoundGrowth {
    fn name(&self) -> &str {
        "bound_growth"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        memory::check()?;
        let mut total = Total::default();
        total.visit(&plan)?;
        total.check()?;
        Ok(Transformed::no(plan))
    }
}

/// An expression after it has been rewritten.
#[derive(Clone, Copy)]
struct Size {
    bytes: u64,
    depth: usize,
    is_constant: bool,
}

/// The computed columns of a plan by name, each with all definitions below it inlined.
type Definitions = HashMap<String, Size>;

/// Which definitions replace the columns of an expression.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inlining {
    /// In a condition, which is pushed down.
    All,
    /// Elsewhere, a computed column is inlined only if it is used once.
    Constants,
}

#[derive(Default)]
struct Total {
    written_bytes: u64,
    rewritten_bytes: u64,
    depth: usize,
}

impl Total {
    fn add(&mut self, size: Size) {
        self.rewritten_bytes = self.rewritten_bytes.saturating_add(size.bytes);
        self.depth = self.depth.max(size.depth);
    }

    fn check(&self) -> Result<()> {
        if self.rewritten_bytes <= FACTOR_MAX * self.written_bytes + GROWTH_BYTES_MAX
            && self.depth <= DEPTH_MAX
        {
            return Ok(());
        }
        let message = format!(
            "planning would expand the statement's expressions by more than {} of memory or to more \
             than {DEPTH_MAX} levels; nest fewer calls of coalesce, CASE, BETWEEN and IN, and fewer \
             subqueries that each reuse a computed column",
            size_text(GROWTH_BYTES_MAX)
        );
        Err(ErrorKind::LimitExceeded.error(message).into())
    }

    /// Adds the expressions of `plan`, and returns its computed columns.
    fn visit(&mut self, plan: &LogicalPlan) -> Result<Definitions> {
        let mut below = Definitions::default();
        for input in plan.inputs() {
            let mut definitions = self.visit(input)?;
            if matches!(plan, LogicalPlan::Union(_)) {
                let names = input.schema().fields().iter().zip(plan.schema().fields());
                definitions = names
                    .filter_map(|(old, new)| {
                        Some((new.name().clone(), *definitions.get(old.name())?))
                    })
                    .collect();
            }
            for (name, size) in definitions {
                let known = below.entry(name).or_insert(size);
                known.bytes = known.bytes.max(size.bytes);
                known.depth = known.depth.max(size.depth);
            }
        }
        let is_condition = matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        let inlining = if is_condition { Inlining::All } else { Inlining::Constants };
        plan.apply_expressions(|expr| {
            let size = self.measure(expr, &below, inlining)?;
            self.add(size);
            Ok(TreeNodeRecursion::Continue)
        })?;
        match plan {
            LogicalPlan::Projection(projection) => {
                let mut definitions = Definitions::default();
                for (expr, field) in projection.expr.iter().zip(projection.schema.fields()) {
                    let size = Self::default().measure(expr, &below, Inlining::All)?;
                    if size.bytes > NODE_BYTES {
                        definitions.insert(field.name().clone(), size);
                    }
                }
                Ok(definitions)
            }
            // No condition is pushed through it.
            LogicalPlan::Limit(_) => Ok(Definitions::default()),
            _ => Ok(below),
        }
    }

    fn measure(&mut self, expr: &Expr, below: &Definitions, inlining: Inlining) -> Result<Size> {
        let mut size = Size { bytes: NODE_BYTES, depth: 1, is_constant: false };
        match expr {
            Expr::Alias(alias) => return self.measure(&alias.expr, below, inlining),
            Expr::Literal(value, _) => {
                size =
                    Size { bytes: NODE_BYTES.max(value.size() as u64), is_constant: true, ..size };
            }
            Expr::Column(column) => {
                self.written_bytes += NODE_BYTES;
                let definition = below.get(&column.name).copied();
                let inlined = definition.filter(|it| it.is_constant || inlining == Inlining::All);
                return Ok(inlined.unwrap_or(size));
            }
            Expr::ScalarSubquery(query) => drop(self.visit(&query.subquery)?),
            Expr::Exists(exists) => drop(self.visit(&exists.subquery.subquery)?),
            Expr::InSubquery(among) => drop(self.visit(&among.subquery.subquery)?),
            Expr::SetComparison(comparison) => drop(self.visit(&comparison.subquery.subquery)?),
            _ => {}
        }
        self.written_bytes += size.bytes;
        let mut index = 0;
        expr.apply_children(|child| {
            let inner = self.measure(child, below, inlining)?;
            size.bytes = size.bytes.saturating_add(inner.bytes.saturating_mul(copies(expr, index)));
            size.depth = size.depth.max(inner.depth + 1);
            index += 1;
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(size)
    }
}

/// How often the simplified `expr` can contain its child number `index`.
fn copies(expr: &Expr, index: usize) -> u64 {
    match expr {
        Expr::Between(_) if index == 0 => 2,
        Expr::InList(among) if index == 0 && among.list.len() <= INLINED_LIST_MAX => {
            among.list.len().max(1) as u64
        }
        Expr::ScalarFunction(call) => match (call.name(), index) {
            ("coalesce" | "nvl", _) if index + 1 < call.args.len() => 2,
            ("regexp_like", 0) => ALTERNATIVES_MAX,
            ("array_has", 1) => INLINED_LIST_MAX as u64,
            _ => 1,
        },
        // `floor(x) = 1` becomes a range of `x`, and `x ~ '^(a|b)$'` a comparison for each alternative.
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match (op, &**[left, right][index]) {
            (Operator::RegexMatch | Operator::RegexNotMatch, _) if index == 0 => ALTERNATIVES_MAX,
            (Operator::RegexIMatch | Operator::RegexNotIMatch, _) if index == 0 => ALTERNATIVES_MAX,
            (_, Expr::ScalarFunction(call)) if !op.is_numerical_operators() => {
                1 + u64::from(matches!(call.name(), "floor" | "date_part" | "date_trunc"))
            }
            _ => 1,
        },
        Expr::Case(case) if case.expr.is_none() && index.is_multiple_of(2) => {
            let Some((condition, result)) = case.when_then_expr.get(index / 2) else { return 1 };
            // One that returns booleans becomes AND and OR, which repeat a condition for the later branches.
            match (&**condition, &**result) {
                (_, Expr::Literal(ScalarValue::Boolean(_), _))
                | (Expr::Case(_), Expr::Column(_)) => 3,
                _ => 1,
            }
        }
        _ => 1,
    }
}
