//! Makes column names and aliases case-insensitive, as in DuckDB, Spark and Trino.
//! DataFusion compares names exactly, so every identifier of a statement is given one spelling: that of the
//! first column with the name, or else its first use. Tables that spell the name otherwise are scanned under it too.

use std::ops::ControlFlow;

use datafusion::arrow::datatypes::{DataType, Fields};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, Select, SelectItem, Value, VisitMut, VisitorMut,
};
use nilas_base::{HashMap, HashSet};

use super::{located, walk};
use crate::error::{ErrorKind, QueryError, Result};

/// Ends the name under which a select item is planned. Results and messages leave it out.
pub const HIDDEN: &str = "$alias";

/// The spellings in one statement.
#[derive(Debug, Default)]
pub struct Spellings {
    /// By the name in lower case.
    chosen: HashMap<String, String>,
    /// Names that keep their spelling if quoted: fields of structs, and columns of one table that differ only in case.
    exact: HashSet<String>,
}

impl Spellings {
    /// Chooses the spellings of the columns of `tables`, then respells `node`.
    pub fn apply(tables: &[Fields], node: &mut impl VisitMut) -> Self {
        let mut spellings = Self::default();
        for fields in tables {
            let mut seen = HashMap::default();
            for name in fields.iter().map(|field| field.name()) {
                if let Some(other) = seen.insert(name.to_lowercase(), name) {
                    spellings.exact.extend([name.clone(), other.clone()]);
                    spellings.choose(&name.to_lowercase());
                }
            }
        }
        let columns = || tables.iter().flat_map(|fields| fields.iter());
        for column in columns() {
            spellings.choose(column.name());
        }
        for column in columns() {
            spellings.add_nested(column.data_type());
        }
        let _ = walk::edit(node, &mut spellings);
        spellings
    }

    fn choose(&mut self, name: &str) -> &String {
        self.chosen.entry(name.to_lowercase()).or_insert_with(|| name.to_owned())
    }

    fn add_nested(&mut self, data_type: &DataType) {
        match data_type {
            DataType::Struct(fields) => {
                for field in fields {
                    if self.choose(field.name()) != field.name() {
                        self.exact.insert(field.name().clone());
                    }
                    self.add_nested(field.data_type());
                }
            }
            DataType::List(item) => self.add_nested(item.data_type()),
            DataType::Map(entries, _) => {
                if let DataType::Struct(fields) = entries.data_type() {
                    fields.iter().for_each(|field| self.add_nested(field.data_type()));
                }
            }
            _ => {}
        }
    }

    /// The name under which a column of a table with these `fields` is planned.
    pub fn column<'a>(&'a self, fields: &Fields, name: &'a str) -> &'a str {
        let lower = name.to_lowercase();
        let alike = fields.iter().filter(|field| field.name().to_lowercase() == lower);
        match self.chosen.get(&lower) {
            Some(chosen) if chosen != name && alike.count() == 1 => chosen,
            _ => name,
        }
    }
}

impl VisitorMut for Spellings {
    type Break = QueryError;

    /// An alias comes first, so that `COUNT(*) AS count` is not spelled like the function.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<QueryError> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.choose(&alias.value);
            }
        }
        ControlFlow::Continue(())
    }

    /// In `(value).member`, DataFusion takes the member's name only as a string.
    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<QueryError> {
        if let Expr::CompoundFieldAccess { root, access_chain } = expr
            && matches!(**root, Expr::Nested(_))
        {
            for access in access_chain {
                if let AccessExpr::Dot(Expr::Identifier(name)) = access {
                    let name = Value::SingleQuotedString(name.value.clone());
                    *access = AccessExpr::Dot(Expr::value(name));
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_ident(&mut self, ident: &mut Ident) -> ControlFlow<QueryError> {
        // Keys of struct literals are identifiers in single quotes.
        let is_kept = ident.quote_style == Some('\'')
            || ident.quote_style.is_some() && self.exact.contains(&ident.value);
        let chosen = self.choose(&ident.value);
        if !is_kept {
            ident.value.clone_from(chosen);
        }
        ControlFlow::Continue(())
    }
}

/// The position of the column that `name` refers to.
pub fn column_index(fields: &Fields, name: &Ident) -> Result<usize> {
    let lower = name.value.to_lowercase();
    let alike: Vec<usize> =
        (0..fields.len()).filter(|&index| fields[index].name().to_lowercase() == lower).collect();
    let wanted = if name.quote_style.is_some() { &name.value } else { &lower };
    let found = alike.iter().find(|&&index| alike.len() == 1 || fields[index].name() == wanted);
    found.copied().ok_or_else(|| {
        let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
        let message = format!("there is no column {name}; the columns are {}", names.join(", "));
        located(ErrorKind::InvalidSql.error(message), name.span)
    })
}
