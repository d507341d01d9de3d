//! The rows of an outer query, to which the results of its subqueries are joined as further columns.
//! None of these joins adds or removes a row.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, LargeBinaryArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, plan_err};
use datafusion::error::Result;
use datafusion::functions_aggregate::expr_fn::first_value;
use datafusion::logical_expr::{Case, Expr, JoinType, LogicalPlan, ident, lit, when};

use super::domain::Domain;
use super::simple::{self, Place};
use super::storage::{self, Storage};
use super::{Rewriter, build, scope, values};
use crate::sql::builtins::kernel::Kernel;

const KEY: Kernel =
    Kernel { name: "domain_key", returns: |_| DataType::LargeBinary, compute: encode };

fn encode(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    let rows = RowConverter::new(fields.collect())?.convert_columns(columns)?;
    Ok(Arc::new(LargeBinaryArray::from_iter_values(rows.iter())))
}

pub(crate) struct Outer<'a> {
    pub rewriter: &'a Rewriter,
    pub rows: LogicalPlan,
    pub storage: Storage,
    place: Place,
    /// The rows before the first join, from which domains are computed.
    source: Option<LogicalPlan>,
    /// Subqueries without a guard, and their replacements. Grouping sets repeat their keys.
    replaced: Vec<(Expr, Expr)>,
}

/// The results of a subquery for all outer rows.
pub(crate) struct Results {
    /// The subquery's columns, and then the key.
    pub rows: LogicalPlan,
    /// The key of an outer row.
    pub key: Expr,
}

impl<'a> Outer<'a> {
    pub(crate) fn new(rewriter: &'a Rewriter, rows: LogicalPlan, place: Place) -> Self {
        Self {
            rewriter,
            rows,
            storage: Storage::default(),
            place,
            source: None,
            replaced: Vec::new(),
        }
    }

    pub(crate) fn finish(self) -> LogicalPlan {
        self.storage.around(self.rows)
    }

    /// Computes `expr` as a new column.
    pub(crate) fn add(&mut self, expr: Expr) -> Result<Expr> {
        let name = self.rewriter.name("value");
        self.rows = build::extend(self.rows.clone(), [expr.alias(&name)])?;
        Ok(ident(name))
    }

    pub(crate) fn join(
        &mut self,
        kind: JoinType,
        right: LogicalPlan,
        condition: Expr,
    ) -> Result<()> {
        self.rows = build::join(self.rows.clone(), kind, right, Some(condition))?;
        Ok(())
    }

    /// Replaces the subqueries in `expr`, whose value matters only in rows for which `guard` is true.
    pub(crate) fn replace(&mut self, expr: Expr, guard: Option<&Expr>) -> Result<Expr> {
        if !scope::has_subquery(&expr) {
            return Ok(expr);
        }
        if let Expr::Case(case) = expr {
            return self.replace_in_case(case, guard);
        }
        let expr = expr.map_children(|it| self.replace(it, guard).map(Transformed::yes))?.data;
        if let Some((_, known)) = self.replaced.iter().find(|(subquery, _)| *subquery == expr) {
            return Ok(known.clone());
        }
        let Some(value) = self.value(&expr, guard)? else { return Ok(expr) };
        if guard.is_none() && self.place == Place::Other && !expr.is_volatile() {
            self.replaced.push((expr, value.clone()));
        }
        Ok(value)
    }

    /// `None` if `expr` stays as it is.
    fn value(&mut self, expr: &Expr, guard: Option<&Expr>) -> Result<Option<Expr>> {
        let Some(subquery) = scope::subquery_of(expr) else { return Ok(None) };
        let (read, schema) = (scope::outer_columns(&subquery.subquery)?, self.rows.schema());
        if read.is_empty() && matches!(expr, Expr::ScalarSubquery(_)) {
            return Ok(None);
        }
        if self.place == Place::Join && !values::can_compute(expr, schema)? {
            return Ok(None);
        }
        match (simple::is_simple(expr, schema, self.place)?, self.place) {
            (true, Place::Filter | Place::Projection) => Ok(None),
            (true, _) => self.add(expr.clone()).map(Some),
            (false, _) => {
                let results = self.results(LogicalPlan::clone(&subquery.subquery), guard)?;
                values::of(self, expr, results, guard).map(Some)
            }
        }
    }

