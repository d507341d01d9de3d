//! Names of tables and definitions of columns as users write them, and their safe form in SQL.
//! Neither can be a parameter of a statement, so names are quoted and definitions are checked.

use std::fmt;
use std::str::FromStr;

use nilas_iceberg::catalog as rest;
use serde::{Deserialize, Serialize};

/// The namespace of the platform's own tables.
const SYSTEM_NAMESPACE: &str = "nilas_sys";
/// How the namespaces of `nilas check` begin.
pub(crate) const SCRATCH_NAMESPACE_PREFIX: &str = "nilas_check_";

/// A table's name, in the catalog's letter case. Its text is that of the table routes of `nilas-query`:
/// `NAMESPACE.TABLE` or `CATALOG.NAMESPACE.TABLE`, where a part with dots has double quotes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct TableName {
    /// `None` is the first `[[catalog]]`.
    pub catalog: Option<String>,
    /// The levels, outermost first.
    pub namespace: Vec<String>,
    pub table: String,
}

impl TableName {
    /// One of the platform's own tables.
    pub fn system(table: &str) -> TableName {
        TableName { catalog: None, namespace: vec![SYSTEM_NAMESPACE.into()], table: table.into() }
    }

    /// Whether it is in one of the platform's namespaces. Some catalogs ignore letter case.
    pub fn is_system(&self) -> bool {
        self.namespace.first().is_some_and(|level| {
            level.eq_ignore_ascii_case(SYSTEM_NAMESPACE)
                || level.starts_with(SCRATCH_NAMESPACE_PREFIX)
        })
    }

    /// The name for a request to its catalog.
    pub fn in_catalog(&self) -> rest::TableName {
        rest::TableName {
            namespace: rest::Namespace(self.namespace.clone()),
            name: self.table.clone(),
        }
    }

    /// The name for a statement.
    pub fn sql(&self) -> String {
        format!("{}.{}", self.namespace_sql(), quoted(&self.table))
    }

    /// The name of its namespace for a statement.
    pub fn namespace_sql(&self) -> String {
        let namespace = quoted(&self.namespace.join("."));
        match &self.catalog {
            Some(catalog) => format!("{}.{namespace}", quoted(catalog)),
            None => namespace,
        }
    }
}

/// Quotes an argument of a command that a message shows.
pub(crate) fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl fmt::Display for TableName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = self.namespace.join(".");
        let parts = self.catalog.iter().chain([&namespace, &self.table]);
        let parts = parts.map(|it| if it.contains(['.', '"']) { quoted(it) } else { it.clone() });
        formatter.write_str(&parts.collect::<Vec<_>>().join("."))
    }
}

impl FromStr for TableName {
    type Err = String;

    fn from_str(text: &str) -> Result<TableName, String> {
        let invalid = || format!("{text:?} is not a table's name; write NAMESPACE.TABLE");
        let mut parts = Vec::new();
        let mut rest = text;
        let table = loop {
            let (part, after) = identifier(rest, |it| it == '.').ok_or_else(invalid)?;
            if after.is_empty() {
                break part;
            }
            parts.push(part);
            rest = after.strip_prefix('.').ok_or_else(invalid)?;
        };
        let catalog = (parts.len() > 1).then(|| parts.remove(0));
        let namespace: Vec<String> = parts.join(".").split('.').map(str::to_owned).collect();
        if namespace.iter().any(String::is_empty) || text.contains(char::is_control) {
            return Err(invalid());
        }
        Ok(TableName { catalog, namespace, table })
    }
}

impl TryFrom<String> for TableName {
    type Error = String;

    fn try_from(text: String) -> Result<TableName, String> {
        text.parse()
    }
}

impl From<TableName> for String {
    fn from(name: TableName) -> String {
        name.to_string()
    }
}

fn quoted(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}

/// Splits off an identifier that is not empty. It ends at its closing quote, or else before `is_end`.
fn identifier(text: &str, is_end: fn(char) -> bool) -> Option<(String, &str)> {
    let (name, rest) = match text.strip_prefix('"') {
        Some(inner) => {
            let end = inner.replace("\"\"", "__").find('"')?;
            (inner[..end].replace("\"\"", "\""), &inner[end + 1..])
        }
        None => {
            let end = text.find(|it| is_end(it) || it == '"').unwrap_or(text.len());
            (text[..end].to_owned(), &text[end..])
        }
    };
    (!name.is_empty()).then_some((name, rest))
}

/// The name and the rest of a definition such as `amount decimal(18,2) NOT NULL`. It refuses text that could reach
/// beyond one column of `CREATE TABLE`; `nilas-query` checks the type.
pub(crate) fn split_column(definition: &str) -> Result<(String, &str), String> {
    match identifier(definition.trim(), |it| !it.is_alphanumeric() && it != '_') {
        Some((name, rest)) if rest.starts_with(' ') && is_self_contained(definition) => {
            Ok((name, rest))
        }
        _ => Err(format!(
            "{definition:?} is not one column; give its name and SQL type, as in \"amount \
             decimal(18,2)\", with double quotes around an unusual name"
        )),
    }
}

/// Whether all quotes and brackets are closed, commas are within them, and nothing starts a comment or an escape.
pub(crate) fn is_self_contained(sql: &str) -> bool {
    let mut closers = Vec::new();
    for character in sql.chars() {
        match (closers.last(), character) {
            (_, '\\') => return false,
            (Some(closer), _) if *closer == character => drop(closers.pop()),
            (Some('"' | '\''), _) | (Some(_), ',' | ':') | (_, ' ' | '_') => {}
            (_, '"' | '\'') => closers.push(character),
            (_, '(') => closers.push(')'),
            (_, '<') => closers.push('>'),
            (_, '[') => closers.push(']'),
            _ if character.is_alphanumeric() => {}
            _ => return false,
        }
    }
    closers.is_empty()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_split_as_the_table_routes_split_them() {
        for (text, sql) in [
            ("shop.Orders", r#""shop"."Orders""#),
            ("lake.a.b.t", r#""lake"."a.b"."t""#),
            (r#""a.b"."t"";""#, r#""a.b"."t"";""#),
        ] {
            assert_eq!(text.parse::<TableName>().unwrap().sql(), sql);
        }
        for text in ["", "t", "a.", ".t", "a..t", "\"a.\".t", "a.\"t", "a.t\"x\"", "a\u{1f}b.t"] {
            assert!(text.parse::<TableName>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_definition_cannot_reach_beyond_its_column() {
        assert_eq!(
            split_column("m map<string, decimal(9,2)[]> COMMENT 'it''s; )'").unwrap().0,
            "m"
        );
        assert_eq!(split_column("\"unit (€)\" double").unwrap().0, "unit (€)");
        for text in ["", "id", "id: int", "a int, b int", "a int) AS (b", "a int --", "a int '"] {
            assert!(split_column(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_name_survives_its_text_and_its_sql(
            catalog in prop::option::of("[aB.\" é]{1,4}"),
            namespace in prop::collection::vec("[aB\" é]{1,4}", 1..4),
            table in "[aB.\" é]{1,4}",
        ) {
            let name = TableName { catalog, namespace, table };
            prop_assert_eq!(&name.to_string().parse::<TableName>().unwrap(), &name);
            prop_assert_eq!(&name.sql().parse::<TableName>().unwrap(), &name);
        }
    }
}
