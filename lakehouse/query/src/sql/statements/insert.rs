//! Plans the rows of `INSERT INTO` and `INSERT OVERWRITE`, and the conversion of a value to the type of the column
//! that it is assigned to.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Fields, Schema};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Values, lit};
use datafusion::sql::sqlparser::ast::{self, Ident, ObjectName, SetExpr, Spanned};
use datafusion::sql::sqlparser::tokenizer::Span;
use iceberg::spec::NestedFieldRef;

use super::overwrite::Constant;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::arrow_schema;
use crate::sql::builtins::functions::{Function, TableColumn};
use crate::sql::passes::decorrelate::build;
use crate::sql::planning::planner::Planner;
use crate::sql::rewrites::labels::Labels;
use crate::sql::syntax::spelling::column_index;
use crate::sql::syntax::{invalid_at, located};
use crate::text::uuids::UUID;
use crate::write::{default_value, is_row};

/// Which columns get the values of an `INSERT`.
pub(crate) enum Filled {
    /// These, in order. An empty list means all.
    Listed(Vec<ObjectName>),
    /// `BY NAME`: those that are named like the query's.
    ByName(Labels),
    /// `DEFAULT VALUES`, whose source is `VALUES (DEFAULT)`.
    First,
}

/// The columns of the table that a statement writes to.
pub(crate) struct Columns<'a> {
    pub fields: Fields,
    table: &'a Table,
}

impl<'a> Columns<'a> {
    pub(crate) fn of(table: &'a Table) -> Result<Self> {
        Ok(Self { fields: arrow_schema(table.metadata.current_schema())?.fields().clone(), table })
    }

    /// The positions of the columns in a list. An empty list means all.
    pub(crate) fn positions(&self, names: &[ObjectName]) -> Result<Vec<usize>> {
        if names.is_empty() {
            return Ok((0..self.fields.len()).collect());
        }
        let mut positions = Vec::new();
        for name in names {
            let invalid = |message| Err(invalid_at(message, name.span()));
            let Some(ident) =
                name.0.first().and_then(|part| part.as_ident()).filter(|_| name.0.len() == 1)
            else {
                return invalid(format!(
                    "{name} cannot be assigned; name a whole column, without its table"
                ));
            };
            let position = column_index(&self.fields, ident)?;
            if positions.contains(&position) {
                return invalid(format!("the column {name} is assigned twice"));
            }
            positions.push(position);
        }
        Ok(positions)
    }

    /// A null of the column's type.
    pub(crate) fn null(&self, position: usize) -> Result<Expr> {
        Ok(lit(ScalarValue::try_new_null(self.fields[position].data_type())?))
    }

    /// Plans `value`, which may be `DEFAULT`, for a column.
    pub(crate) fn value(
        &self,
        planner: &Planner,
        position: usize,
        value: ast::Expr,
        schema: &DFSchema,
    ) -> Result<Expr> {
        let span = value.span();
        let planned = match value {
            ast::Expr::Identifier(word)
                if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default") =>
            {
                self.default(position)
            }
            value => planner.expression(value, schema),
        };
        planned.and_then(|value| self.assign(value, position)).map_err(|error| located(error, span))
    }

    /// The default of each column, or null.
    pub(crate) fn defaults(&self) -> Result<Vec<Expr>> {
        (0..self.fields.len())
            .map(|position| self.assign(self.default(position)?, position))
            .collect()
    }

    /// `value` as the type of a column. A constant is converted at once, so that its error has a position.
    pub(crate) fn assign(&self, value: Expr, position: usize) -> Result<Expr> {
        let field = &self.fields[position];
        let column = TableColumn(self.definition(position), field.data_type().clone());
        Ok(match value {
            Expr::Literal(value, _) => lit(column.assign_value(&value)?),
            Expr::Placeholder(Placeholder { id, field: None }) => {
                Expr::Placeholder(Placeholder::new_with_field(id, Some(Arc::clone(field))))
            }
            value => Function::Assign(column).call(vec![value]),
        })
    }

    fn default(&self, position: usize) -> Result<Expr> {
        Ok(lit(ScalarValue::try_from_array(&default_value(&self.definition(position))?, 0)?))
    }

    fn definition(&self, position: usize) -> NestedFieldRef {
        Arc::clone(&self.table.metadata.current_schema().as_struct().fields()[position])
    }
}

