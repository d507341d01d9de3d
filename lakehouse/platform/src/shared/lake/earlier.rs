//! Judges a location without `_nilas/lake.json`, which is either new or from a release that wrote none.
//! A table may be registered from anywhere, so a foreign path alone shows nothing. A copy also has that file itself.

use nilas_catalog::Storage;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::Deserialize;

use crate::shared::error::{ApiError, ErrorKind, Result};

pub(super) enum Contents {
    NoCatalog,
    UnreadableCatalog,
    OwnCatalog,
    /// With the location of the original.
    CopyOf(String),
}

#[derive(Deserialize)]
struct State {
    tables: Vec<Table>,
}

#[derive(Deserialize)]
struct Table {
    metadata: String,
}

pub(super) async fn inspect(storage: &Storage, here: &str) -> Result<Contents> {
    let json = match storage.uncached().get(&storage.path("_nilas/catalog.json")).await {
        Err(object_store::Error::NotFound { .. }) => {
            let is_lost = exists(storage, &storage.path("_nilas/catalog.created")).await?;
            return Ok(if is_lost { Contents::UnreadableCatalog } else { Contents::NoCatalog });
        }
        object => object.map_err(unavailable)?.bytes().await.map_err(unavailable)?,
    };
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&json);
    let Ok(State { tables }) = serde_json::from_slice(json) else {
        return Ok(Contents::UnreadableCatalog);
    };
    // The scheme may be `s3a`.
    let path =
        |table: &Table| format!("s3://{}", table.metadata.split_once("://").unwrap_or_default().1);
    let has_own_table = tables.iter().any(|table| path(table).starts_with(&format!("{here}/")));
    for metadata in tables.iter().map(path) {
        if metadata.starts_with(&format!("{here}/tables/")) {
            continue;
        }
        for (at, _) in metadata.match_indices('/') {
            let (original, file) = metadata.split_at(at);
            // Tables may have locations of their own, but those only count if no table is at home here.
            if (file.starts_with("/tables/") || (!has_own_table && original.starts_with("s3://")))
                && let Ok(own) = Path::parse(format!("{}{file}", storage.path("")))
                && exists(storage, &own).await?
            {
                return Ok(Contents::CopyOf(original.to_owned()));
            }
        }
    }
    Ok(Contents::OwnCatalog)
}

async fn exists(storage: &Storage, path: &Path) -> Result<bool> {
    match storage.uncached().head(path).await {
        Err(object_store::Error::NotFound { .. }) => Ok(false),
        found => found.map(|_| true).map_err(unavailable),
    }
}

fn unavailable(error: object_store::Error) -> ApiError {
    ErrorKind::Unavailable.error(error.to_string())
}
