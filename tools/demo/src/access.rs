//! How clients reach the demo: the address and keys that its own reader uses, and that it prints
//! for other engines.

use std::sync::Arc;

use iceberg::CatalogBuilder;
use iceberg::memory::{MEMORY_CATALOG_WAREHOUSE, MemoryCatalog, MemoryCatalogBuilder};
use nilas_engine::startup::connect;

use crate::http::Balancer;
use crate::node::BUCKET;
use crate::storage::{PutTime, S3Storage};

/// An S3 endpoint and its credentials.
#[derive(Default)]
pub(crate) struct Access {
    pub(crate) url: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    /// Spreads the demo's own requests over a cluster. Empty for a single node.
    pub(crate) balancer: Balancer,
    pub(crate) put_time: PutTime,
}

impl Access {
    /// How other engines reach the node, and last a complete query of the sample table.
    pub(crate) fn connect_text(&self, metadata_location: &str) -> String {
        let endpoint = connect::Endpoint {
            url: &self.url,
            access_key: &self.access_key,
            secret_key: &self.secret_key,
            ca_bundle: None,
        };
        let duckdb = connect::clients(endpoint).into_iter().find(|client| client.name == "DuckDB");
        format!(
            "{}To query the sample table, paste this into DuckDB:\n\
             INSTALL httpfs; INSTALL iceberg; LOAD httpfs; LOAD iceberg;\n\
             {}SELECT count(*), sum(l_quantity) FROM iceberg_scan('{metadata_location}');\n",
            connect::text(endpoint),
            duckdb.expect("DuckDB is among the clients").code,
        )
    }

    /// A catalog in memory whose tables are read and written through the node.
    pub(crate) async fn catalog(&self) -> iceberg::Result<MemoryCatalog> {
        self.catalog_in("").await
    }

    /// The same with its tables in a folder of the bucket.
    pub(crate) async fn catalog_in(&self, folder: &str) -> iceberg::Result<MemoryCatalog> {
        let storage = S3Storage {
            endpoint: self.url.clone(),
            bucket: BUCKET.into(),
            access_key: self.access_key.clone(),
            secret_key: self.secret_key.clone(),
            balancer: self.balancer.clone(),
            put_time: self.put_time.clone(),
            client: Default::default(),
        };
        let location = format!("s3://{BUCKET}/{folder}").trim_end_matches('/').to_owned();
        let warehouse = (MEMORY_CATALOG_WAREHOUSE.to_owned(), location);
        let builder = MemoryCatalogBuilder::default().with_storage_factory(Arc::new(storage));
        builder.load("demo", [warehouse].into()).await
    }
}
