//! Builds one page of ListObjects from a directory. `walk` reads the folders and yields the keys in
//! order.

use super::bucket::Bucket;
use super::call::Call;
use super::object::StoredObject;
use super::walk::{Walk, Wanted};
use crate::OriginAnswer;
use crate::s3_api::failure::Outcome;
use crate::s3_api::list::{Ask, Listed, Page};

/// Handles `GET /bucket`.
pub(super) fn list_objects(call: &Call) -> Outcome<OriginAnswer> {
    let ask = Ask::of(call)?;
    Ok(read_page(&call.bucket()?, &ask)?.response(call, &ask))
}

fn read_page(bucket: &Bucket, ask: &Ask) -> Outcome<Page> {
    let mut page = Page::default();
    if ask.entries_max == 0 {
        return Ok(page);
    }
    let mut walk = Walk::new(bucket, Wanted { prefix: &ask.prefix, after: &ask.after });
    // If the previous page ended with a common prefix, skip all keys under that prefix.
    let mut passed =
        ask.roll_up(&ask.after).filter(|rolled| *rolled == ask.after).unwrap_or_default();
    let mut last = String::new();
    while let Some(key) = walk.next_key(&passed)? {
        if page.entries() == ask.entries_max as usize {
            page.next = Some(last);
            break;
        }
        match ask.roll_up(&key) {
            Some(rolled) => {
                last.clone_from(&rolled);
                passed.clone_from(&rolled);
                page.common_prefixes.push(rolled);
            }
            None => {
                // The object may have been deleted since its folder was read.
                let Some(object) = StoredObject::open(bucket, &key)? else { continue };
                last.clone_from(&key);
                let StoredObject { bytes, modified, sidecar, .. } = object;
                page.objects.push(Listed { key, etag: sidecar.etag, bytes, modified });
            }
        }
    }
    Ok(page)
}
