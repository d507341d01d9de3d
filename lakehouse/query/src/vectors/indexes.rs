//! The operations that create, describe, list and delete indexes.
//! The other tables of a bucket's namespace are neither listed nor deleted.

use std::sync::Arc;

use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::buckets::{self, CREATED_AT, creation_seconds};
use super::index::{self, Index};
use super::input::{Input, within};
use super::invalid;
use super::names::{IndexName, Name, Page, catalog};
use crate::error::Result;
use crate::lakehouse::{Access, Freshness, Table, unless_hidden};
use crate::service::Query;
use crate::write;

const DIMENSION_MAX: usize = 4096;
const NON_FILTERABLE_KEYS_MAX: usize = 10;
const METADATA_KEY_CHARACTERS_MAX: usize = 63;

pub(crate) async fn create(query: &Arc<Query>, mut input: Input<'_>) -> Result<Value> {
    let bucket = Name::of_bucket(&mut input)?;
    let name = IndexName { bucket, index: Name::new(&input.required::<String>("indexName")?)? };
    if input.required::<String>("dataType")? != "float32" {
        return Err(invalid("dataType must be float32"));
    }
    let dimension = within("dimension", input.required("dimension")?, 1..=DIMENSION_MAX)?;
    let metric = input.required::<String>("distanceMetric")?.parse();
    let metric = metric.map_err(|_| invalid("distanceMetric must be cosine or euclidean"))?;
    let configuration = input.optional::<&RawValue>("metadataConfiguration")?;
    let non_filterable = non_filterable_keys(configuration.map_or("", RawValue::get))?;
    input.finish()?;
    let definition = Index::table_definition(query, dimension, metric, &non_filterable);
    write::create_table(query, &name.table(query)?, definition).await?;
    Ok(json!({"indexArn": name.arn()}))
}

fn non_filterable_keys(configuration: &str) -> Result<Vec<String>> {
    let mut input = Input::parse(configuration.as_bytes())?;
    let keys: Vec<String> = input.optional("nonFilterableMetadataKeys")?.unwrap_or_default();
    input.finish()?;
    within("the number of nonFilterableMetadataKeys", keys.len(), 0..=NON_FILTERABLE_KEYS_MAX)?;
    for key in &keys {
        let length = key.chars().count();
        within("the length of a metadata key", length, 1..=METADATA_KEY_CHARACTERS_MAX)?;
    }
    Ok(keys)
}

pub(crate) async fn get(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let name = IndexName::of(&mut input)?;
    input.finish()?;
    let index = Index::load(query, &name, Access::Read).await?;
    let mut output = summary(&name, &index.table);
    output["dataType"] = "float32".into();
    output["dimension"] = index.dimension.into();
    output["distanceMetric"] = index.metric.name().into();
    output["indexMode"] = "ENHANCED".into();
    if !index.non_filterable.is_empty() {
        output["metadataConfiguration"] =
            json!({"nonFilterableMetadataKeys": index.non_filterable});
    }
    Ok(json!({"index": output}))
}

pub(crate) async fn list(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let (bucket, page) = (Name::of_bucket(&mut input)?, Page::of(&mut input)?);
    input.finish()?;
    // Some catalogs list a namespace that does not exist as empty.
    buckets::summary(query, &bucket).await?;
    let (lakehouse, namespace) = (&query.service.lakehouse, [bucket.escaped()]);
    let tables = lakehouse.tables(&query.caller, &catalog(query)?, &namespace).await?;
    let mut indexes = Vec::new();
    for index in page.select(tables.iter().map(|name| name.table.as_str())) {
        let name = IndexName { bucket: bucket.clone(), index };
        let table_name = name.table(query)?;
        let table = match unless_hidden(query.load(&table_name, Access::Read).await) {
            Ok(table) => table,
            Err(error) => {
                // A catalog that is down must not look like a bucket without indexes.
                buckets::summary(query, &bucket).await?;
                tracing::warn!("ListIndexes leaves out {table_name}: {error}");
                None
            }
        };
        let Some(table) = table.filter(|table| index::version(table).is_ok()) else { continue };
        if indexes.len() == page.size {
            return Ok(json!({"indexes": indexes, "nextToken": name.index}));
        }
        indexes.push(summary(&name, &table));
    }
    Ok(json!({"indexes": indexes}))
}

pub(crate) async fn delete(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let name = IndexName::of(&mut input)?.table(query)?;
    input.finish()?;
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    let table = lakehouse.load(caller, &name, Access::Admin, Freshness::Revalidate).await?;
    index::version(&table)?;
    lakehouse.drop_table(caller, &name).await?;
    Ok(json!({}))
}

fn summary(name: &IndexName, table: &Table) -> Value {
    let created_at = table.metadata.properties().get(CREATED_AT);
    json!({
        "vectorBucketName": name.bucket,
        "indexName": name.index,
        "indexArn": name.arn(),
        "creationTime": creation_seconds(created_at.map(String::as_str)),
    })
}
