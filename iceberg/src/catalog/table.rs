//! The `loadTable` response: the metadata's location, the unparsed metadata, and vended
//! credentials.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::credential::StorageCredential;
use super::{Answer, CatalogError, Properties, StorageCredentials, lenient};

#[derive(Clone, Debug)]
pub struct LoadedTable {
    /// Sent as `If-None-Match` in the next request.
    pub etag: Option<String>,
    /// Verbatim from the catalog. A table that is not committed yet has none.
    pub metadata_location: Option<String>,
    /// The metadata's JSON, byte for byte as in the response.
    pub metadata: Bytes,
    /// The response's `config`, which does not include `storage-credentials`.
    pub config: Properties,
    /// Vended credentials for the table's files.
    pub credentials: StorageCredentials,
    /// Whether the response has masks or filters that a reader must apply.
    pub has_read_restrictions: bool,
}

/// The result of loading a table.
#[derive(Clone, Debug)]
pub enum TableAnswer {
    /// The table still has the ETag that the request sent.
    Unchanged,
    Loaded(Box<LoadedTable>),
}

#[derive(Deserialize)]
struct TableBody<'a> {
    #[serde(default, rename = "metadata-location")]
    metadata_location: Option<String>,
    #[serde(borrow)]
    metadata: &'a RawValue,
    #[serde(default, deserialize_with = "lenient::properties")]
    config: Properties,
    #[serde(default, rename = "storage-credentials")]
    storage_credentials: Option<Vec<StorageCredential>>,
    #[serde(default, rename = "read-restrictions")]
    read_restrictions: Value,
}

impl TableBody<'_> {
    /// Kinds of restrictions that are unknown here count too.
    fn has_read_restrictions(&self) -> bool {
        let is_empty = |it: &Value| it.is_null() || it.as_array().is_some_and(Vec::is_empty);
        match &self.read_restrictions {
            Value::Object(members) => !members.values().all(is_empty),
            other => !is_empty(other),
        }
    }
}

impl TableAnswer {
    /// Parses the response. A 304 is valid only if the request sent an ETag (`has_known_etag`).
    pub fn read(answer: &Answer, has_known_etag: bool) -> Result<TableAnswer, CatalogError> {
        if answer.status == 304 && has_known_etag {
            return Ok(TableAnswer::Unchanged);
        }
        let body: TableBody<'_> = answer.json()?;
        let metadata = body.metadata.get();
        if !metadata.starts_with('{') {
            return Err(CatalogError::unusable("the table's metadata is not a JSON object"));
        }
        let has_read_restrictions = body.has_read_restrictions();
        let config = body.config;
        let vended = body.storage_credentials.unwrap_or_default();
        Ok(TableAnswer::Loaded(Box::new(LoadedTable {
            etag: answer.etag.clone(),
            metadata_location: body.metadata_location.filter(|location| !location.is_empty()),
            metadata: answer.body.slice_ref(metadata.as_bytes()),
            credentials: StorageCredentials::new(vended, &config)?,
            config,
            has_read_restrictions,
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &str) -> Result<LoadedTable, CatalogError> {
        let (status, etag) = (200, Some("\"e\"".to_owned()));
        let answer = Answer { status, etag, body: body.to_owned().into(), ..Answer::default() };
        match TableAnswer::read(&answer, true)? {
            TableAnswer::Loaded(table) => Ok(*table),
            TableAnswer::Unchanged => panic!("200 is something new"),
        }
    }

    #[test]
    fn metadata_and_location_are_kept_as_they_were_written() {
        let table = read(
            r#"{ "metadata-location": "s3://lake/a%2Fb#1/v1.gz.metadata.json",
                 "metadata" : {"format-version":2 , "x": 1.50, "y":"\u00e9"}, "new": [] }"#,
        );
        let table = table.expect("well formed");
        let location = table.metadata_location.as_deref();
        assert_eq!(location, Some("s3://lake/a%2Fb#1/v1.gz.metadata.json"));
        assert_eq!(&table.metadata[..], br#"{"format-version":2 , "x": 1.50, "y":"\u00e9"}"#);
        assert_eq!(table.etag.as_deref(), Some("\"e\""));
        assert!(table.credentials.is_empty());
    }

    #[test]
    fn credentials_come_by_prefix_and_in_the_tables_own_configuration() {
        let table = read(
            r#"{"metadata":{}, "config":{"s3.access-key-id":"own","client.region":"r"},
                "storage-credentials":[{"prefix":"s3://lake/a","config":{"s3.access-key-id":"a"}}]}"#,
        );
        let table = table.expect("well formed");
        let key = |location: &str| {
            table.credentials.of(location).map(|it| &it.config["s3.access-key-id"])
        };
        assert_eq!(key("s3://lake/a/1").map(String::as_str), Some("a"));
        assert_eq!(key("s3://lake/b/1").map(String::as_str), Some("own"));
        assert!(read(r#"{"metadata":{},"config":null}"#).expect("well formed").config.is_empty());
    }

    #[test]
    fn a_malformed_response_is_reported_without_its_content() {
        for body in
            ["", "<html>geheim</html>", "{\"metadata\":", r#"{"metadata":null}"#, "{}", "[]"]
        {
            let error = read(body).expect_err(body).to_string();
            assert!(error.contains("spec") && !error.contains("geheim"), "{error}");
        }
    }

    #[test]
    fn status_304_is_valid_only_if_an_etag_was_sent() {
        let answer = Answer { status: 304, ..Answer::default() };
        assert!(matches!(TableAnswer::read(&answer, true), Ok(TableAnswer::Unchanged)));
        assert!(TableAnswer::read(&answer, false).is_err());
    }

    #[test]
    fn configuration_may_hold_nulls_numbers_and_booleans() {
        let table = read(
            r#"{"metadata":{}, "config":{"s3.path-style-access":true,"s3.endpoint":null},
                "storage-credentials":[{"prefix":"gs","config":null},
                    {"prefix":"s3","config":{"s3.session-token-expires-at-ms":1700000000123}}]}"#,
        );
        let table = table.expect("PyIceberg accepts such values");
        assert_eq!(table.config.into_values().collect::<Vec<_>>(), ["true"]);
        assert_eq!(table.credentials.expires_at().map(|end| end.0), Some(1_700_000_000_123));
    }
}
