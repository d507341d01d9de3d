//! Converts the credentials that catalogs vend for tables into signing keys for origin requests.
//! Each location prefix that this node serves becomes a bucket and a key prefix. Credentials
//! without an S3 key are ignored.

use std::sync::Arc;

use nilas_base::HashMap;
use nilas_catalog_client::Locations;
use nilas_iceberg::catalog::{StorageCredential, StorageCredentials, TableFolders};
use nilas_origin::{SigningKey, VendedKey, VendedKeys};
use nilas_service::access::is_scoped_token;

use super::registry::TableId;
use crate::catalog::CatalogEvent;

/// Keeps the origin client's vended keys up to date with catalog events.
pub struct VendedKeyUpdater {
    places: Locations,
    keys: VendedKeys,
    /// The folders of each table. Credentials often name only some of them, or none.
    folders: HashMap<TableId, TableFolders>,
}

impl VendedKeyUpdater {
    pub fn new(places: Locations, keys: VendedKeys) -> VendedKeyUpdater {
        VendedKeyUpdater { places, keys, folders: HashMap::default() }
    }

    /// Applies a catalog event.
    pub fn take(&mut self, event: &CatalogEvent) {
        match event {
            CatalogEvent::TableSeen(seen) => {
                let id = TableId::of(&seen.catalog, &seen.table);
                match TableFolders::read(&seen.metadata, seen.metadata_location.as_deref()) {
                    Some(folders) => self.folders.insert(id.clone(), folders),
                    None => self.folders.remove(&id),
                };
                self.update_keys(&id, &seen.credentials);
            }
            CatalogEvent::CredentialsRenewed { catalog, table, credentials } => {
                self.update_keys(&TableId::of(catalog, table), credentials);
            }
            CatalogEvent::TableGone { catalog, table } => {
                let id = TableId::of(catalog, table);
                self.folders.remove(&id);
                self.update_keys(&id, &StorageCredentials::default());
            }
            CatalogEvent::CatalogTrouble { .. } => {}
        }
    }

    fn update_keys(&self, id: &TableId, credentials: &StorageCredentials) {
        let vended: Vec<StorageCredential> =
            credentials.iter().filter(|it| signing_key(it).is_some()).cloned().collect();
        let declared = vended.iter().map(|it| (self.places.prefix(&it.prefix), it));
        let undeclared = self.folders.get(id).into_iter().flat_map(|it| it.undeclared(&vended));
        let undeclared = undeclared.map(|(folder, it)| (self.places.folder(folder), it));
        let keys = declared.chain(undeclared).filter_map(|(place, credential)| {
            // One allocation for each prefix: a refusal in one folder does not disable the key in the others.
            let ((bucket, prefix), key) = (place?, Arc::new(signing_key(credential)?));
            Some(VendedKey { bucket, prefix, key, expires_at: credential.expires_at() })
        });
        self.keys.lend(&id.to_string(), keys.collect());
    }
}

