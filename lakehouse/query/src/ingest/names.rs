//! Matches the names in a file with a table's columns.
//! An exact match wins. Otherwise letter case and surrounding spaces do not count, unless that fits two columns.

use datafusion::arrow::datatypes::Fields;
use nilas_base::{HashMap, HashSet};

use super::shown;
use crate::scan::{FILE_COLUMN, POSITION_COLUMN};

/// Column names that a message lists.
const LISTED_NAMES_MAX: usize = 20;

/// A name in lower case, without surrounding spaces, and with one space for any run of white space.
pub(crate) fn fold(name: &str) -> String {
    name.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

/// The column for the `number`th of the JSON keys that differ only in letter case, counted from 1.
/// It keeps the key's spelling, by which [`Names`] finds it for later files.
pub(crate) fn twin_name(key: &str, number: usize) -> String {
    format!("{key}__{number}")
}

/// Gives the columns of a file names that differ in more than letter case.
pub(crate) struct Namer {
    /// All names in the file, folded, which no new name may take.
    written: HashSet<String>,
    taken: HashSet<String>,
    /// The number that was last tried after each name.
    numbers: HashMap<String, usize>,
}

impl Namer {
    pub(crate) fn new<'a>(written: impl Iterator<Item = &'a str>) -> Self {
        let taken = [FILE_COLUMN, POSITION_COLUMN].map(String::from).into_iter().collect();
        Self { written: written.map(fold).collect(), taken, numbers: HashMap::default() }
    }

    /// The name for the field at `position`, and what was wrong with the written one, if anything.
    pub(crate) fn name(
        &mut self,
        written: &str,
        position: usize,
    ) -> (String, Option<&'static str>) {
        let (stem, last, problem) = match fold(written) {
            folded if folded.is_empty() => ("column", position, "no name"),
            folded if self.taken.contains(&folded) => (written, 1, "a repeated or reserved name"),
            folded => {
                self.taken.insert(folded);
                return (written.to_owned(), None);
            }
        };
        let number = self.numbers.entry(fold(stem)).or_default();
        *number = last.max(*number);
        // Ends, because each column rules out two names at most.
        loop {
            *number += 1;
            let name = format!("{stem}_{number}");
            if !self.written.contains(&fold(&name)) && self.taken.insert(fold(&name)) {
                return (name, Some(problem));
            }
        }
    }
}

/// The names of a table's columns, or of a struct's fields.
pub(crate) struct Names {
    fields: Fields,
    exact: HashMap<String, usize>,
    /// `None` where several names fold to the same.
    folded: HashMap<String, Option<usize>>,
    /// The columns with a [`twin_name`], by their key.
    twins: HashMap<String, usize>,
}

impl Names {
    pub(crate) fn new(fields: &Fields) -> Self {
        let mut exact: HashMap<String, usize> = HashMap::default();
        let mut folded: HashMap<String, Option<usize>> = HashMap::default();
        for (index, field) in fields.iter().enumerate() {
            exact.insert(field.name().clone(), index);
            folded
                .entry(fold(field.name()))
                .and_modify(|found| *found = None)
                .or_insert(Some(index));
        }
        let twins = fields.iter().enumerate().filter_map(|(index, field)| {
            let (key, number) = field.name().rsplit_once("__")?;
            let is_twin = number.parse::<usize>().is_ok() && folded.contains_key(&fold(key));
            is_twin.then(|| (key.to_owned(), index))
        });
        let twins = twins.collect();
        Self { fields: fields.clone(), exact, folded, twins }
    }

    /// The index of the column with exactly this name.
    pub(crate) fn exact(&self, name: &str) -> Option<usize> {
        self.exact.get(name).copied()
    }

    /// The index of the column that `name` means.
    pub(crate) fn get(&self, name: &str) -> Option<usize> {
        let exact = self.exact.get(name).or_else(|| self.exact.get(name.trim()));
        let exact = exact.or_else(|| self.twins.get(name.trim()));
        exact.copied().or_else(|| self.folded(name))
    }

    /// The index of the only column that has this name in any letter case.
    pub(crate) fn folded(&self, name: &str) -> Option<usize> {
        *self.folded.get(&fold(name))?
    }

    /// Like [`Self::get`], with the reason if there is no such column.
    pub(crate) fn find(&self, name: &str) -> Result<usize, String> {
        self.get(name).ok_or_else(|| {
            let names = self.fields.iter().take(LISTED_NAMES_MAX).map(|field| shown(field.name()));
            let more = if self.fields.len() > LISTED_NAMES_MAX { ", ..." } else { "" };
            format!(
                "{} is not in the table, which has {}{more}; rename or remove it, or add it with \
                 ALTER TABLE",
                shown(name),
                names.collect::<Vec<_>>().join(", ")
            )
        })
    }
}
