//! Loads the tables of one statement, and lets DataFusion's SQL planner plan its parts against them.
//! Functions come from one registry for the process, so none is registered or copied for a statement.

use std::sync::{Arc, OnceLock};

use datafusion::arrow::datatypes::{DataType, Field, SchemaRef, TimeUnit};
use datafusion::catalog::{TableFunctionArgs, TableProvider};
use datafusion::common::{DFSchema, ScalarValue, TableReference, plan_datafusion_err};
use datafusion::config::ConfigOptions;
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::Result as PlanResult;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::planner::{ExprPlanner, RelationPlanner, TypePlanner};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::{find_aggregate_exprs, find_window_exprs};
use datafusion::logical_expr::{
    AggregateUDF, Expr, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource, WindowUDF, cast,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::sql::planner::{
    ContextProvider, NullOrdering, ParserOptions, PlannerContext, SqlToRel,
};
use datafusion::sql::sqlparser::ast::{self, Spanned, Visit, VisitMut};
use iceberg::spec::MAIN_BRANCH;

use super::calls::{self, Constants};
use super::expressions::{Expressions, KERNELS, MARKERS, Types};
use super::names::{Reference, View, take_references};
use super::relations::Relations;
use super::views::{self, Sources};
use super::{files, information_schema};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, TableName};
use crate::memory;
use crate::scan::{Reads, TableScan, Version, arrow_schema, metadata_table};
use crate::service::Query;
use crate::sql::builtins::functions::Function;
use crate::sql::builtins::{percentile, shorthands};
use crate::sql::passes::run::{self, plan_error};
use crate::sql::passes::{large_values, uuid_columns};
use crate::sql::rewrites::ambiguity::BareNames;
use crate::sql::rewrites::collisions::is_column;
use crate::sql::rewrites::uuid_texts::UuidTexts;
use crate::sql::rewrites::{refusals, select_marks, selects, with_queries};
use crate::sql::syntax::spelling::Spellings;
use crate::sql::syntax::{invalid_at, located};

/// The values of `$1`, `$2`..., or `None` if the statement is only described.
pub(crate) type Parameters = Option<Arc<[ScalarValue]>>;

/// The table that a write changes. The statement reads this version of it wherever it names the table.
#[derive(Clone, Copy)]
pub(crate) enum Changed<'a> {
    Nothing,
    Appended(&'a Arc<Table>, &'a Reads),
    /// The target of `DELETE`, `UPDATE` or `MERGE`, whose scan also yields each row's file, position and lineage.
    Rows(&'a Arc<Table>, &'a Reads),
}

impl Changed<'_> {
    /// What a reference to `table` reads. The table's plain name means `main`, also in a write to a branch.
    fn resolve(&self, table: Arc<Table>, view: View) -> (Arc<Table>, View) {
        let is_changed =
            matches!(*self, Self::Appended(it, _) | Self::Rows(it, _) if Arc::ptr_eq(it, &table));
        match view {
            View::Named(name) if is_changed && name == table.branch() => (table, View::Current),
            view if table.branch() == MAIN_BRANCH => (table, view),
            view => (Arc::new(table.on_branch(MAIN_BRANCH)), view),
        }
    }

    /// Where a scan of `table` records what it reads, if that is the changed table under any name.
    fn reads(&self, table: &Arc<Table>, is_current_rows: bool) -> Option<Reads> {
        let (Self::Appended(changed, reads) | Self::Rows(changed, reads)) = *self else {
            return None;
        };
        if is_current_rows && Arc::ptr_eq(changed, table) {
            return Some(reads.clone());
        }
        if changed.metadata.uuid() == table.metadata.uuid() {
            reads.record_unknown();
        }
        None
    }
}

/// The planner of one statement.
pub(crate) struct Planner {
    pub state: SessionState,
    /// A session that serves only for its functions and planning options.
    pub functions: &'static SessionState,
    /// The snapshots that the plan reads.
    pub snapshots: Vec<(TableName, Option<i64>)>,
    pub bare_names: BareNames,
    expressions: Vec<Arc<dyn ExprPlanner>>,
    relations: Vec<Arc<dyn RelationPlanner>>,
    /// The `WITH` queries before a write, whose clauses are planned one by one.
    definitions: Vec<(String, LogicalPlan)>,
    pub results: Arc<with_queries::Results>,
    reads_views: bool,
}

