//! Matches the names in a file with a table's columns.
//! An exact match wins. Otherwise letter case and surrounding spaces do not count, unless that fits two columns.

use datafusion::arrow::datatypes::Fields;
use nilas_base::HashMap;

use super::shown;

/// Column names that a message lists.
const LISTED_NAMES_MAX: usize = 20;

/// A name in lower case, without surrounding spaces, and with one space for any run of white space.
pub fn fold(name: &str) -> String {
    name.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

/// The names of a table's columns, or of a struct's fields.
pub struct Names {
    fields: Fields,
    exact: HashMap<String, usize>,
    /// `None` where several names fold to the same.
    folded: HashMap<String, Option<usize>>,
}

impl Names {
    pub fn new(fields: &Fields) -> Self {
        let (mut exact, mut folded) = (HashMap::default(), HashMap::default());
        for (index, field) in fields.iter().enumerate() {
            exact.insert(field.name().clone(), index);
            folded
                .entry(fold(field.name()))
                .and_modify(|found| *found = None)
                .or_insert(Some(index));
        }
        Self { fields: fields.clone(), exact, folded }
    }

    /// The index of the column that `name` means.
    pub fn get(&self, name: &str) -> Option<usize> {
        let exact = self.exact.get(name).or_else(|| self.exact.get(name.trim()));
        exact.copied().or_else(|| *self.folded.get(&fold(name))?)
    }

    /// Like [`Self::get`], with the reason if there is no such column.
    pub fn find(&self, name: &str) -> Result<usize, String> {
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