/// Fails unless there is one value for each column.
pub(crate) fn check_count(values: usize, columns: usize, span: Span) -> Result<()> {
    if values == columns {
        return Ok(());
    }
    let message = format!(
        "INSERT has {values} values for {columns} columns; give one for each, or list the columns"
    );
    Err(invalid_at(message, span))
}

/// The rows of `source` under the names of the listed columns, followed by the `constants` of a `PARTITION` clause.
pub(crate) fn plan(
    planner: &Planner,
    table: &Table,
    filled: &Filled,
    source: Box<ast::Query>,
    constants: Vec<Constant>,
) -> Result<LogicalPlan> {
    let columns = Columns::of(table)?;
    let rows = match filled {
        Filled::Listed(names) => {
            plan_source(planner, &columns, &positions_beside(&columns, names, &constants)?, source)?
        }
        Filled::First => plan_source(planner, &columns, &[0], source)?,
        Filled::ByName(labels) => {
            let span = source.span();
            let rows = planner.query(source)?;
            let labelled = labels.apply(rows.schema().as_arrow());
            let names =
                labelled.fields().iter().map(|it| Ident::with_quote_and_span('"', span, it.name()));
            let names: Vec<_> = names.map(|name| ObjectName::from(vec![name])).collect();
            assign_all(rows, &columns, &positions_beside(&columns, &names, &constants)?)?
        }
    };
    if constants.is_empty() {
        return Ok(rows);
    }

    let constants =
        constants.into_iter().map(|it| lit(it.value).alias(columns.fields[it.column].name()));
    Ok(build::extend(rows, constants)?)
}

/// The positions of the listed columns, or of all that are not among the `constants`.
fn positions_beside(
    columns: &Columns<'_>,
    names: &[ObjectName],
    constants: &[Constant],
) -> Result<Vec<usize>> {
    let mut positions = columns.positions(names)?;
    let is_constant = |position: &usize| constants.iter().any(|it| it.column == *position);
    if let Some((name, _)) = names.iter().zip(&positions).find(|(_, at)| is_constant(at)) {
        let message = format!("the column {name} has its value in PARTITION; leave it out here");
        return Err(invalid_at(message, name.span()));
    }
    positions.retain(|position| !is_constant(position));
    Ok(positions)
}

/// The columns of `rows` as those at `positions`. The writer converts the values that need no rounding.
fn assign_all(
    rows: LogicalPlan,
    columns: &Columns<'_>,
    positions: &[usize],
) -> Result<LogicalPlan> {
    let mut values = Vec::new();
    for (given, &position) in rows.schema().iter().zip(positions) {
        let (mut value, field) = (Expr::Column(given.into()), &columns.fields[position]);
        let is_row = matches!(given.1.data_type(), DataType::Struct(members) if is_row(members));
        if is_row || is_rounded(field.data_type()) || *given.1.data_type() == UUID {
            value = columns.assign(value, position)?;
        }
        values.push(value.alias(field.name()));
    }
    Ok(LogicalPlanBuilder::from(rows).project(values)?.build()?)
}

/// A struct is left to the writer, which converts its members exactly.
fn is_rounded(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) => is_rounded(element.data_type()),
        other => other.is_numeric(),
    }
}

fn plan_source(
    planner: &Planner,
    columns: &Columns<'_>,
    positions: &[usize],
    source: Box<ast::Query>,
) -> Result<LogicalPlan> {
    let fields = positions.iter().map(|&position| &columns.fields[position]);
    let is_plain =
        source.with.is_none() && source.order_by.is_none() && source.limit_clause.is_none();
    if !is_plain || !matches!(*source.body, SetExpr::Values(_)) {
        let span = source.span();
        let rows = planner.query(source)?;
        check_count(rows.schema().fields().len(), positions.len(), span)?;
        return assign_all(rows, columns, positions);
    }
    // Each value goes straight to its column's type. A type common to all rows could lose digits.
    let (mut values, empty) = (Vec::new(), DFSchema::empty());
    if let SetExpr::Values(list) = *source.body {
        for row in list.rows {
            check_count(row.content.len(), positions.len(), row.opening_token.0.span)?;
            let cells = row.content.into_iter().zip(positions);
            let cells =
                cells.map(|(cell, &position)| columns.value(planner, position, cell, &empty));
            values.push(cells.collect::<Result<_>>()?);
        }
    }
    let fields: Vec<Field> = fields.map(|field| Field::clone(field).with_nullable(true)).collect();
    let schema = Arc::new(DFSchema::try_from(Schema::new(fields))?);
    Ok(LogicalPlan::Values(Values { schema, values }))
}
