//! What the platform reads from a catalog about one table.

use std::collections::BTreeMap;

use bytes::Bytes;
use nilas_catalog_client::{CatalogSession, Locations, Trouble};
use nilas_iceberg::catalog::{Question, TableAnswer, TableFolders};
use nilas_origin::OriginSettings;
use serde::Deserialize;

use super::{TableName, Tables};
use crate::shared::error::{ApiError, ErrorKind, Result};

/// A table's current state.
pub(crate) struct Table {
    /// The bucket and the prefix, with its final slash, of each of the table's folders that the node serves.
    pub folders: Vec<(String, String)>,
    pub properties: BTreeMap<String, String>,
    /// The table metadata, as JSON.
    pub metadata: Bytes,
}

#[derive(Deserialize)]
struct Properties {
    properties: Option<BTreeMap<String, Option<String>>>,
}

impl Tables {
    /// The table as its catalog has it now, or `None` if it does not exist.
    pub(crate) async fn load(&self, name: &TableName) -> Result<Option<Table>> {
        let (session, request) = self.request(name).await?;
        self.fetch(name, session, &request).await
    }

    /// The table or view that a grant names. A view's folder holds only its definition, so its tables need grants too.
    pub(crate) async fn load_granted(&self, name: &TableName) -> Result<Option<Table>> {
        let (session, table) = self.request(name).await?;
        if let Some(found) = self.fetch(name, session, &table).await? {
            return Ok(Some(found));
        }
        let routes = session.routes().await.map_err(|trouble| failure(name, trouble))?;
        let Some((namespace, last)) = table.path.rsplit_once("/tables/") else { return Ok(None) };
        let path = format!("{namespace}/views/{last}");
        let view =
            Question { path, query: String::new(), known_etag: None, lends_credentials: false };
        match self.fetch(name, session, &view).await {
            // A catalog that does not announce views may have them, or may refuse the route in any way.
            Err(_) if routes.views(&name.in_catalog().namespace, "").is_none() => Ok(None),
            found => found,
        }
    }

    async fn fetch(
        &self,
        name: &TableName,
        session: &CatalogSession,
        request: &Question,
    ) -> Result<Option<Table>> {
        let response = session.get(request).await.map_err(|trouble| failure(name, trouble))?;
        let loaded = match TableAnswer::read(&response, false).map_err(Trouble::from) {
            Ok(TableAnswer::Loaded(loaded)) => loaded,
            Ok(TableAnswer::Unchanged) => unreachable!("no ETag was sent"),
            Err(trouble) if trouble.is_missing() => return Ok(None),
            Err(trouble) => return Err(failure(name, trouble)),
        };
        let folders = TableFolders::read(&loaded.metadata, loaded.metadata_location.as_deref());
        let folders = folders.ok_or_else(|| failure(name, "its metadata has no location"))?;
        let locations = self.locations();
        let served = folders.iter().filter_map(|folder| locations.folder(folder));
        let Properties { properties } =
            serde_json::from_slice(&loaded.metadata).map_err(|error| failure(name, error))?;
        let properties = properties.into_iter().flatten();
        Ok(Some(Table {
            folders: served.map(|(bucket, prefix)| (bucket.into(), prefix.into())).collect(),
            properties: properties.filter_map(|(key, value)| Some((key, value?))).collect(),
            metadata: loaded.metadata,
        }))
    }

    /// Whether one commit certainly changes all these tables together. Other catalogs than Nilas's may list
    /// transactions without having them.
    pub(crate) async fn commit_together(&self, names: &[&TableName]) -> Result<bool> {
        if names.windows(2).all(|pair| pair[0] == pair[1]) {
            return Ok(true);
        }
        let (session, _) = self.request(names[0]).await?;
        if names.windows(2).any(|pair| pair[0].catalog != pair[1].catalog)
            || !session.settings().url.trim_end_matches('/').ends_with("/catalog")
        {
            return Ok(false);
        }
        let path = "/v1/nilas/tables".to_owned();
        let request =
            Question { path, query: String::new(), known_etag: None, lends_credentials: false };
        let response = session.get(&request).await.map_err(|trouble| failure(names[0], trouble))?;
        Ok(response.status == 200)
    }

    /// Drops a table if it exists, and asks the catalog to delete its files.
    pub(crate) async fn purge(&self, name: &TableName) -> Result<()> {
        let (session, mut request) = self.request(name).await?;
        request.query = "purgeRequested=true".to_owned();
        let response = session.delete(&request).await.map_err(|trouble| failure(name, trouble))?;
        match response.error().map(Trouble::from) {
            Some(trouble) if !trouble.is_missing() => Err(failure(name, trouble)),
            _ => Ok(()),
        }
    }

    async fn request(&self, name: &TableName) -> Result<(&CatalogSession, Question)> {
        let catalog = name.catalog.as_deref().unwrap_or(self.default_catalog());
        let Some(session) = self.catalogs.iter().find(|it| it.settings().name == catalog) else {
            return Err(ErrorKind::NotFound.error(format!(
                "no catalog is named {catalog}; write a nested namespace in double quotes, as in \
                 \"a.b\".orders"
            )));
        };
        let routes = session.routes().await.map_err(|trouble| failure(name, trouble))?;
        Ok((session, routes.table(&name.in_catalog(), None)))
    }

    /// Maps the locations in tables to the node's buckets.
    pub(crate) fn locations(&self) -> Locations {
        let config = &self.platform.config;
        let directory = match &config.origin.settings {
            OriginSettings::LocalDirectory(local) => std::path::absolute(&local.path).ok(),
            _ => None,
        };
        Locations { buckets: config.buckets.allow.clone(), directory }
    }
}

fn failure(name: &TableName, cause: impl std::fmt::Display) -> ApiError {
    ErrorKind::Unavailable.error(format!("a request to the catalog for {name} failed: {cause}"))
}
