//! A catalog response opened for editing: its top-level fields, each kept byte for byte until it is replaced.
//! Table metadata is never re-encoded. Not `Debug`: it may hold credentials.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::lenient::LenientProperties;
use super::{CatalogError, Properties, StorageCredentials, TableFolders};

/// The top-level fields of a JSON response.
pub struct Envelope<'a>(BTreeMap<String, Cow<'a, RawValue>>);

#[derive(Deserialize)]
struct Located {
    location: String,
}

impl<'a> Envelope<'a> {
    /// Parses a JSON object. Errors never quote the input.
    pub fn parse(body: &'a [u8]) -> Result<Envelope<'a>, CatalogError> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(body)
            .map_err(|_| CatalogError::unusable("the body is not a JSON object"))?;
        Ok(Envelope(fields.into_iter().map(|(name, raw)| (name, Cow::Borrowed(raw))).collect()))
    }

    /// Parses a field. Returns the type's default if the field is absent or null.
    pub fn get<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T, CatalogError> {
        let text = self.0.get(name).map_or("null", |raw| raw.get());
        serde_json::from_str::<Option<T>>(text)
            .map(Option::unwrap_or_default)
            .map_err(|_| CatalogError::unusable(format!("the field {name:?} is malformed")))
    }

    /// A field that holds properties. Values that are not strings become their JSON text, and `null` is dropped.
    pub fn properties(&self, name: &str) -> Result<Properties, CatalogError> {
        self.get(name).map(|LenientProperties(properties)| properties)
    }

    /// Adds or replaces a field.
    pub fn set(&mut self, name: &str, value: &impl Serialize) {
        let raw = to_raw_value(value).expect("every key is a string");
        self.0.insert(name.to_owned(), Cow::Owned(raw));
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The base location in the table metadata, if there is any.
    pub fn table_location(&self) -> Option<String> {
        Some(self.get::<Option<Located>>("metadata").ok()??.location)
    }

    /// The folders of the table, if the response has its metadata.
    pub fn table_folders(&self) -> Option<TableFolders> {
        let metadata_location = self.get::<Option<String>>("metadata-location").ok()?;
        TableFolders::read(self.0.get("metadata")?.get().as_bytes(), metadata_location.as_deref())
    }

    /// Identifies this version of the table. The metadata location is not enough, because some
    /// catalogs reuse it when a table is recreated.
    pub fn table_version(&self) -> Option<String> {
        let metadata_location = self.get::<Option<String>>("metadata-location").ok()??;
        Some(crate::change::table_version(
            &metadata_location,
            self.0.get("metadata")?.get().as_bytes(),
        ))
    }

    /// The vended credentials, those in `config` included.
    pub fn credentials(&self) -> Result<StorageCredentials, CatalogError> {
        StorageCredentials::new(self.get("storage-credentials")?, &self.properties("config")?)
    }

    /// The response as JSON.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("every key is a string")
    }
}
