//! Lists `metadata/` and `_delta_log/` under a folder, to find out whether it is the root of a table.
//! The listing is the node's own request: it is not hedged, and its failures do not open the circuit breaker.

use std::time::Duration;

use nilas_origin::{ListPage, OriginRequest, Signer, is_token_error};

use crate::object::identity::NameRef;
use crate::object::naming::{METADATA_FOLDERS, root_shown_by};
use crate::shard::Shard;

/// Keys per page, which is S3's maximum.
const LISTING_KEYS_MAX: usize = 1000;
/// Pages of one folder that are read before concluding that it is not a table's.
const LISTING_PAGES_MAX: usize = 20;
/// The largest page that is read.
const LISTING_BYTES_MAX: usize = 4 << 20;
/// How long the body of a page may take. Other folders wait behind it.
const PAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// `None` if the origin is unavailable. A refused listing counts as "not a table".
pub(super) async fn holds_table_metadata(shard: &Shard, bucket: &str, root: &str) -> Option<bool> {
    for folder in METADATA_FOLDERS {
        if shows_root(shard, bucket, root, folder).await? {
            return Some(true);
        }
    }
    Some(false)
}

async fn shows_root(shard: &Shard, bucket: &str, root: &str, folder: &str) -> Option<bool> {
    let prefix = format!("{root}{folder}");
    let mut after = String::new();
    for _ in 0..LISTING_PAGES_MAX {
        let start = NameRef { bucket, key: &after };
        let page = match list_page(shard, start, &prefix, LISTING_KEYS_MAX, &Signer::Node).await {
            Ok(page) => page,
            Err(NoPage::Refused) => return Some(false),
            Err(NoPage::Unavailable) => return None,
        };
        if page.objects.iter().any(|it| root_shown_by(&it.name) == Some(root)) {
            return Some(true);
        }
        // A page may be shorter than requested and still not be the last.
        if page.is_truncated != Some(true) && page.objects.len() < LISTING_KEYS_MAX {
            return Some(false);
        }
        after = page.objects.last()?.name.clone();
    }
    Some(false)
}

/// Why a listing failed.
pub(crate) enum NoPage {
    Refused,
    Unavailable,
}

/// Lists the keys under `prefix` that follow `after`.
pub(crate) async fn list_page(
    shard: &Shard,
    after: NameRef<'_>,
    prefix: &str,
    keys_max: usize,
    signer: &Signer,
) -> Result<ListPage, NoPage> {
    let request = listing(after.bucket, prefix, after.key, keys_max, signer);
    let answer = shard.origin.of(after.bucket).ask_for(request, true).await;
    let answer = answer.map_err(|_| NoPage::Unavailable)?;
    match answer.status {
        200 => {}
        429 | 500.. => return Err(NoPage::Unavailable),
        _ if answer.error_code().is_some_and(is_token_error) => return Err(NoPage::Unavailable),
        _ => return Err(NoPage::Refused),
    }
    match shard.reactor.timeout(PAGE_TIME_MAX, answer.body.collect(LISTING_BYTES_MAX)).await {
        Ok(Ok(xml)) => ListPage::parse(&xml).map_err(|_| NoPage::Unavailable),
        _ => Err(NoPage::Unavailable),
    }
}

pub(crate) fn listing(
    bucket: &str,
    prefix: &str,
    after: &str,
    keys_max: usize,
    signer: &Signer,
) -> OriginRequest {
    let keys_max = keys_max.to_string();
    let mut parameters = vec![("max-keys", keys_max.as_str()), ("prefix", prefix)];
    if !after.is_empty() {
        parameters.push(("start-after", after));
    }
    OriginRequest { signer: signer.clone(), ..OriginRequest::listing(bucket, &parameters) }
}
