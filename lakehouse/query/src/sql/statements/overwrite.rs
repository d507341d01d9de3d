//! The `PARTITION` clause of `INSERT OVERWRITE`, which says what the new rows replace.

use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Ident, Spanned};
use iceberg::spec::{PartitionField, Transform};

use super::insert::Columns;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::service::Query;
use crate::sql::planning::planner::{Parameters, Planner};
use crate::sql::syntax::spelling::column_index;
use crate::sql::syntax::{invalid_at, located};
use crate::write::{self, Scope};

/// The names in the clause, each with its value if it has one. Without the clause there are none.
#[derive(Default)]
pub(crate) struct PartitionClause(Vec<(Ident, Option<ScalarValue>)>);

/// A column whose value the clause gives.
pub(crate) struct Constant {
    /// Its position in the table.
    pub column: usize,
    /// The index of its field in the partition spec.
    field: usize,
    /// In the column's type.
    pub value: ScalarValue,
}

impl PartitionClause {
    /// Computes the values, once for all runs of the statement.
    pub(crate) fn evaluate(query: &Query, parameters: &Parameters, items: &[Expr]) -> Result<Self> {
        let evaluate = |item: &Expr| {
            let invalid = || {
                let message = "PARTITION takes `column = constant` or `column`";
                invalid_at(message, item.span())
            };
            let (name, value) = match item {
                Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => (&**left, Some(right)),
                name => (name, None),
            };
            let Expr::Identifier(name) = name else { return Err(invalid()) };
            let Some(value) = value else { return Ok((name.clone(), None)) };
            let value = match Planner::new(query, parameters).constant(Expr::clone(value)) {
                Ok(Some(value)) => value,
                // The statement is only described.
                _ if parameters.is_none() => ScalarValue::Null,
                Ok(None) => return Err(invalid()),
                Err(error) => return Err(error),
            };
            Ok((name.clone(), Some(value)))
        };
        Ok(Self(items.iter().map(evaluate).collect::<Result<_>>()?))
    }

    /// Checks the names against the table's partition spec, and returns the columns that have a value.
    pub(crate) fn constants(&self, table: &Table) -> Result<Vec<Constant>> {
        let columns = Columns::of(table)?.fields;
        let sources = table.metadata.current_schema().as_struct().fields();
        let fields = table.metadata.default_partition_spec().fields();
        let mut constants = Vec::<Constant>::new();
        for (name, value) in &self.0 {
            let column = column_index(&columns, name).ok();
            let is_named = |field: &PartitionField| match column {
                _ if field.transform == Transform::Void => false,
                Some(column) => sources[column].id == field.source_id,
                None => field.name.to_lowercase() == name.value.to_lowercase(),
            };
            if !fields.iter().any(is_named) {
                return Err(invalid_at(
                    format!("{} is not partitioned by {name}", table.name),
                    name.span,
                ));
            }
            let Some(value) = value else { continue };
            let field =
                fields.iter().position(|it| is_named(it) && it.transform == Transform::Identity);
            let (Some(column), Some(field)) = (column, field) else {
                let message = format!(
                    "only a column that is itself a partition field takes a value; write \
                     PARTITION ({name}) to replace the partitions that get new rows"
                );
                return Err(invalid_at(message, name.span));
            };
            if constants.iter().any(|earlier| earlier.column == column) {
                return Err(invalid_at(format!("the column {name} is assigned twice"), name.span));
            }
            // A rounded value would replace a partition that the statement does not name.
            let value = write::cast(
                &value.to_array()?,
                columns[column].data_type(),
                columns[column].name(),
            );
            let value = value.map_err(|error| located(error, name.span))?;
            let value = ScalarValue::try_from_array(&value, 0)?;
            constants.push(Constant { column, field, value });
        }
        Ok(constants)
    }

    /// What the statement replaces in `table`.
    pub(crate) fn scope(&self, table: &Table) -> Result<Scope> {
        let constants = self.constants(table)?;
        Ok(if self.0.is_empty() {
            Scope::Table
        } else if constants.len() < self.0.len() {
            Scope::Written
        } else {
            Scope::Values(constants.into_iter().map(|it| (it.field, it.value)).collect())
        })
    }
}
