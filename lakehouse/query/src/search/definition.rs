//! The definition of a column's index, which a table property holds as JSON.
//! It is keyed by field ID, so it follows a renamed column and does not pass to a new one of the same name.

use nilas_search::vector::{DIMENSION_MAX, Index, Parameters, default_list};
use serde::{Deserialize, Serialize};

use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::service::INDEX_PROPERTY_PREFIX;

const SEARCH_LIST_MAX: usize = 100_000;

/// How a column is indexed and searched.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Definition {
    /// The metric, and how the graph is built.
    pub parameters: Parameters,
    /// The length of the column's vectors. Those of another length are skipped.
    pub dimension: usize,
    /// The candidates that a search keeps, instead of the default.
    pub search_list: Option<usize>,
}

/// The value of the property.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Property {
    #[serde(rename = "type")]
    kind: String,
    metric: String,
    dimension: usize,
    degree: u32,
    build_list: u32,
    alpha: f32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    search_list: Option<usize>,
}

impl Definition {
    /// The definition for a field, if the table has one.
    pub(crate) fn of(table: &Table, field_id: i32) -> Result<Option<Definition>> {
        let key = property_key(field_id);
        let Some(text) = table.metadata.properties().get(&key) else { return Ok(None) };
        Self::parse(text).map(Some).map_err(|cause| {
            ErrorKind::InvalidInput.error(format!(
                "the property {key} of {} is not a valid index definition: {cause}; remove it \
                 with DROP INDEX",
                table.name
            ))
        })
    }

    /// The table property that records it.
    pub(crate) fn property(&self, field_id: i32) -> (String, String) {
        let Parameters { metric, degree, build_list, alpha } = self.parameters;
        let property = Property {
            kind: nilas_catalog_client::statistics::INDEX_BLOB_TYPE.to_owned(),
            metric: metric.name().to_owned(),
            dimension: self.dimension,
            degree,
            build_list,
            alpha,
            search_list: self.search_list,
        };
        let value = serde_json::to_string(&property).expect("numbers and texts are JSON");
        (property_key(field_id), value)
    }

    /// Applies an option of `CREATE INDEX`.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<()> {
        fn number<T: std::str::FromStr>(name: &str, value: &str) -> Result<T> {
            value.parse().map_err(|_| invalid(format!("{name} cannot be {value}")))
        }
        match name {
            "metric" => self.parameters.metric = value.parse().map_err(invalid)?,
            "dimension" => self.dimension = number::<std::num::NonZero<usize>>(name, value)?.get(),
            "degree" => self.parameters.degree = number(name, value)?,
            "build_list" => self.parameters.build_list = number(name, value)?,
            "alpha" => self.parameters.alpha = number(name, value)?,
            "search_list" => self.search_list = Some(number(name, value)?),
            _ => {
                return Err(invalid(format!(
                    "there is no option {name}; the options are metric, dimension, degree, \
                     build_list, alpha and search_list"
                )));
            }
        }
        Ok(())
    }

    /// Fails if a value is out of its range.
    pub(super) fn check(&self) -> Result<()> {
        self.check_ranges().map_err(invalid)
    }

    /// The candidates that a search for `k` rows keeps.
    pub(super) fn list(&self, k: usize) -> usize {
        self.search_list.map_or(default_list(k), |list| list.max(k))
    }

    /// Whether searches can use an index. It may have been built with another degree, build list or alpha.
    pub(super) fn can_use(&self, index: &Index) -> bool {
        index.parameters().metric == self.parameters.metric && index.dimension() == self.dimension
    }

    fn parse(text: &str) -> Result<Definition, String> {
        let Property { kind, metric, dimension, degree, build_list, alpha, search_list } =
            serde_json::from_str(text).map_err(|error| error.to_string())?;
        if kind != nilas_catalog_client::statistics::INDEX_BLOB_TYPE {
            return Err(format!("this version does not know the type {kind}"));
        }
        let parameters = Parameters { metric: metric.parse()?, degree, build_list, alpha };
        let definition = Definition { parameters, dimension, search_list };
        definition.check_ranges().map(|()| definition)
    }

    fn check_ranges(&self) -> Result<(), String> {
        if !(1..=DIMENSION_MAX).contains(&self.dimension) {
            return Err(format!("dimension must be between 1 and {DIMENSION_MAX}"));
        }
        if self.search_list.is_some_and(|list| !(1..=SEARCH_LIST_MAX).contains(&list)) {
            return Err(format!("search_list must be between 1 and {SEARCH_LIST_MAX}"));
        }
        self.parameters.check()
    }
}

/// The IDs of the fields that have a definition, in ascending order.
pub(super) fn defined_fields(table: &Table) -> Vec<i32> {
    let keys = table.metadata.properties().keys();
    let ids = keys.filter_map(|key| key.strip_prefix(INDEX_PROPERTY_PREFIX)?.parse().ok());
    let mut ids: Vec<i32> = ids.collect();
    ids.sort_unstable();
    ids
}

pub(super) fn property_key(field_id: i32) -> String {
    format!("{INDEX_PROPERTY_PREFIX}{field_id}")
}

fn invalid(cause: String) -> QueryError {
    ErrorKind::InvalidInput.error(format!("the index cannot be created: {cause}"))
}
