//! A cache of verified presigned URLs, so that further range reads through a URL need no signature
//! computation. If a URL signs only `host`, its signature depends only on the method, the target,
//! that header and the secret.

use std::hash::BuildHasher;

use nilas_base::HashMap;

use super::key::same_secret;
use crate::date::UnixSeconds;
use crate::head::{Known, RequestHead};

/// The cache is direct-mapped: a URL replaces the one in its slot.
const SLOTS: usize = 256;
/// Longer URLs are verified each time. With their secrets, all slots take about 300 KiB at most.
const URL_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct VerifiedUrls {
    /// Empty until a URL is inserted.
    slots: Vec<VerifiedUrl>,
}

/// The caller must still check the credential, the time and unsigned headers.
#[derive(Default)]
pub(super) struct VerifiedUrl {
    method: String,
    target: String,
    host: Vec<u8>,
    pub(super) access_key: String,
    pub(super) secret: String,
    /// The signing time, and the lifetime in seconds.
    pub(super) lifetime: Option<(UnixSeconds, u64)>,
}

impl VerifiedUrls {
    pub(super) fn find(&self, head: &RequestHead<'_>) -> Option<&VerifiedUrl> {
        if self.slots.is_empty() || head.count(Known::Authorization) > 0 {
            return None;
        }
        let url = &self.slots[slot(head)];
        // The target contains the signature, so compare it in constant time.
        let is_same = same_secret(url.target.as_bytes(), head.target().as_bytes())
            && url.method == head.method().name()
            && head.only(Known::Host) == Some(&url.host);
        is_same.then_some(url)
    }

    /// Reuses the memory of the URL that it replaces.
    pub(super) fn insert(
        &mut self,
        head: &RequestHead<'_>,
        (access_key, secret): (&str, &str),
        lifetime: (UnixSeconds, u64),
    ) {
        let Some(host) = head.only(Known::Host) else { return };
        if head.method().name().len() + head.target().len() + host.len() > URL_BYTES_MAX {
            return;
        }
        self.slots.resize_with(SLOTS, VerifiedUrl::default);
        let url = &mut self.slots[slot(head)];
        head.method().name().clone_into(&mut url.method);
        head.target().clone_into(&mut url.target);
        host.clone_into(&mut url.host);
        access_key.clone_into(&mut url.access_key);
        secret.clone_into(&mut url.secret);
        url.lifetime = Some(lifetime);
    }
}

fn slot(head: &RequestHead<'_>) -> usize {
    HashMap::<(), ()>::default().hasher().hash_one(head.target()) as usize % SLOTS
}