    /// Keeps the rows that do not reach a branch out of its domains, since the subquery might fail for them.
    fn replace_in_case(&mut self, mut case: Case, guard: Option<&Expr>) -> Result<Expr> {
        let written = case.clone();
        let schema = Arc::clone(self.rows.schema());
        let is_plain = |it: &Expr| {
            !scope::has_subquery(it) && !it.is_volatile() && build::provides(&schema, it)
        };
        let known = match written.expr.as_deref().is_none_or(is_plain) {
            true => written.when_then_expr.iter().take_while(|(test, _)| is_plain(test)).count(),
            false => 0,
        };
        let mut replace = |expr: &mut Expr, branch: usize| -> Result<()> {
            if !scope::has_subquery(expr) {
                return Ok(());
            }
            let tests = written.when_then_expr.iter().take(known).enumerate();
            let tests = tests.map(|(at, (test, _))| (test.clone(), Box::new(lit(at == branch))));
            let otherwise = Some(Box::new(lit(branch >= known)));
            let reaches = Expr::Case(Case::new(written.expr.clone(), tests.collect(), otherwise));
            let own = if known == 0 { guard.cloned() } else { Some(guarded(reaches, guard)?) };
            *expr = self.replace(std::mem::take(expr), own.as_ref())?;
            Ok(())
        };
        for (branch, (test, result)) in case.when_then_expr.iter_mut().enumerate() {
            replace(test, branch)?;
            replace(result, branch)?;
        }
        for expr in case.expr.iter_mut().chain(&mut case.else_expr) {
            replace(expr, usize::MAX)?;
        }
        Ok(Expr::Case(case))
    }

    /// Evaluates a subquery for the rows for which `guard` is true.
    pub(crate) fn results(
        &mut self,
        subquery: LogicalPlan,
        guard: Option<&Expr>,
    ) -> Result<Results> {
        let (rewriter, mut read) = (self.rewriter, scope::outer_columns(&subquery)?);
        let key_name = rewriter.name("outer");
        if read.is_empty() {
            let rows = build::extend(subquery, [lit(true).alias(key_name)])?;
            return Ok(Results { rows, key: lit(true) });
        }
        if let Some(column) = read.iter().find(|it| !scope::defines(self.rows.schema(), it)) {
            return plan_err!(
                "a subquery reads the column {column}, which is not available in its place; \
                 add the column to GROUP BY, or compute it in a subquery in FROM"
            );
        }
        if storage::is_volatile(&subquery) {
            // Rows with equal values must not share their random numbers.
            let name = rewriter.name("row");
            self.rows = build::number(self.rows.clone(), Vec::new(), Vec::new(), &name)?;
            self.source = None;
            read.push(Column::new_unqualified(name));
        }
        if self.source.is_none() {
            self.rows = self.storage.repeatable(rewriter, self.rows.clone())?;
        }
        let source = self.source.get_or_insert_with(|| self.rows.clone()).clone();
        let names: Vec<String> = read.iter().map(|_| rewriter.name("outer")).collect();
        let subquery = scope::rename(subquery, &|column| {
            Some(Column::new_unqualified(&names[read.iter().position(|it| it == column)?]))
        })?;
        let read: Vec<Expr> = read.into_iter().map(Expr::Column).collect();
        let key = KEY.call(read.clone());
        let values = read.into_iter().zip(names);
        let values = values.map(|(column, name)| first_value(column, Vec::new()).alias(name));
        let source = build::filter(source, guard.cloned())?;
        let rows = build::aggregate(source, vec![key.clone().alias(key_name)], values.collect())?;
        let domain = Domain { rewriter, rows: self.storage.store("domain", rows) };
        Ok(Results { rows: rewriter.plan(domain.push(subquery)?)?, key })
    }
}

/// `expr` where `guard` is true, and null elsewhere.
pub(crate) fn guarded(expr: Expr, guard: Option<&Expr>) -> Result<Expr> {
    match guard {
        Some(guard) => when(guard.clone(), expr).end(),
        None => Ok(expr),
    }
}
