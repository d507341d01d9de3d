//! Finds the tables that a statement reads, with their time travel clauses, and tells them from `WITH` queries.
//! DataFusion ignores `AS OF`, so each clause is taken out and replaced by the number of its reference.

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Query as SqlQuery, Spanned, TableAlias, TableFactor,
    TableFunctionArgs, TableVersion, Value, ValueWithSpan, VisitMut,
};
use datafusion::sql::sqlparser::tokenizer::Span;

use super::calls::{self, Constants};
use super::information_schema::{self, Listing};
use crate::error::Result;
use crate::lakehouse::{NameDefaults, TableName};
use crate::search::{Call, parse_name};
use crate::service::Query;
use crate::sql::rewrites::{restate, selects};
use crate::sql::syntax::walk::{self, Step};
use crate::sql::syntax::{invalid_at, located, unsupported_at};

/// Tables and subqueries in `FROM`, with `WITH` queries expanded. Planning cannot be cancelled, and takes time for each.
const RELATIONS_MAX: usize = 1000;
/// Precedes the depth in the name of a `WITH` query that hides another, which DataFusion would refuse.
const NESTED: &str = "$nested:";
const METADATA_TABLES: [&str; 4] = ["snapshots", "files", "refs", "history"];

/// One use of a table.
pub(crate) struct Reference {
    pub name: TableName,
    pub view: View,
    pub span: Span,
    /// The table function that reads the table, if one does.
    pub call: Option<Call>,
}

/// What is read of a table.
#[derive(PartialEq)]
pub(crate) enum View {
    Current,
    /// `"table@name"`.
    Named(String),
    /// `"table$snapshots"` and the like.
    Metadata(&'static str),
    /// A table of `information_schema`.
    Listing(Listing),
    /// `nilas_sys.journal`.
    Journal,
    Version(Box<Expr>),
    Time(Box<Expr>),
}

/// An identifier as the catalog spells it: in lower case unless quoted.
pub(crate) fn catalog_spelling(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

fn parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| part.as_ident()).map(catalog_spelling).collect()
}

/// The catalog and namespace that `name` refers to, or the default ones.
pub(crate) fn namespace(query: &Query, name: Option<&ObjectName>) -> Result<(String, Vec<String>)> {
    let parts = name.map(parts).unwrap_or_default();
    let found = query.service.lakehouse.namespace_name(&parts, &query.options.defaults);
    found.map_err(|error| located(error, name.map_or(Span::empty(), Spanned::span)))
}

/// The table that `name` refers to, and what its suffix selects.
pub(crate) fn reference(query: &Query, name: &ObjectName) -> Result<Reference> {
    resolve(query, name, &query.options.defaults)
}

fn resolve(query: &Query, name: &ObjectName, defaults: &NameDefaults) -> Result<Reference> {
    let (mut parts, mut view, span) = (parts(name), View::Current, name.span());
    if matches!(&parts[..], [only] if only.contains("://")) {
        let message = "a file is not a table; use read_parquet('...'), read_csv or read_json";
        return Err(invalid_at(message, span));
    }
    let found =
        information_schema::find(query, &parts, defaults).map_err(|error| located(error, span))?;
    if let Some((name, listing)) = found {
        return Ok(Reference { name, view: View::Listing(listing), span, call: None });
    }
    if let Some(last) = parts.last_mut() {
        let suffix = last.rsplit_once('$').map(|(_, suffix)| suffix);
        if let Some(kind) = METADATA_TABLES.into_iter().find(|kind| suffix == Some(kind)) {
            last.truncate(last.len() - kind.len() - 1);
            view = View::Metadata(kind);
        } else if let Some(at) = last.find('@') {
            view = View::Named(last[at + 1..].to_owned());
            last.truncate(at);
        }
    }
    let name = query.service.lakehouse.table_name(&parts, defaults);
    let name = name.map_err(|error| located(error, span))?;
    if view == View::Current && name.is_journal() {
        view = View::Journal;
    }
    Ok(Reference { name, view, span, call: None })
}

/// The table that a statement changes.
pub(crate) fn target(query: &Query, name: &ObjectName) -> Result<TableName> {
    let Reference { name, view, span, .. } = reference(query, name)?;
    if view != View::Current {
        let message = "a branch, tag or metadata table cannot be changed by this statement; name the table itself";
        return Err(unsupported_at(message, span));
    }
    Ok(name)
}

/// The table whose rows a statement changes, and the branch if `name` has one.
pub(crate) fn branch_target(
    query: &Query,
    name: &ObjectName,
) -> Result<(TableName, Option<String>)> {
    match reference(query, name)? {
        Reference { name, view: View::Named(branch), .. } => Ok((name, Some(branch))),
        _ => Ok((target(query, name)?, None)),
    }
}

/// The references in `node`, in the order of the text. Each gets its full name and its number.
/// Also returns the number of the target, if `node` is a write.
pub(crate) fn take_references(
    query: &Query,
    node: &mut impl VisitMut,
    constants: &Constants<'_>,
    defaults: &NameDefaults,
) -> Result<(Vec<Reference>, usize)> {
    let mut finder = Finder {
        query,
        constants,
        defaults,
        scopes: Vec::new(),
        references: Vec::new(),
        relations: 0,
        target: 0,
    };
    walk::try_edit(node, |step| finder.visit(step))?;
    Ok((finder.references, finder.target))
}

/// The number that [`take_references`] left in place of a time travel clause.
pub(crate) fn reference_number(version: &TableVersion) -> Option<usize> {
    match version {
        TableVersion::VersionAsOf(Expr::Value(ValueWithSpan {
            value: Value::Number(digits, _),
            ..
        })) => digits.parse().ok(),
        _ => None,
    }
}

