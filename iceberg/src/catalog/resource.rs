//! The inverse of `route`: which resource a client's request addresses, and which tables a mutation changes.
//! Anything unrecognised is `Other`, of which nothing may be assumed.

use serde::Deserialize;

use super::percent::decode;
use super::route::SEPARATOR_DEFAULT;
use super::{Namespace, TableName};

/// A resource of the REST catalog API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    /// `/v1/config`.
    Config,
    /// An endpoint whose POST changes no catalog state: tokens, metrics reports, request signing.
    Stateless,
    /// A namespace, a view, or a list of either.
    Metadata,
    /// A namespace's tables: list, create or register.
    Tables(Namespace),
    /// One table: load, commit or drop.
    Table(TableName),
    /// A table's credentials or scan plans, which may carry credentials.
    TableAccess {
        /// The path of the table itself.
        table_path: String,
    },
    /// A rename or a multi-table transaction; the body names the tables.
    SeveralTables,
    /// Anything else under `/v1`.
    Other,
}

#[derive(Deserialize)]
struct Identifier {
    namespace: Vec<String>,
    name: String,
}

#[derive(Deserialize)]
struct TableChange {
    identifier: Identifier,
}

#[derive(Deserialize)]
struct MutationBody {
    name: Option<String>,
    source: Option<Identifier>,
    destination: Option<Identifier>,
    #[serde(default, rename = "table-changes")]
    table_changes: Vec<TableChange>,
}

impl Resource {
    /// Classifies a path, given the server's `namespace-separator`. `None` if it is outside `/v1`, or if a server
    /// that normalises paths could take it to be.
    pub fn parse(path: &str, separator: Option<&str>) -> Option<Resource> {
        let segments: Vec<&str> = path.strip_prefix("/v1/")?.split('/').collect();
        if has_parent_segment(path) {
            return None;
        }
        let Some(at) = segments.iter().position(|segment| *segment == "namespaces") else {
            return Some(match segments[..] {
                ["config"] => Resource::Config,
                ["oauth", "tokens"] | [.., "s3", "sign"] | [.., "s3sign", _] => Resource::Stateless,
                [.., "tables", "rename"] | [.., "transactions", "commit"] => {
                    Resource::SeveralTables
                }
                _ => Resource::Other,
            });
        };
        let separator = decode(separator.unwrap_or(SEPARATOR_DEFAULT));
        let namespace =
            |levels| Namespace(decode(levels).split(&separator).map(str::to_owned).collect());
        Some(match segments[at + 1..] {
            [] | [_] | [_, "views"] | [_, "views", _] => Resource::Metadata,
            [levels, "tables" | "register"] | [levels, "tables", ""] => {
                Resource::Tables(namespace(levels))
            }
            [levels, "tables", name] => {
                Resource::Table(TableName { namespace: namespace(levels), name: decode(name) })
            }
            [_, "tables", _, "metrics" | "sign"] => Resource::Stateless,
            [_, "tables", _, "credentials" | "plan" | "tasks", ..] => Resource::TableAccess {
                table_path: format!("/v1/{}", segments[..at + 4].join("/")),
            },
            _ => Resource::Other,
        })
    }

    /// The tables that a POST or DELETE with this body changes; `None` if it may change anything.
    pub fn changed_tables(&self, body: &[u8]) -> Option<Vec<TableName>> {
        let parse = || serde_json::from_slice::<MutationBody>(body).ok();
        match self {
            Resource::Stateless | Resource::TableAccess { .. } => Some(Vec::new()),
            Resource::Table(table) => Some(vec![table.clone()]),
            Resource::Tables(namespace) => {
                Some(vec![TableName { namespace: namespace.clone(), name: parse()?.name? }])
            }
            Resource::SeveralTables => {
                let MutationBody { source, destination, table_changes, .. } = parse()?;
                let changes = table_changes.into_iter().map(|change| change.identifier);
                let tables: Vec<TableName> = (changes.chain(source).chain(destination))
                    .map(|it| TableName { namespace: Namespace(it.namespace), name: it.name })
                    .collect();
                (!tables.is_empty()).then_some(tables)
            }
            Resource::Config | Resource::Metadata | Resource::Other => None,
        }
    }
}

/// Decodes only the escapes that matter, so that invalid UTF-8 elsewhere cannot hide one.
fn has_parent_segment(path: &str) -> bool {
    let escapes = [("%25", "%"), ("%2e", "."), ("%2f", "/"), ("%5c", "/"), ("%3b", ";")];
    let decoded =
        escapes.iter().fold(path.to_lowercase(), |path, (from, to)| path.replace(from, to));
    decoded.split(['/', '\\', ';']).any(|segment| segment == "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_the_api() {
        for path in ["/", "/admin", "/v1/../a", "/v1/%2E%2e/a", "/v1/..;/a", "/v1/%ff%2F..%2Fa"] {
            assert_eq!(Resource::parse(path, None), None, "{path}");
        }
    }

    #[test]
    fn a_mutation_names_the_tables_it_changes() {
        let rename = r#"{"source": {"namespace": ["a"], "name": "t"},
                         "destination": {"namespace": ["b"], "name": "u"}}"#;
        let transaction =
            r#"{"table-changes": [{"identifier": {"namespace": ["a"], "name": "t"}}]}"#;
        for (path, body, expected) in [
            ("/v1/p/q/namespaces/a%1Fb/tables/t%2Fu", "", Some("a.b.t/u")),
            ("/v1/namespaces/a/tables/rename", "", Some("a.rename")),
            ("/v1/namespaces/a/tables/metrics", "", Some("a.metrics")),
            ("/v1/namespaces/a/tables/t/metrics", "", Some("")),
            ("/v1/oauth/tokens", "", Some("")),
            ("/v1/namespaces/a/register", r#"{"name": "t"}"#, Some("a.t")),
            ("/v1/p/tables/rename", rename, Some("a.t b.u")),
            ("/v1/transactions/commit", transaction, Some("a.t")),
            ("/v1/transactions/commit", "{}", None),
            ("/v1/namespaces/a", "", None),
            ("/v1/unknown", "", None),
        ] {
            let tables = Resource::parse(path, None).unwrap().changed_tables(body.as_bytes());
            let names =
                tables.map(|it| it.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            assert_eq!(names.as_deref(), expected, "{path}");
        }
    }
}
