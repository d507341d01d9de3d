//! The operations on vector buckets. Every top-level namespace whose name is a valid escaped name is one.
//! A key for only some locations sees the buckets in which it may load a table.

use serde_json::{Value, json};

use super::input::Input;
use super::names::{Name, Page, catalog};
use crate::error::Result;
use crate::lakehouse::{NamespaceChange, unless_hidden};
use crate::service::Query;

/// The property of a namespace or a table that holds its creation time, in milliseconds since the epoch.
pub(crate) const CREATED_AT: &str = "nilas.vectors.created-at-ms";

pub(crate) async fn create(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let name = Name::new(&input.required::<String>("vectorBucketName")?)?;
    input.finish()?;
    let properties = [(CREATED_AT, query.service.clock.wall().0.to_string())];
    change(query, &name, NamespaceChange::Create(&properties)).await?;
    Ok(json!({"vectorBucketArn": name.bucket_arn()}))
}

pub(crate) async fn get(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let name = Name::of_bucket(&mut input)?;
    input.finish()?;
    Ok(json!({"vectorBucket": summary(query, &name).await?}))
}

pub(crate) async fn list(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let page = Page::of(&mut input)?;
    input.finish()?;
    let (lakehouse, catalog) = (&query.service.lakehouse, catalog(query)?);
    // Whether a confined key sees a namespace takes requests to find out, so the prefix is applied first.
    let is_wanted = |levels: &[String]| {
        Ok(levels.len() == 1 && !page.select(levels.iter().map(String::as_str)).is_empty())
    };
    let namespaces = lakehouse.namespaces_where(&query.caller, &catalog, is_wanted).await?;
    let names = page.select(namespaces.iter().flatten().map(String::as_str));
    let mut buckets = Vec::new();
    for name in names.iter().take(page.size) {
        buckets.extend(unless_hidden(summary(query, name).await)?);
    }
    Ok(json!({"vectorBuckets": buckets, "nextToken": names.get(page.size)}))
}

pub(crate) async fn delete(query: &Query, mut input: Input<'_>) -> Result<Value> {
    let name = Name::of_bucket(&mut input)?;
    input.finish()?;
    change(query, &name, NamespaceChange::Drop).await?;
    Ok(json!({}))
}

/// Describes a bucket, or fails if the caller sees none of this name.
pub(crate) async fn summary(query: &Query, name: &Name) -> Result<Value> {
    let (lakehouse, namespace) = (&query.service.lakehouse, [name.escaped()]);
    let properties =
        lakehouse.namespace_properties(&query.caller, &catalog(query)?, &namespace).await?;
    Ok(json!({
        "vectorBucketName": name,
        "vectorBucketArn": name.bucket_arn(),
        "creationTime": creation_seconds(properties[CREATED_AT].as_str()),
    }))
}

/// The value of [`CREATED_AT`] as AWS sends times. The field is required, so an unknown time is 0.
pub(crate) fn creation_seconds(property: Option<&str>) -> f64 {
    property.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) as f64 / 1000.0
}

async fn change(query: &Query, name: &Name, change: NamespaceChange<'_>) -> Result<()> {
    let (lakehouse, namespace) = (&query.service.lakehouse, [name.escaped()]);
    lakehouse.change_namespace(&query.caller, &catalog(query)?, &namespace, change).await
}