fn signing_key(credential: &StorageCredential) -> Option<SigningKey> {
    let of = |name: &str| credential.config.get(name).cloned();
    // Scoped credentials are valid at the node, not at the origin.
    if of("s3.session-token").is_some_and(|token| is_scoped_token(&token)) {
        return None;
    }
    Some(SigningKey {
        access_key: of("s3.access-key-id")?,
        secret_key: of("s3.secret-access-key")?,
        session_token: of("s3.session-token").filter(|token| !token.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use nilas_base::{Glob, UnixMillis};
    use nilas_iceberg::catalog::{Answer, LoadedTable, TableAnswer, TableName};
    use serde_json::json;

    use super::*;
    use crate::catalog::event::TableSeen;

    const NOW: UnixMillis = UnixMillis(1000);

    fn config(access_key: &str) -> serde_json::Value {
        json!({"s3.access-key-id": access_key, "s3.secret-access-key": "s",
               "s3.session-token": "t", "s3.session-token-expires-at-ms": "99999999999999"})
    }

    fn loaded_table(config: &serde_json::Value, vended: &serde_json::Value) -> LoadedTable {
        let body = json!({"metadata-location": "s3://lake/db/t/metadata/1.json",
                          "metadata": {"location": "s3a://lake/db/t",
                                       "properties": {"write.data.path": "s3a://lake/moved"}},
                          "config": config, "storage-credentials": vended});
        let response = Answer { status: 200, body: body.to_string().into(), ..Answer::default() };
        match TableAnswer::read(&response, false).expect("well formed") {
            TableAnswer::Loaded(table) => *table,
            TableAnswer::Unchanged => panic!("nothing was known"),
        }
    }

    fn seen(config: &serde_json::Value, vended: &serde_json::Value) -> CatalogEvent {
        let LoadedTable { etag, metadata_location, metadata, credentials, .. } =
            loaded_table(config, vended);
        let table = TableName::from_dotted("db.t").expect("in a namespace");
        let catalog = Arc::from("c");
        let seen = TableSeen { catalog, table, etag, metadata_location, metadata, credentials };
        CatalogEvent::TableSeen(Box::new(seen))
    }

    fn updater() -> (VendedKeyUpdater, VendedKeys) {
        let keys = VendedKeys::default();
        let places = Locations { buckets: vec![Glob::new("lake")], directory: None };
        (VendedKeyUpdater::new(places, keys.clone()), keys)
    }

    fn name_of(keys: &VendedKeys, key: &str) -> Option<String> {
        keys.of("lake", key, NOW).map(|key| key.access_key.clone())
    }

    #[test]
    fn each_credential_is_for_its_prefix_and_one_without_for_the_tables_folder() {
        let (mut updater, keys) = updater();
        let vended = json!([{"prefix": "s3://lake/db/t/data", "config": config("data")},
                          {"prefix": "s3://elsewhere/x", "config": config("elsewhere")},
                          {"prefix": "s3://lake/none", "config": {"region": "x"}}]);
        updater.take(&seen(&config("all"), &vended));
        for (key, expected) in [
            ("db/t/data/1.parquet", Some("data")),
            ("db/t/metadata/1.json", Some("all")),
            ("db/t2/metadata/1.json", None),
            ("none", None),
            ("x", None),
        ] {
            assert_eq!(name_of(&keys, key).as_deref(), expected, "{key}");
        }
        let key = keys.of("lake", "db/t/data/1", NOW).expect("lent");
        assert_eq!(key.session_token.as_deref(), Some("t"));
        assert_eq!(keys.of("elsewhere", "x", NOW), None);
    }

    #[test]
    fn a_prefix_that_is_a_bucket_or_a_scheme_reaches_no_further() {
        for (prefix, inside, outside) in [
            ("s3://lake", "anything", None),
            ("s3://lake/", "anything", None),
            ("s3a", "db/t/x", Some("db/u/x")),
            ("s3a://", "db/t/x", Some("db/u/x")),
        ] {
            let (mut updater, keys) = updater();
            let vended = json!([{"prefix": prefix, "config": config("a")}]);
            updater.take(&seen(&json!({}), &vended));
            assert_eq!(name_of(&keys, inside).as_deref(), Some("a"), "{prefix}");
            assert_eq!(outside.and_then(|key| name_of(&keys, key)), None, "{prefix}");
        }
    }

    #[test]
    fn a_key_that_is_vended_later_is_removed_with_its_table() {
        let (mut updater, keys) = updater();
        updater.take(&seen(&json!({}), &json!([])));
        let catalog: Arc<str> = Arc::from("c");
        let table = TableName::from_dotted("db.t").expect("in a namespace");
        let vended = json!([{"prefix": "s3://lake/db/t", "config": config("late")}]);
        let credentials = loaded_table(&json!({}), &vended).credentials;
        updater.take(&CatalogEvent::CredentialsRenewed {
            catalog: Arc::clone(&catalog),
            table: table.clone(),
            credentials,
        });
        assert_eq!(name_of(&keys, "db/t/x").as_deref(), Some("late"));
        updater.take(&CatalogEvent::TableGone { catalog, table });
        assert_eq!(name_of(&keys, "db/t/x"), None);
    }

    #[test]
    fn a_renewed_key_is_used_until_its_table_is_dropped() {
        let (mut updater, keys) = updater();
        updater.take(&seen(&config("first"), &json!([])));
        let catalog: Arc<str> = Arc::from("c");
        let table = TableName::from_dotted("db.t").expect("in a namespace");
        let credentials = loaded_table(&config("second"), &json!([])).credentials;
        updater.take(&CatalogEvent::CredentialsRenewed {
            catalog: Arc::clone(&catalog),
            table: table.clone(),
            credentials,
        });
        assert_eq!(name_of(&keys, "db/t/x").as_deref(), Some("second"));
        updater.take(&CatalogEvent::TableGone { catalog, table });
        assert_eq!(name_of(&keys, "db/t/x"), None);
    }

    #[test]
    fn a_key_covers_the_data_path_however_it_is_vended() {
        let prefixed = |prefix: &str| json!([{"prefix": prefix, "config": config("a")}]);
        for (own, vended) in [
            (config("a"), json!([])),
            (json!({}), prefixed("s3")),
            (json!({}), prefixed("s3://lake/db/t")),
        ] {
            let (mut updater, keys) = updater();
            updater.take(&seen(&json!({}), &json!([])));
            updater.take(&CatalogEvent::CredentialsRenewed {
                catalog: Arc::from("c"),
                table: TableName::from_dotted("db.t").expect("in a namespace"),
                credentials: loaded_table(&own, &vended).credentials,
            });
            for key in ["db/t/metadata/1.json", "moved/1.parquet"] {
                assert_eq!(name_of(&keys, key).as_deref(), Some("a"), "{key} with {vended}");
            }
            assert_eq!(name_of(&keys, "moved2/1.parquet"), None);
        }
    }
}