/// The `WITH` clause of a query that is being visited. Its definitions are the first queries visited within it.
struct Scope {
    /// Each in lower case, and as it is planned.
    names: Vec<(String, Ident)>,
    is_recursive: bool,
    /// The number of relations in each definition visited so far.
    sizes: Vec<usize>,
    relations_before: usize,
}

struct Finder<'a> {
    query: &'a Query,
    constants: &'a Constants<'a>,
    defaults: &'a NameDefaults,
    scopes: Vec<Scope>,
    references: Vec<Reference>,
    relations: usize,
    target: usize,
}

impl Finder<'_> {
    /// The planned name and the size of the `WITH` query that `name` refers to, if any.
    fn definition(&self, name: &ObjectName) -> Option<(Ident, usize)> {
        let name = calls::plain_name(name)?;
        self.scopes.iter().rev().find_map(|scope| {
            let index = scope.names.iter().position(|(defined, _)| *defined == name)?;
            let is_itself = scope.is_recursive && index == scope.sizes.len();
            Some((
                scope.names[index].1.clone(),
                scope.sizes.get(index).copied().or(is_itself.then_some(0))?,
            ))
        })
    }

    fn add(
        &mut self,
        name: &mut ObjectName,
        alias: &mut Option<TableAlias>,
        version: &mut Option<TableVersion>,
    ) -> Result<()> {
        let span = name.span();
        let invalid = |message: &str| Err(invalid_at(message, span));
        if let Some((planned, size)) = self.definition(name) {
            if let Some(written) = name.0[0].as_ident().filter(|_| planned.value.contains(NESTED)) {
                alias.get_or_insert(selects::alias(written.clone()));
                *name = ObjectName::from(planned);
            }
            self.relations += size;
            return version.as_ref().map_or(Ok(()), |_| invalid("AS OF applies only to tables"));
        }
        let mut reference = resolve(self.query, name, self.defaults)?;
        if let Some(version) = version.take() {
            reference.view = match version {
                _ if reference.view != View::Current => {
                    return invalid("AS OF cannot be combined with @ or $ in the table's name");
                }
                TableVersion::VersionAsOf(expr) => View::Version(Box::new(expr)),
                TableVersion::TimestampAsOf(expr) | TableVersion::ForSystemTimeAsOf(expr) => {
                    View::Time(Box::new(expr))
                }
                _ => return invalid("use VERSION AS OF or TIMESTAMP AS OF"),
            };
        }
        let TableName { catalog, namespace, .. } = &reference.name;
        let written = parts(name).pop().unwrap_or_default();
        let full = [catalog.clone(), namespace.join("."), written];
        *name = ObjectName::from(Vec::from(full.map(|part| Ident::with_span(span, part))));
        *version = Some(self.number(reference));
        Ok(())
    }

    fn add_call(
        &mut self,
        function: &'static str,
        arguments: TableFunctionArgs,
        span: Span,
    ) -> Result<TableVersion> {
        let (table, call) = calls::evaluate(function, arguments, self.constants)?;
        let (name, version) = parse_name(self.query, &table, self.defaults)?;
        let view = version.map_or(View::Current, View::Named);
        Ok(self.number(Reference { name, view, span, call: Some(call) }))
    }

    /// The copies that `rewrites` made of a reference get its number, so that their scans are equal.
    fn number(&mut self, reference: Reference) -> TableVersion {
        let original = self.references.iter().position(|other| other.span == reference.span);
        let number = original.unwrap_or(self.references.len());
        self.references.push(reference);
        TableVersion::VersionAsOf(restate::number(number))
    }

    fn visit(&mut self, step: Step) -> Result<()> {
        match step {
            Step::EnterStatement(_) => self.target = self.references.len(),
            Step::EnterQuery(query) => self.open_scope(query),
            Step::LeaveQuery(_) => self.close_scope(),
            Step::EnterTable(table) => self.add_table(table)?,
            _ => {}
        }
        Ok(())
    }

    fn open_scope(&mut self, query: &mut SqlQuery) {
        let mut names = Vec::new();
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let name = cte.alias.name.value.to_lowercase();
            if self.scopes.iter().flat_map(|it| &it.names).any(|(outer, _)| *outer == name) {
                cte.alias.name.value += &format!("{NESTED}{}", self.scopes.len());
            }
            names.push((name, cte.alias.name.clone()));
        }
        self.scopes.push(Scope {
            names,
            is_recursive: query.with.as_ref().is_some_and(|with| with.recursive),
            sizes: Vec::new(),
            relations_before: self.relations,
        });
    }

    fn close_scope(&mut self) {
        if let (Some(ended), Some(outer)) = (self.scopes.pop(), self.scopes.last_mut())
            && outer.sizes.len() < outer.names.len()
        {
            // A definition counts in full only where it is used.
            outer.sizes.push(self.relations - ended.relations_before);
            self.relations = ended.relations_before + 1;
        }
    }

    fn add_table(&mut self, table: &mut TableFactor) -> Result<()> {
        self.relations += 1;
        if let TableFactor::Table { name, alias, version, args: None, .. } = table {
            self.add(name, alias, version)?;
        } else if let TableFactor::Table { name, version, args, .. } = table
            && let Some(function) = calls::function(name)
            && let Some(arguments) = args.take()
        {
            let span = name.span();
            let added = self.add_call(function, arguments, span);
            *version = Some(added.map_err(|error| located(error, span))?);
        }
        if self.relations > RELATIONS_MAX {
            let message = format!(
                "the statement reads more than {RELATIONS_MAX} tables and subqueries; split it"
            );
            return Err(invalid_at(message, table.span()));
        }
        Ok(())
    }
}
