//! The names of a result's columns. DataFusion names an expression after its plan, as in
//! `sum(lake.shop.orders.total) + Int64(1)`; a result shows the text of the expression instead.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::sql::sqlparser::ast::{Expr, Query, SelectItem, SetExpr};
use futures::StreamExt;

use super::select_items::written_name;

#[derive(Clone)]
enum Label {
    Text(String),
    /// A reference to a column, which keeps its own letter case, or to a field of a struct.
    Column(String),
    /// An item that can expand to several columns.
    Many,
}

/// One label for each item of the outermost `SELECT`.
#[derive(Clone, Default)]
pub(crate) struct Labels {
    items: Vec<Label>,
    /// `UNION BY NAME` can add columns after the items.
    is_combined: bool,
}

impl Labels {
    pub(crate) fn of(query: &Query) -> Self {
        let (mut body, mut is_combined) = (&*query.body, false);
        loop {
            body = match body {
                SetExpr::Query(query) => &query.body,
                SetExpr::SetOperation { left, .. } => {
                    is_combined = true;
                    left
                }
                SetExpr::Select(select) => {
                    return Self {
                        items: select.projection.iter().map(label).collect(),
                        is_combined,
                    };
                }
                _ => return Self::default(),
            }
        }
    }

    /// The planned columns under their labels. All are nullable, since optimisation can change that.
    pub(crate) fn apply(&self, planned: &Schema) -> SchemaRef {
        let written =
            |it: &FieldRef| Field::clone(it).with_name(written_name(it.name())).with_nullable(true);
        let mut fields: Vec<Field> = planned.fields().iter().map(written).collect();
        let rename = |(label, field): (&Label, &mut Field)| match label {
            Label::Column(name) if name.to_lowercase() == field.name().to_lowercase() => {}
            Label::Text(name) | Label::Column(name) => field.set_name(name),
            Label::Many => {}
        };
        let is_single = |label: &&Label| !matches!(label, Label::Many);
        self.items.iter().take_while(is_single).zip(&mut fields).for_each(rename);
        if !self.is_combined {
            let last = self.items.iter().rev().take_while(is_single);
            last.zip(fields.iter_mut().rev()).for_each(rename);
        }
        Arc::new(Schema::new(fields))
    }

    /// The same rows under these labels.
    pub(crate) fn rename(&self, rows: SendableRecordBatchStream) -> SendableRecordBatchStream {
        let schema = self.apply(&rows.schema());
        let renamed = Arc::clone(&schema);
        let rows = rows.map(move |batch| {
            let (_, columns, count) = batch?.into_parts();
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            Ok(RecordBatch::try_new_with_options(Arc::clone(&renamed), columns, &options)?)
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, rows))
    }
}

fn label(item: &SelectItem) -> Label {
    let (expr, alias) = match item {
        SelectItem::UnnamedExpr(expr) => (expr, None),
        SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias)),
        _ => return Label::Many,
    };
    match (expr, alias) {
        (Expr::Function(call), _) if call.name.to_string().to_lowercase().starts_with("unnest") => {
            Label::Many
        }
        (_, Some(alias)) => Label::Text(alias.value.clone()),
        (Expr::Identifier(name), _) => Label::Column(name.value.clone()),
        (Expr::CompoundIdentifier(parts), _) => {
            parts.last().map_or(Label::Many, |name| Label::Column(name.value.clone()))
        }
        _ => Label::Text(expr.to_string()),
    }
}