impl Planner {
    /// A planner that knows no table.
    pub(crate) fn new(query: &Query, parameters: &Parameters) -> Self {
        static FUNCTIONS: OnceLock<SessionState> = OnceLock::new();
        let state = query.session();
        let functions = FUNCTIONS.get_or_init(|| {
            let mut config = state.config().clone();
            // Users expect `SELECT * FROM (... ORDER BY x) LIMIT 1` to respect the order.
            config.options_mut().sql_parser.enable_subquery_sort_elimination = false;
            SessionStateBuilder::new_with_default_features().with_config(config).build()
        });
        let own: Arc<dyn ExprPlanner> = Arc::new(Expressions::new(parameters.clone()));
        let expressions =
            [own].into_iter().chain(functions.expr_planners().iter().cloned()).collect();
        Self {
            state,
            functions,
            snapshots: Vec::new(),
            bare_names: BareNames::default(),
            definitions: Vec::new(),
            results: Arc::default(),
            expressions,
            relations: Vec::new(),
            reads_views: false,
        }
    }

    /// A planner for `node`, whose names it resolves in place. Each table is loaded once.
    pub(crate) async fn with_tables(
        query: &Arc<Query>,
        parameters: &Parameters,
        node: &mut (impl Visit + VisitMut + Send),
        changed: Changed<'_>,
    ) -> Result<Self> {
        let mut sources = Sources::new(query);
        if let Changed::Appended(table, _) | Changed::Rows(table, _) = changed {
            sources.add_table(table);
        }
        let mut planner =
            Self::with_sources(query, parameters, node, changed, &mut sources).await?;
        planner.snapshots = sources.snapshots;
        Ok(planner)
    }

    /// The same for a statement or one of its views, which share their `sources`.
    pub(crate) async fn with_sources(
        query: &Arc<Query>,
        parameters: &Parameters,
        node: &mut (impl Visit + VisitMut + Send),
        changed: Changed<'_>,
        sources: &mut Sources,
    ) -> Result<Self> {
        let mut planner = Self::new(query, parameters);
        refusals::aggregate_clauses(node, planner.functions)?;
        large_values::check_syntax(node)?;
        let (references, target, file_calls) = {
            let evaluate = &|expr| planner.constant(expr);
            let constants = &Constants { evaluate, is_bound: parameters.is_some() };
            let (references, target) = take_references(query, node, constants, sources.defaults())?;
            let file_calls = files::take_calls(node, constants, references.len())?;
            (references, target, file_calls)
        };
        sources.load(query, &references).await?;
        let mut providers: Vec<(TableName, Arc<dyn TableProvider>)> = Vec::new();
        for Reference { name, view, span, call } in references {
            if let Some(provider) = system_table(query, &view, &name.catalog)? {
                providers.push((name, provider));
                continue;
            }
            if let Some(view) = sources.view(&name) {
                let provider = views::provider(query, &view, changed, sources).await;
                providers.push((name, provider.map_err(|error| located(error, span))?));
                planner.reads_views = true;
                continue;
            }
            let (table, view) = changed.resolve(sources.table(&name)?, view);
            let reads = changed.reads(&table, view == View::Current && call.is_none());
            if let View::Metadata(kind) = view {
                providers.push((name, metadata_table(table, kind).await?));
                continue;
            }
            let version = planner.version(view, parameters.is_some());
            let scan = version.and_then(|version| TableScan::new(query, table, &version));
            let mut scan = scan.map_err(|error| located(error, span))?.with_reads(reads);
            if providers.len() == target && matches!(changed, Changed::Rows(..)) {
                scan = scan.with_lineage();
            }
            let snapshot = (name.clone(), scan.snapshot_id());
            if !sources.snapshots.contains(&snapshot) {
                sources.snapshots.push(snapshot);
            }
            let provider = match call {
                Some(call) => calls::provider(query, scan, call).map_err(|it| located(it, span))?,
                None => Arc::new(scan),
            };
            providers.push((name, provider));
        }

        providers.extend(Box::pin(files::providers(query, file_calls)).await?);
        sources.adapt_to_view(&mut providers)?;
        let mut columns: Vec<_> =
            providers.iter().map(|(_, provider)| provider.schema().fields().clone()).collect();
        if let Changed::Appended(table, _) = changed {
            columns.push(arrow_schema(table.metadata.current_schema())?.fields().clone());
        }
        let spellings = Spellings::apply(&columns, node);
        planner.mark(query, node)?;
        let (parts, results) = (selects::Parts::default(), Arc::clone(&planner.results));
        let is_passing = Default::default();
        planner.relations =
            vec![Arc::new(Relations { providers, spellings, parts, results, is_passing })];
        Ok(planner)
    }

