//! The namespaces, tables and views of the catalog, and the rules that every version of them keeps: a table's namespace and
//! all its parents exist, and no folder belongs to two tables.
//! A method that returns an error has changed nothing.

mod attempts;
mod dropped;
mod format;
mod history;
mod probe;
mod store;
mod views;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nilas_iceberg::catalog::{Namespace, Properties, TableName};
use nilas_iceberg::maintenance::PriorContent;
use nilas_service::access::{Mode, PrefixGrant};
use serde::{Deserialize, Serialize};

pub(crate) use self::dropped::{DropStatus, Dropped, no_dropped_table};
pub use self::probe::check_conditional_puts;
pub(crate) use self::store::{STATE_OBJECT, StateStore};
pub(crate) use self::writer::Change;
use crate::error::{Error, Kind, Result, bad_request};
use crate::location::Location;
use crate::names;

/// Every commit writes the whole state, which has about 300 bytes for each table.
const TABLES_MAX: usize = 10_000;
const NAMESPACES_MAX: usize = 10_000;
const PROPERTIES_BYTES_MAX: usize = 4096;
/// A process that has lost a response can learn the outcome until others have written this often.
const WRITE_IDS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    /// How often the state has been written.
    counter: u64,
    /// A random ID for each of the last writes, newest first.
    write_ids: VecDeque<String>,
    namespaces: BTreeMap<Namespace, Properties>,
    tables: Entries,
    views: Entries,
    /// Oldest first.
    dropped: Vec<Arc<Dropped>>,
}

type Entries = BTreeMap<Arc<TableName>, Arc<Entry>>;

/// What the state records of a table or a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) location: Location,
    /// Folders outside the location that may hold its files: earlier locations, and those that properties name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_folders: Vec<Location>,
    /// The current metadata file.
    pub(crate) metadata: Location,
    /// Of that file. The table's writers could otherwise overwrite it, and so move the table without a commit.
    pub(crate) digest: String,
    /// Whether others may use it or files in its folders, until it is adopted. Release `fbc96630` did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registered: Option<bool>,
    /// What each folder held when the table got it, in the order of [`Entry::folders`]. Empty if `ownership` derives the
    /// same. It names no path, so a copy of the table keeps it unchanged, together with `registered` and that order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) prior_content: Vec<PriorContent>,
    /// Whether it has ever had a deletion list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_deletions: bool,
}

/// Replaces one table's entry if it is still the expected one. `None` stands for no table.
#[derive(Clone)]
pub(crate) struct Swap {
    pub(crate) name: TableName,
    pub(crate) expected: Option<Arc<Entry>>,
    pub(crate) next: Arc<Entry>,
}

impl Swap {
    pub(crate) fn gains_folders(&self) -> bool {
        self.expected.as_ref().is_none_or(|before| !self.next.folders().all(|it| before.owns(it)))
    }
}

impl Entry {
    /// Without a record, only a table in the `tables/` of `root` counts as this catalog's own.
    pub(crate) fn is_registered(&self, root: &Location) -> bool {
        self.registered.unwrap_or_else(|| !root.join("tables").contains(&self.location))
    }

    pub(crate) fn grants(&self) -> Vec<PrefixGrant> {
        self.folders()
            .map(|it| PrefixGrant::new(it.bucket(), it.prefix(), Mode::ReadWrite))
            .collect()
    }

    pub(crate) fn folders(&self) -> impl Iterator<Item = &Location> {
        std::iter::once(&self.location).chain(&self.other_folders)
    }

    pub(crate) fn owns(&self, location: &Location) -> bool {
        self.folders().any(|folder| folder.contains(location))
    }
}

impl State {
    pub(crate) fn namespace(&self, name: &Namespace) -> Result<&Properties> {
        self.namespaces.get(name).ok_or_else(|| no_namespace(name))
    }

