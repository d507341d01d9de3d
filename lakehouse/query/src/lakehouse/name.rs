//! Table and namespace names, and how a request's defaults complete them.
//! The levels of a nested namespace are separate identifiers after a catalog's name, or one identifier with dots.

use std::fmt;

use nilas_iceberg::catalog as rest;

use super::Lakehouse;
use crate::error::{ErrorKind, QueryError, Result};

/// A complete name has to fit into the path of a request to the catalog.
const NAME_BYTES_MAX: usize = 2048;

/// A table's complete name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TableName {
    /// The name of a `[[catalog]]`.
    pub catalog: String,
    /// The namespace's levels, outermost first.
    pub namespace: Vec<String>,
    /// The name within the namespace.
    pub table: String,
}

/// What a request gives for names without a catalog or a namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameDefaults {
    /// The catalog.
    pub catalog: Option<String>,
    /// The namespace, with dots between its levels.
    pub schema: Option<String>,
}

impl TableName {
    pub(super) fn in_catalog(&self) -> rest::TableName {
        let namespace = rest::Namespace(self.namespace.clone());
        rest::TableName { namespace, name: self.table.clone() }
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.catalog, self.namespace.join("."), self.table)
    }
}

impl Lakehouse {
    /// Completes `table`, `namespace.table` or `catalog.namespace.table`.
    pub(crate) fn table_name(
        &self,
        parts: &[String],
        defaults: &NameDefaults,
    ) -> Result<TableName> {
        table_name(&self.catalogs(), parts, defaults)
    }

    /// The same for a name in a URL. Letter case is kept, and a part in double quotes may contain dots.
    pub(crate) fn parse_table_name(
        &self,
        dotted: &str,
        defaults: &NameDefaults,
    ) -> Result<TableName> {
        self.table_name(&split(dotted)?, defaults)
    }

    /// Completes `namespace` or `catalog.namespace` to a catalog and levels. No parts mean the default namespace.
    pub(crate) fn namespace_name(
        &self,
        parts: &[String],
        defaults: &NameDefaults,
    ) -> Result<(String, Vec<String>)> {
        namespace_name(&self.catalogs(), parts, defaults)
    }
}

fn table_name(catalogs: &[String], parts: &[String], defaults: &NameDefaults) -> Result<TableName> {
    let (table, outer) = parts.split_last().ok_or_else(|| invalid("a table name is missing"))?;
    check(parts)?;
    if outer.is_empty() && defaults.schema.is_none() {
        return Err(ErrorKind::NotFound.error(format!(
            "the table {table} was not found, because its name has no namespace; write \
             namespace.{table}, or give the request a default schema"
        )));
    }
    let (catalog, namespace) = namespace_name(catalogs, outer, defaults)?;
    Ok(TableName { catalog, namespace, table: table.clone() })
}

fn namespace_name(
    catalogs: &[String],
    parts: &[String],
    defaults: &NameDefaults,
) -> Result<(String, Vec<String>)> {
    let (catalog, levels) = match parts {
        [] => (defaults.catalog.as_ref(), defaults.schema.as_slice()),
        [_] => (defaults.catalog.as_ref(), parts),
        [catalog, levels @ ..] => (Some(catalog), levels),
    };
    let catalog = match (catalog, catalogs) {
        (Some(named), _) if catalogs.contains(named) => named,
        (Some(named), _) => return Err(unknown_catalog(named, catalogs)),
        (None, [only]) => only,
        (None, []) => {
            let message = "no catalog is configured; add a [[catalog]] to the configuration";
            return Err(ErrorKind::NotFound.error(message));
        }
        (None, _) => {
            return Err(invalid(format!(
                "several catalogs are configured ({}); begin the name with one of them, or give \
                 the request a default catalog",
                catalogs.join(", ")
            )));
        }
    };
    let levels: Vec<String> =
        levels.iter().flat_map(|level| level.split('.')).map(str::to_owned).collect();
    if levels.is_empty() {
        return Err(invalid("name a namespace, or give the request a default schema"));
    }
    check(&levels)?;
    Ok((catalog.clone(), levels))
}