    /// Marks the parts of `node` that our own planners complete. Its names have been resolved.
    fn mark(&mut self, query: &Query, node: &mut impl VisitMut) -> Result<()> {
        with_queries::apply(node)?;
        self.bare_names = select_marks::apply(node)?;
        let uuids = UuidTexts { names: query.uuids.names() };
        uuids.mark(node);
        self.expressions.insert(0, Arc::new(uuids));
        Ok(())
    }

    /// Makes a `WITH` query known to all that is planned later. The final plan needs [`with_queries::Results::complete`].
    pub(crate) fn define(&mut self, definition: ast::Cte) -> Result<()> {
        let name = definition.alias.name.value.clone();
        if self.definitions.iter().any(|(other, _)| *other == name) {
            return Err(ErrorKind::InvalidSql.error(format!("WITH defines {name} twice")));
        }
        let plan = self.query(Box::new(with_queries::reader(definition, false)))?;
        self.definitions.push((name, plan));
        Ok(())
    }

    /// The snapshot that a view selects. Unless `is_bound`, a parameter stands for the current one.
    pub(crate) fn version(&self, view: View, is_bound: bool) -> Result<Version> {
        let (expr, is_time) = match view {
            View::Current | View::Metadata(_) | View::Listing(_) | View::Journal => {
                return Ok(Version::Current);
            }
            View::Named(name) => return Ok(Version::Reference(name)),
            View::Version(expr) => (self.expression(*expr, &DFSchema::empty())?, false),
            View::Time(expr) => (self.expression(*expr, &DFSchema::empty())?, true),
        };
        let invalid = || {
            ErrorKind::InvalidSql.error(match is_time {
                true => "TIMESTAMP AS OF needs a time, such as '2026-01-31 12:00:00'",
                false => "VERSION AS OF needs a snapshot ID, or the name of a branch or tag",
            })
        };
        let Expr::Literal(value, _) = self.simplify(expr)? else {
            return if is_bound { Err(invalid()) } else { Ok(Version::Current) };
        };
        if is_time && !value.data_type().is_numeric() {
            let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
            return match self.simplify(cast(Expr::Literal(value, None), time))?.as_literal() {
                Some(ScalarValue::TimestampMicrosecond(Some(microseconds), _)) => {
                    Ok(Version::Time { milliseconds: microseconds.div_euclid(1000) })
                }
                _ => Err(invalid()),
            };
        }
        match (value.try_as_str().flatten(), value.to_string().parse()) {
            (Some(name), _) => Ok(Version::Reference(name.to_owned())),
            (_, Ok(id)) if !is_time => Ok(Version::Snapshot(id)),
            _ => Err(invalid()),
        }
    }

    /// The value of an argument of a table function, unless it depends on rows.
    pub(crate) fn constant(&self, expr: ast::Expr) -> Result<Option<ScalarValue>> {
        if is_column(&expr) || matches!(expr, ast::Expr::Subquery(_)) {
            return Ok(None);
        }
        Ok(match self.expression(expr, &DFSchema::empty())? {
            Expr::Literal(value, _) => Some(value),
            other => self.simplify(other)?.as_literal().cloned(),
        })
    }

    /// Evaluates what is constant in an expression without columns.
    fn simplify(&self, expr: Expr) -> PlanResult<Expr> {
        let context = SimplifyContext::builder()
            .with_config_options(Arc::clone(self.state.config_options()))
            .with_query_execution_start_time(
                self.state.execution_props().query_execution_start_time,
            )
            .build();
        ExprSimplifier::new(context).simplify(run::analyze_expression(expr, &DFSchema::empty())?)
    }