    pub(crate) fn namespaces(&self) -> impl Iterator<Item = (&Namespace, &Properties)> {
        self.namespaces.iter()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = (&TableName, &Entry)> {
        self.tables.iter().map(|(name, entry)| (&**name, &**entry))
    }

    pub(crate) fn children(&self, parent: &Namespace) -> impl Iterator<Item = &Namespace> {
        let following = self.namespaces.range(parent.clone()..).map(|(name, _)| name);
        following.take_while(|it| parent.holds(it)).filter(|it| it.0.len() == parent.0.len() + 1)
    }

    pub(crate) fn find(&self, name: &TableName) -> Option<&Arc<Entry>> {
        self.tables.get(name)
    }

    pub(crate) fn table(&self, name: &TableName) -> Result<&Arc<Entry>> {
        self.find(name).ok_or_else(|| {
            let hint = if self.views.contains_key(name) { "; it is a view" } else { "" };
            Kind::NoSuchTable.error(format!("the table {name} does not exist{hint}"))
        })
    }

    /// The tables of a namespace in the order of their names, and then those of the namespaces within it.
    pub(crate) fn tables_under(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (&TableName, &Entry)> {
        entries_under(&self.tables, namespace)
    }

    /// Creates missing parents too.
    pub(crate) fn create_namespace(
        &mut self,
        name: &Namespace,
        properties: &Properties,
    ) -> Result<()> {
        names::check_namespace(name)?;
        check_properties(properties)?;
        if self.namespaces.contains_key(name) {
            return Err(Kind::AlreadyExists.error(format!("the namespace {name} already exists")));
        }
        let parents = (1..name.0.len()).map(|levels| Namespace(name.0[..levels].to_vec()));
        let missing: Vec<_> = parents.filter(|it| !self.namespaces.contains_key(it)).collect();
        if self.namespaces.len() + missing.len() >= NAMESPACES_MAX {
            return Err(full(NAMESPACES_MAX, "namespaces"));
        }
        self.namespaces.extend(missing.into_iter().map(|parent| (parent, Properties::new())));
        self.namespaces.insert(name.clone(), properties.clone());
        Ok(())
    }

    pub(crate) fn set_properties(
        &mut self,
        name: &Namespace,
        properties: Properties,
    ) -> Result<()> {
        check_properties(&properties)?;
        *self.namespaces.get_mut(name).ok_or_else(|| no_namespace(name))? = properties;
        Ok(())
    }

    pub(crate) fn drop_namespace(&mut self, name: &Namespace) -> Result<()> {
        self.namespace(name)?;
        if self.children(name).next().is_some()
            || self.tables_under(name).chain(self.views_under(name)).next().is_some()
        {
            return Err(Kind::NamespaceNotEmpty.error(format!(
                "the namespace {name} is not empty; drop its tables, views and namespaces first"
            )));
        }
        let properties = self.namespaces.remove(name).unwrap_or_default();
        self.remember_namespace(name, properties);
        Ok(())
    }

    /// Checks that a table or view can be given this name.
    pub(crate) fn check_vacant(&self, name: &TableName) -> Result<()> {
        names::check_name(&name.name)?;
        self.namespace(&name.namespace)?;
        match self.find(name) {
            Some(_) => Err(already_exists(name)),
            None if self.views.contains_key(name) => {
                Err(Kind::AlreadyExists.error(format!("the view {name} already exists")))
            }
            None => Ok(()),
        }
    }

    /// Checks that all swaps can be applied together. They must name different tables.
    pub(crate) fn check_swaps(&self, swaps: &[Swap]) -> Result<()> {
        for Swap { name, expected, next } in swaps {
            if self.find(name) != expected.as_ref() {
                let message = format!("other commits keep changing the table {name}; try again");
                return Err(Kind::Overtaken.error(message));
            }
            if expected.is_none() {
                self.check_vacant(name)?;
            }
            let is_new = |folder: &&Location| expected.as_ref().is_none_or(|it| !it.owns(folder));
            for folder in next.folders().filter(is_new) {
                self.check_no_view_in(folder, name)?;
                let stored = self.tables.iter().map(|(name, entry)| (&**name, entry));
                let all = stored.chain(swaps.iter().map(|swap| (&swap.name, &swap.next)));
                let mut taken = all.filter(|it| it.0 != name).flat_map(|it| it.1.folders());
                if taken.any(|other| other.overlaps(folder)) {
                    return Err(bad_request(format!(
                        "{folder} contains, or lies within, another table's location; choose a \
                         folder of its own"
                    )));
                }
            }
        }
        let added = swaps.iter().filter(|swap| swap.expected.is_none()).count();
        if added > 0 && self.tables.len() + added > TABLES_MAX {
            return Err(full(TABLES_MAX, "tables"));
        }
        Ok(())
    }

    pub(crate) fn swap(&mut self, swaps: &[Swap]) -> Result<()> {
        self.check_swaps(swaps)?;
        self.take_dropped_folders(swaps)?;
        self.tables.extend(swaps.iter().map(|it| (it.name.clone().into(), Arc::clone(&it.next))));
        Ok(())
    }

    pub(crate) fn rename_table(&mut self, from: &TableName, to: &TableName) -> Result<()> {
        let entry = Arc::clone(self.table(from)?);
        self.check_vacant(to)?;
        self.drop_table(from);
        self.tables.insert(to.clone().into(), entry);
        Ok(())
    }

    pub(crate) fn drop_table(&mut self, name: &TableName) {
        self.tables.remove(name);
    }

    /// Makes this the successor of the state that it was cloned from.
    fn advance(&mut self) {
        self.counter += 1;
        self.write_ids.push_front(hex::encode(&uuid::Uuid::new_v4().as_bytes()[8..]));
        self.write_ids.truncate(WRITE_IDS_MAX);
    }

    /// Whether this is `earlier` or one of its successors. `None` if too many writes lie between them to tell.
    fn descends_from(&self, earlier: &State) -> Option<bool> {
        let Some(distance) = self.counter.checked_sub(earlier.counter) else { return Some(false) };
        let id = self.write_ids.get(usize::try_from(distance).ok()?)?;
        Some(id == earlier.write_ids.front()?)
    }
}

fn entries_under<'a>(
    entries: &'a Entries,
    namespace: &Namespace,
) -> impl Iterator<Item = (&'a TableName, &'a Entry)> {
    let first = TableName { namespace: namespace.clone(), name: String::new() };
    let following = entries.range::<TableName, _>(first..);
    following.map(|(name, it)| (&**name, &**it)).take_while(|it| namespace.holds(&it.0.namespace))
}

pub(crate) fn no_namespace(name: &Namespace) -> Error {
    Kind::NoSuchNamespace.error(format!("the namespace {name} does not exist"))
}

pub(crate) fn already_exists(name: &TableName) -> Error {
    Kind::AlreadyExists.error(format!("the table {name} already exists"))
}

fn full(limit: usize, what: &str) -> Error {
    bad_request(format!(
        "the catalog has reached its limit of {limit} {what}; drop some, or move to another \
         catalog with `nilas catalog export`"
    ))
}

fn check_properties(properties: &Properties) -> Result<()> {
    if serde_json::to_vec(properties).map_or(true, |json| json.len() > PROPERTIES_BYTES_MAX) {
        return Err(bad_request(format!(
            "the properties of a namespace can have at most {PROPERTIES_BYTES_MAX} bytes as JSON"
        )));
    }
    Ok(())
}
