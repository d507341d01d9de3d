//! Lists all tables of a catalog by walking its nested namespaces, page by page.
//!
//! A failed list is distinguished from an empty one, so that a table is never considered dropped
//! because its namespace could not be listed.

use std::collections::BTreeSet;

use nilas_base::{HashSet, counted};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::page::Pages;
use super::{Answer, CatalogError, Namespace, Question, Routes, TableName, lenient};

/// Limit on the nesting of namespaces.
const LEVELS_MAX: usize = 64;
/// Limit on the error messages that one listing reports.
const TROUBLES_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct ListingLimits {
    /// Limit on matching tables. Reaching it ends the listing, which reports that it is incomplete.
    pub tables_max: usize,
    /// Limit on visited namespaces.
    pub namespaces_max: usize,
}

#[derive(Debug, Default)]
pub struct Listed {
    /// The tables that match the filter. Views are not included.
    pub tables: BTreeSet<TableName>,
    /// Namespaces that may hold more tables, at any depth. The root makes the whole listing
    /// incomplete.
    pub unsure: Vec<Namespace>,
    /// Error messages for the operator.
    pub troubles: Vec<String>,
    /// Number of namespaces visited.
    pub namespaces: usize,
    /// Number of views seen.
    pub views: usize,
}

impl Listed {
    /// Whether the table is known not to exist: it was not found, and its namespace was listed
    /// completely.
    pub fn is_gone(&self, name: &TableName) -> bool {
        let is_unsure = self.unsure.iter().any(|namespace| namespace.holds(&name.namespace));
        !is_unsure && !self.tables.contains(name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListKind {
    Namespaces,
    Tables,
    Views,
}

#[derive(Debug)]
struct Step {
    what: ListKind,
    within: Namespace,
    pages: Pages,
}

/// A listing in progress. [`Listing::question`] returns the next request, and [`Listing::take`]
/// processes its response.
pub struct Listing {
    routes: Routes,
    limits: ListingLimits,
    wants: Box<dyn Fn(&TableName) -> bool + Send>,
    /// A stack, whose last step is in progress.
    steps: Vec<Step>,
    known: HashSet<Namespace>,
    listed: Listed,
    /// The namespaces that can hold wanted tables.
    scopes: BTreeSet<Namespace>,
    /// Namespaces that are visited, with their ancestors, although they are in no scope.
    visited: BTreeSet<Namespace>,
    /// Scopes that are listed directly, because listing a namespace above them failed.
    direct: HashSet<Namespace>,
}

/// One page of namespaces, tables or views. The specification requires none of its members.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Page {
    #[serde(deserialize_with = "lenient::or_default")]
    namespaces: Vec<Vec<String>>,
    #[serde(deserialize_with = "lenient::or_default")]
    identifiers: Vec<Identifier>,
    #[serde(rename = "next-page-token")]
    next_page_token: Option<String>,
    /// The spelling of S3 Tables. A serde alias would reject a page that has both spellings.
    #[serde(rename = "nextPageToken")]
    aws_page_token: Option<String>,
    error: Option<IgnoredAny>,
}

impl Page {
    fn read(answer: &Answer) -> Result<Page, CatalogError> {
        let mut page: Page = answer.json_or_default()?;
        page.next_page_token = page.next_page_token.or(page.aws_page_token.take());
        match page.error {
            // Treating this as an empty list would drop every table.
            Some(_) => Err(CatalogError::of(answer)),
            None => Ok(page),
        }
    }
}

#[derive(Deserialize)]
struct Identifier {
    /// If empty, the namespace that is being listed.
    #[serde(default, deserialize_with = "lenient::or_default")]
    namespace: Vec<String>,
    name: String,
}

impl Listing {
    /// Starts a listing of the tables for which `wants` returns true.
    pub fn new(
        routes: Routes,
        limits: ListingLimits,
        wants: Box<dyn Fn(&TableName) -> bool + Send>,
    ) -> Listing {
        let mut listing = Listing {
            routes,
            limits,
            wants,
            steps: Vec::new(),
            known: HashSet::default(),
            listed: Listed::default(),
            scopes: BTreeSet::from([Namespace::default()]),
            visited: BTreeSet::new(),
            direct: HashSet::default(),
        };
        listing.begin(ListKind::Namespaces, Namespace::default());
        listing
    }

    /// Declares that wanted tables are only in or below these namespaces. No others are visited, except those above
    /// them. They are listed directly if one of those cannot be listed, and failures outside them are not reported.
    pub fn with_scopes(self, scopes: BTreeSet<Namespace>) -> Listing {
        Listing { scopes, ..self }
    }

    /// Also visits these namespaces and those above them, where a table may have dots in its name. Failures there are
    /// not reported.
    pub fn also_visiting(self, visited: BTreeSet<Namespace>) -> Listing {
        Listing { visited, ..self }
    }

    /// The next request, or `None` when the listing is complete.
    pub fn question(&self) -> Option<Question> {
        let Step { what, within, pages } = self.steps.last()?;
        Some(match what {
            ListKind::Namespaces => self.routes.namespaces(within, pages.token()),
            ListKind::Tables => self.routes.tables(within, pages.token()),
            ListKind::Views => {
                self.routes.views(within, pages.token()).expect("begun only if listed")
            }
        })
    }

    /// Processes the response to [`Listing::question`].
    pub fn take(&mut self, answer: &Answer) {
        let Some(mut step) = self.steps.pop() else { return };
        let next = match step.what {
            ListKind::Namespaces => self.take_namespaces(&step, answer),
            ListKind::Tables | ListKind::Views => self.take_identifiers(&step, answer),
        };
        match next.map(|token| step.pages.advance(token)) {
            Ok(Ok(true)) => self.steps.push(step),
            Ok(Ok(false)) => {}
            Ok(Err(cause)) => self.mark_incomplete(&step, &format!("the server returned {cause}")),
            Err(error) if means_empty_list(&step, &error) && !self.must_exist(&step) => {}
            Err(error) => self.mark_incomplete(&step, &error.to_string()),
        }
    }

    /// Records that the request from [`Listing::question`] got no response.
    pub fn fail(&mut self, cause: &str) {
        if let Some(step) = self.steps.pop() {
            self.mark_incomplete(&step, cause);
        }
    }

    pub fn finish(mut self) -> Listed {
        // An unfinished listing cannot show that any table is gone.
        if !self.steps.is_empty() {
            self.listed.unsure.push(Namespace::default());
        }
        self.listed
    }

    fn begin(&mut self, what: ListKind, within: Namespace) {
        self.steps.push(Step { what, within, pages: Pages::default() });
    }

    fn take_namespaces(
        &mut self,
        step: &Step,
        answer: &Answer,
    ) -> Result<Option<String>, CatalogError> {
        let body = Page::read(answer)?;
        for namespace in body.namespaces.into_iter().map(Namespace) {
            // A server that ignores `parent` returns the top-level namespaces again.
            let is_within =
                namespace.0.len() > step.within.0.len() && step.within.holds(&namespace);
            if !is_within || self.known.contains(&namespace) || !self.leads_to_scope(&namespace) {
                continue;
            }
            if self.known.len() >= self.limits.namespaces_max || namespace.0.len() > LEVELS_MAX {
                let count = counted(self.limits.namespaces_max as u64, "namespace");
                self.mark_incomplete(
                    step,
                    &format!("the limit is {count}, nested {LEVELS_MAX} deep"),
                );
                continue;
            }
            self.known.insert(namespace.clone());
            self.listed.namespaces += 1;
            self.begin(ListKind::Namespaces, namespace.clone());
            self.begin(ListKind::Tables, namespace.clone());
            if self.routes.has_views() {
                self.begin(ListKind::Views, namespace);
            }
        }
        Ok(body.next_page_token)
    }

    fn take_identifiers(
        &mut self,
        step: &Step,
        answer: &Answer,
    ) -> Result<Option<String>, CatalogError> {
        let body = Page::read(answer)?;
        for Identifier { namespace, name } in body.identifiers {
            let namespace =
                if namespace.is_empty() { step.within.clone() } else { Namespace(namespace) };
            let name = TableName { namespace, name };
            if step.what == ListKind::Views {
                self.listed.views += 1;
                continue;
            }
            if !(self.wants)(&name) || self.listed.tables.contains(&name) {
                continue;
            }
            if self.listed.tables.len() == self.limits.tables_max {
                let limit = counted(self.limits.tables_max as u64, "table");
                let cause = format!("the catalog has more than {limit}; raise catalog.tables_max");
                self.abort(&cause);
                break;
            }
            self.listed.tables.insert(name);
        }
        Ok(body.next_page_token)
    }

    fn mark_incomplete(&mut self, step: &Step, cause: &str) {
        if step.what == ListKind::Views {
            return;
        }
        let what = if step.what == ListKind::Tables { "tables" } else { "namespaces" };
        if self.scopes.iter().any(|scope| holds_by_text(scope, &step.within)) {
            let within = step.within.to_string();
            self.report(format!("the {what} in {within:?} cannot be listed: {cause}"));
        }
        self.listed.unsure.push(step.within.clone());
        if step.what == ListKind::Namespaces {
            self.list_scopes_below(&step.within);
        }
    }

    fn leads_to_scope(&self, namespace: &Namespace) -> bool {
        self.scopes.iter().any(|scope| holds_by_text(scope, namespace))
            || self.scopes.iter().chain(&self.visited).any(|it| holds_by_text(namespace, it))
    }

    fn list_scopes_below(&mut self, parent: &Namespace) {
        let is_new = |it: &&Namespace| *it != parent && !self.known.contains(*it);
        let below = self.scopes.iter().filter(|scope| parent.holds(scope)).filter(is_new);
        for scope in below.cloned().collect::<Vec<_>>() {
            self.known.insert(scope.clone());
            self.direct.insert(scope.clone());
            self.begin(ListKind::Namespaces, scope.clone());
            self.begin(ListKind::Tables, scope);
        }
    }

    /// A scope that no listing has confirmed may be misspelt, so its 404 is reported.
    fn must_exist(&self, step: &Step) -> bool {
        step.what == ListKind::Tables && self.direct.contains(&step.within)
    }

    /// Ends the listing and marks all of it as incomplete.
    fn abort(&mut self, cause: &str) {
        self.report(cause.to_owned());
        self.steps.clear();
        self.listed.unsure.push(Namespace::default());
    }

    fn report(&mut self, trouble: String) {
        if self.listed.troubles.len() < TROUBLES_MAX && !self.listed.troubles.contains(&trouble) {
            self.listed.troubles.push(trouble);
        }
    }
}

/// Compared as text, like patterns: a level may contain dots.
fn holds_by_text(outer: &Namespace, inner: &Namespace) -> bool {
    outer.0.is_empty() || format!("{inner}.").starts_with(&format!("{outer}."))
}

/// Whether an error only means that the list is empty: the server has no nested namespaces, or the
/// namespace was just dropped.
fn means_empty_list(step: &Step, error: &CatalogError) -> bool {
    let is_nested = step.what == ListKind::Namespaces && !step.within.0.is_empty();
    match error {
        CatalogError::Missing { .. } => !step.within.0.is_empty(),
        CatalogError::Refused { status, .. } => is_nested && matches!(status, 400 | 405 | 406),
        CatalogError::Failed { status, .. } => is_nested && *status == 501,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