    fn sql_to_rel(&self) -> SqlToRel<'_, Self> {
        let options = ParserOptions::new()
            .with_parse_float_as_decimal(true)
            .with_collect_spans(true)
            .with_default_null_ordering(NullOrdering::NullsLast)
            // `spelling` has done this.
            .with_enable_ident_normalization(false);
        SqlToRel::new_with_options(self, options)
    }

    pub(crate) fn query(&self, query: Box<ast::Query>) -> Result<LogicalPlan> {
        let plan = self
            .sql_to_rel()
            .sql_statement_to_plan(ast::Statement::Query(query))
            .map_err(plan_error)?;
        if self.reads_views {
            views::check_size(&plan)?;
        }
        Ok(plan)
    }

    /// An expression on one row of `schema`.
    pub(crate) fn expression(&self, expr: ast::Expr, schema: &DFSchema) -> Result<Expr> {
        let span = expr.span();
        let planned = self.sql_to_rel().sql_to_expr(expr, schema, &mut PlannerContext::new());
        let planned = planned.map_err(|error| located(plan_error(error), span))?;
        if !find_aggregate_exprs([&planned]).is_empty() || !find_window_exprs([&planned]).is_empty()
        {
            let message = "an aggregate or window function is not allowed here; use a subquery";
            return Err(invalid_at(message, span));
        }
        Ok(planned)
    }

    /// The field that a column's definition declares.
    pub(crate) fn field(&self, name: ast::Ident, data_type: ast::DataType) -> Result<Field> {
        let span = name.span;
        let column = ast::ColumnDef { name, data_type, options: Vec::new() };
        let schema = self.sql_to_rel().build_schema(vec![column]);
        Ok(schema.map_err(|error| located(error.into(), span))?.field(0).clone())
    }
}

impl ContextProvider for Planner {
    /// [`Relations`] plans every table, so this is asked only about the names of `WITH` queries.
    fn get_table_source(&self, name: TableReference) -> PlanResult<Arc<dyn TableSource>> {
        let found = self.definitions.iter().find(|(defined, _)| defined == name.table());
        let (_, plan) = found.ok_or_else(|| plan_datafusion_err!("{name} cannot be read here"))?;
        Ok(provider_as_source(Arc::new(ViewTable::new(plan.clone(), None))))
    }

    fn get_table_function_source(
        &self,
        name: &str,
        args: Vec<Expr>,
    ) -> PlanResult<Arc<dyn TableSource>> {
        let function = self.functions.table_functions().get(&name.to_lowercase());
        let function =
            function.ok_or_else(|| plan_datafusion_err!("there is no table function {name}"))?;
        let args =
            args.into_iter().map(|arg| self.simplify(arg)).collect::<PlanResult<Vec<_>>>()?;
        let args = TableFunctionArgs::new(&args, &self.state);
        Ok(provider_as_source(function.create_table_provider_with_args(args)?))
    }

    fn create_cte_work_table(
        &self,
        name: &str,
        schema: SchemaRef,
    ) -> PlanResult<Arc<dyn TableSource>> {
        Ok(provider_as_source(Arc::new(CteWorkTable::new(name, schema))))
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        // DataFusion asks for them at every operator and call.
        memory::check_or_unwind();
        &self.expressions
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.relations
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(Arc::new(Types))
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        if let Some(kernel) = KERNELS.into_iter().find(|kernel| kernel.name == name) {
            return Some(Arc::new(kernel.into()));
        }
        let mut markers = MARKERS.into_iter().chain(shorthands::names());
        match markers.find(|marker| *marker == name) {
            Some(marker) => Some(Function::Marker(marker).udf()),
            None => self.functions.scalar_functions().get(name).cloned(),
        }
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.functions.higher_order_functions().get(name).cloned()
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.functions.aggregate_functions().get(name).map(percentile::corrected)
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.functions.window_functions().get(name).cloned()
    }

    fn get_variable_type(&self, _: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        self.functions.config_options()
    }

    fn udf_names(&self) -> Vec<String> {
        self.functions.scalar_functions().keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.functions.higher_order_functions().keys().cloned().collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.functions.aggregate_functions().keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.functions.window_functions().keys().cloned().collect()
    }
}

pub(crate) async fn plan_select(
    query: &Arc<Query>,
    mut select: Box<ast::Query>,
    parameters: &Parameters,
) -> Result<(Planner, LogicalPlan)> {
    let planner = Planner::with_tables(query, parameters, &mut select, Changed::Nothing).await?;
    let plan = planner.query(select)?;
    planner.bare_names.check(&plan)?;
    query.uuids.set_traced(uuid_columns::trace(&plan)?);
    Ok((planner, plan))
}

/// The provider of a table that lists what a catalog has, or has retired.
fn system_table(
    query: &Arc<Query>,
    view: &View,
    catalog: &str,
) -> Result<Option<Arc<dyn TableProvider>>> {
    Ok(match view {
        View::Listing(listing) => Some(information_schema::provider(query, *listing, catalog)),
        View::Journal => Some(crate::scan::journal_table(query, catalog)?),
        _ => None,
    })
}
