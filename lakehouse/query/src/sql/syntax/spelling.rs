//! Makes column names and aliases case-insensitive, as in DuckDB, Spark and Trino.
//! DataFusion compares names exactly, so every identifier of a statement is given one spelling: that of the
//! first column with the name, or else its first use. Tables that spell the name otherwise are scanned under it too.

use datafusion::arrow::datatypes::{DataType, Fields};
use datafusion::sql::sqlparser::ast::{AccessExpr, Expr, Ident, SelectItem, Value, VisitMut};
use nilas_base::{HashMap, HashSet};

use super::invalid_at;
use super::walk::{self, Step};
use crate::error::Result;

/// Ends the name under which a select item is planned. Results and messages leave it out.
pub(crate) const HIDDEN: &str = "$alias";

/// The spellings in one statement.
#[derive(Debug, Default)]
pub(crate) struct Spellings {
    /// By the name in lower case.
    chosen: HashMap<String, String>,
    /// Names that keep their spelling if quoted: fields of structs, and columns of one table that differ only in case.
    exact: HashSet<String>,
}

impl Spellings {
    /// Chooses the spellings of the columns of `tables`, then respells `node`.
    pub(crate) fn apply(tables: &[Fields], node: &mut impl VisitMut) -> Self {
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
        walk::edit(node, |step| spellings.respell(step));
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
    pub(crate) fn column<'a>(&'a self, fields: &Fields, name: &'a str) -> &'a str {
        let lower = name.to_lowercase();
        let alike = fields.iter().filter(|field| field.name().to_lowercase() == lower);
        match self.chosen.get(&lower) {
            Some(chosen) if chosen != name && alike.count() == 1 => chosen,
            _ => name,
        }
    }

    fn respell(&mut self, step: Step) {
        match step {
            // An alias comes first, so that `COUNT(*) AS count` is not spelled like the function.
            Step::EnterSelect(select) => {
                for item in &select.projection {
                    if let SelectItem::ExprWithAlias { alias, .. } = item {
                        self.choose(&alias.value);
                    }
                }
            }
            // In `(value).member`, DataFusion takes the member's name only as a string.
            Step::LeaveExpr(Expr::CompoundFieldAccess { root, access_chain })
                if matches!(**root, Expr::Nested(_)) =>
            {
                for access in access_chain {
                    if let AccessExpr::Dot(Expr::Identifier(name)) = access {
                        let name = Value::SingleQuotedString(name.value.clone());
                        *access = AccessExpr::Dot(Expr::value(name));
                    }
                }
            }
            Step::Name(ident) => {
                // Keys of struct literals are identifiers in single quotes.
                let is_kept = ident.quote_style == Some('\'')
                    || ident.quote_style.is_some() && self.exact.contains(&ident.value);
                let chosen = self.choose(&ident.value);
                if !is_kept {
                    ident.value.clone_from(chosen);
                }
            }
            _ => {}
        }
    }
}

/// The position of the column that `name` refers to.
pub(crate) fn column_index(fields: &Fields, name: &Ident) -> Result<usize> {
    let lower = name.value.to_lowercase();
    let alike: Vec<usize> =
        (0..fields.len()).filter(|&index| fields[index].name().to_lowercase() == lower).collect();
    let wanted = if name.quote_style.is_some() { &name.value } else { &lower };
    let found = alike.iter().find(|&&index| alike.len() == 1 || fields[index].name() == wanted);
    found.copied().ok_or_else(|| {
        let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
        let message = format!("there is no column {name}; the columns are {}", names.join(", "));
        invalid_at(message, name.span)
    })
}
