//! Finds the files in a bucket that a path or a glob names, within fixed limits.
//! A path without wildcards names one object, or else every file below that folder.

mod pattern;

use std::collections::BTreeSet;

use object_store::ObjectMeta;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use sha2::{Digest, Sha256};

use self::pattern::Pattern;
use super::input::{Input, Object};
use super::options::Options;
use super::{invalid, shown};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Bucket;
use crate::service::Query;

/// Each file takes requests and memory before the first row is read.
const FILES_MAX: usize = 10_000;
/// Keys and folders that are listed to find them.
const LISTED_MAX: usize = 200_000;
/// Twice the longest key of S3.
const LOCATION_BYTES_MAX: usize = 2048;
/// The folders in which other table formats record which of their files are current.
const TABLE_LOGS: [(&str, &str); 2] = [("_delta_log/", "Delta Lake"), (".hoodie/", "Hudi")];

/// The files in the order of their keys. There is at least one.
pub(crate) async fn find(query: &Query, location: &str) -> Result<Vec<Input>> {
    let (name, key) = split(location)?;
    let bucket = query.service.lakehouse.bucket(&query.caller, name)?;
    // A key may have brackets or braces of its own.
    let is_exact = !key.is_empty() && !key.ends_with('/') && !key.contains('*');
    let exact = if is_exact { bucket.head(key).await? } else { None };
    // Some origins report a folder as an empty object.
    let objects = match exact.clone().filter(|object| object.size > 0) {
        Some(object) => vec![object],
        None => list(&bucket, &Pattern::new(key).map_err(invalid)?, location).await?,
    };
    if objects.is_empty() {
        return Err(match exact {
            Some(_) => invalid(format!("{location}: {}", super::EMPTY_FILE)),
            None => ErrorKind::NotFound.error(format!(
                "no file matches {location}; * stays within a folder and ** does not, and files \
                 that are empty or start with _ or . are skipped"
            )),
        });
    }
    let runtime = query.session().runtime_env().clone();
    let inputs = objects.into_iter().map(|meta| {
        let object = Object { bucket: bucket.clone(), meta, progress: query.progress().clone() };
        Input::stored(object, runtime.clone(), query.service.config.upload_bytes)
    });
    Ok(inputs.collect())
}

/// Stands for the options and for these versions of the files.
pub(crate) fn digest(inputs: &[Input], options: &Options) -> [u8; 32] {
    let mut digest = Sha256::new_with_prefix(&options.given);
    for object in inputs.iter().filter_map(|input| input.object.as_ref()) {
        let ObjectMeta { location, size, e_tag, .. } = &object.meta;
        digest.update(serde_json::json!([location.to_string(), size, e_tag]).to_string());
    }
    digest.finalize().into()
}

/// The bucket and the rest of an S3 URL.
fn split(location: &str) -> Result<(&str, &str)> {
    if location.len() > LOCATION_BYTES_MAX {
        return Err(invalid(format!("a path may have at most {LOCATION_BYTES_MAX} bytes")));
    }
    let rest = ["s3://", "s3a://"].iter().find_map(|scheme| location.strip_prefix(scheme));
    let parts = rest.map(|rest| rest.split_once('/').unwrap_or((rest, "")));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(is_plain);
    parts.filter(|(name, _)| is_name(name)).ok_or_else(|| {
        invalid(format!(
            "{} is not of the form s3://bucket/path; only the node's buckets can be read, and \
             `nilas ingest` uploads a local file",
            shown(location)
        ))
    })
}

async fn list(bucket: &Bucket, pattern: &Pattern, location: &str) -> Result<Vec<ObjectMeta>> {
    let too_many = |problem: String| {
        ErrorKind::LimitExceeded.error(format!("{location} {problem}; narrow it"))
    };
    let (mut objects, mut listed, mut page_token) = (Vec::new(), 0, None);
    let mut tables = BTreeSet::new();
    loop {
        let delimiter = (!pattern.spans_folders).then_some("/".into());
        let options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
        let page = bucket.list(&pattern.prefix, options).await?;
        // An empty page counts too, so that the loop ends.
        listed += (page.result.objects.len() + page.result.common_prefixes.len()).max(1);
        let keys = page.result.objects.iter().map(|object| &object.location);
        tables.extend(keys.chain(&page.result.common_prefixes).filter_map(other_table));
        // Markers of folders are empty, and so are the files that Spark writes for no rows.
        let is_wanted = |it: &ObjectMeta| it.size > 0 && pattern.matches(it.location.as_ref());
        objects.extend(page.result.objects.into_iter().filter(is_wanted));
        if objects.len() > FILES_MAX {
            return Err(too_many(format!("matches more than {FILES_MAX} files")));
        }
        if listed > LISTED_MAX {
            return Err(too_many(format!(
                "has more than {LISTED_MAX} keys below its first wildcard"
            )));
        }
        page_token = page.page_token;
        if page_token.is_none() {
            objects.sort_by(|one, other| one.location.cmp(&other.location));
            refuse_tables(&objects, &tables, location)?;
            return Ok(objects);
        }
    }
}

/// The folder, log and format of the table whose log a key belongs to.
type OtherTable = (String, &'static str, &'static str);

fn other_table(key: &Path) -> Option<OtherTable> {
    let key = format!("/{key}/");
    TABLE_LOGS.into_iter().find_map(|(log, format)| {
        let end = key.find(&format!("/{log}"))?;
        Some((key[1..=end].to_owned(), log, format))
    })
}

/// The folder of such a table also has the files of deleted and replaced rows.
fn refuse_tables(
    objects: &[ObjectMeta],
    tables: &BTreeSet<OtherTable>,
    location: &str,
) -> Result<()> {
    for (folder, log, format) in tables {
        let start = objects.partition_point(|object| object.location.as_ref() < folder.as_str());
        let mut within =
            objects[start..].iter().map_while(|it| it.location.as_ref().strip_prefix(folder));
        if within.any(|name| !name.starts_with(log)) {
            return Err(invalid(format!(
                "{location} matches files of a {format} table, which may hold deleted rows; export \
                 the table with an engine that reads {format}, and load the export"
            )));
        }
    }
    Ok(())
}