pub(super) fn unknown_catalog(name: &str, catalogs: &[String]) -> QueryError {
    let known = if catalogs.is_empty() { "none".to_owned() } else { catalogs.join(", ") };
    ErrorKind::NotFound.error(format!("the catalog {name} does not exist; configured: {known}"))
}

/// Control characters include the protocol's separator of levels, which would make two names mean one table.
fn check(parts: &[String]) -> Result<()> {
    if parts.iter().map(String::len).sum::<usize>() > NAME_BYTES_MAX {
        return Err(invalid(format!("a name may have at most {NAME_BYTES_MAX} bytes")));
    }
    if parts.iter().any(|part| part.is_empty() || part.contains(char::is_control)) {
        let name = parts.join(".");
        return Err(invalid(format!("the name {name:?} has an empty part or a control character")));
    }
    Ok(())
}

/// Splits at the dots outside double quotes. Within quotes, two quotes stand for one.
fn split(dotted: &str) -> Result<Vec<String>> {
    let (mut parts, mut part, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = dotted.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => part.push('"'),
            '"' => is_quoted = !is_quoted,
            '.' if !is_quoted => parts.push(std::mem::take(&mut part)),
            other => part.push(other),
        }
    }
    if is_quoted {
        return Err(invalid(format!("the name {dotted} has an unclosed double quote")));
    }
    parts.push(part);
    Ok(parts)
}

fn invalid(message: impl Into<String>) -> QueryError {
    ErrorKind::InvalidInput.error(message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resolve(catalogs: &[&str], dotted: &str, defaults: &NameDefaults) -> Result<TableName> {
        let catalogs: Vec<String> = catalogs.iter().map(|&name| name.to_owned()).collect();
        table_name(&catalogs, &split(dotted)?, defaults)
    }

    #[test]
    fn defaults_complete_only_what_a_name_leaves_out() {
        let defaults = NameDefaults { catalog: Some("b".into()), schema: Some("x.y".into()) };
        for (dotted, catalog, namespace) in [
            ("t", "b", &["x", "y"][..]),
            ("a.t", "b", &["a"]),
            ("a.n.t", "a", &["n"]),
            ("a.n.m.t", "a", &["n", "m"]),
            ("\"n.m\".t", "b", &["n", "m"]),
        ] {
            let name = resolve(&["a", "b"], dotted, &defaults).unwrap();
            assert_eq!((name.catalog.as_str(), name.table.as_str()), (catalog, "t"));
            assert_eq!(name.namespace, namespace);
        }
    }

    #[test]
    fn incomplete_and_malformed_names_are_refused() {
        let kind = |dotted| resolve(&["a", "b"], dotted, &Default::default()).unwrap_err().kind;
        for dotted in ["n.t", "", "a..t", "a.n.", "a.\"n.t", "a.n\u{1f}m.t"] {
            assert_eq!(kind(dotted), ErrorKind::InvalidInput, "{dotted}");
        }
        assert_eq!([kind("t"), kind("c.n.t")], [ErrorKind::NotFound; 2]);
    }

    proptest! {
        #[test]
        fn quoted_parts_are_split_unchanged(parts in prop::collection::vec("[a.\" é]{0,6}", 1..5)) {
            let quote = |part: &String| format!("\"{}\"", part.replace('"', "\"\""));
            let dotted = parts.iter().map(quote).collect::<Vec<_>>().join(".");
            prop_assert_eq!(split(&dotted).unwrap(), parts);
        }

        #[test]
        fn a_resolved_name_has_no_empty_part(dotted in "[a.\"\\x1f]{0,10}") {
            if let Ok(name) = resolve(&["a"], &dotted, &NameDefaults::default()) {
                prop_assert!(!name.table.is_empty() && !name.namespace.is_empty());
                prop_assert!(name.namespace.iter().all(|level| !level.is_empty()));
            }
        }
    }
}
