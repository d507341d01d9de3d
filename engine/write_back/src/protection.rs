//! Keeps clients from changing the layout object, or from getting past a dirty key, under any `spelling` of their keys.

use nilas_ec::partition::Name;
use nilas_net::operation::Operation;
use nilas_net::percent::{Plus, decode};
use nilas_net::{Code, S3Error};
use nilas_origin::OriginRequest;

use crate::service::Service;
use crate::spelling::{is_ambiguous, is_directory_of, meanings};

pub(crate) const LAYOUT_MESSAGE: &str = "This is the write-back layout (write_back.layout), or \
    the origin may take it for the layout or its directory. Only Nilas may change it.";

pub(crate) fn layout_refusal() -> S3Error {
    S3Error::because(Code::AccessDenied, LAYOUT_MESSAGE)
}

impl Service {
    /// Whether a write to this key may change the layout.
    pub(crate) fn may_write_layout(&self, bucket: &str, key: &str) -> bool {
        self.relates_to_layout(bucket, key, |name, layout| name == layout)
    }

    /// Whether deleting or renaming this key may remove the layout, also along with its directory.
    pub(crate) fn may_remove_layout(&self, bucket: &str, key: &str) -> bool {
        self.relates_to_layout(bucket, key, |name, layout| {
            name == layout || is_directory_of(name, layout)
        })
    }

    fn relates_to_layout(
        &self,
        bucket: &str,
        key: &str,
        relates: fn(&Name, &Name) -> bool,
    ) -> bool {
        let settings = &self.shared.settings;
        let layouts = meanings(&settings.layout_bucket, &settings.layout_key);
        self.is_at_layout_origin(bucket)
            && meanings(bucket, key).iter().any(|it| layouts.iter().any(|own| relates(it, own)))
    }

    pub(crate) fn is_at_layout_origin(&self, bucket: &str) -> bool {
        let routes = &self.shard.settings.routes;
        routes.origin_of(bucket) == routes.origin_of(&self.shared.settings.layout_bucket)
    }

    /// Whether a request for an object must be refused for the layout's sake.
    pub(crate) fn endangers_layout(
        &self,
        request: &OriginRequest,
        name: &Name,
        operation: Operation,
    ) -> bool {
        let mut removed = Vec::new();
        for source in request.headers.get_all("x-amz-rename-source") {
            removed.extend(rename_sources(&name.bucket, source.as_bytes()));
        }
        // A rename also replaces its destination.
        if operation == Operation::DeleteObject || !removed.is_empty() {
            removed.push(name.clone());
        }
        self.may_write_layout(&name.bucket, &name.key)
            || removed.iter().any(|it| self.may_remove_layout(&it.bucket, &it.key))
    }

    /// The other keys that the origin may take this one for, as far as they may be dirty. A trailing slash makes a
    /// directory marker, which is an object of its own unless it is deleted.
    pub(crate) fn managed_aliases(&self, bucket: &str, key: &str, is_delete: bool) -> Vec<Name> {
        let is_marker = key.ends_with('/') && !is_delete;
        if !is_ambiguous(key) || is_marker || !self.is_at_layout_origin(bucket) {
            return Vec::new();
        }
        let mut names = meanings(bucket, key);
        names.retain(|name| self.is_managed(&name.bucket, &name.key));
        names
    }
}

/// What the source of a rename may name. Origins differ in whether it starts with the bucket.
fn rename_sources(bucket: &str, value: &[u8]) -> Vec<Name> {
    let mut decoded = Vec::new();
    if decode(value, Plus::Literal, &mut decoded).is_err() {
        decoded = value.to_vec();
    }
    let text = String::from_utf8_lossy(&decoded);
    let mut names = Vec::new();
    for path in [&*text, text.split('?').next().unwrap_or_default()] {
        let whole = path.trim_start_matches('/');
        let (first, rest) = whole.split_once('/').unwrap_or((whole, ""));
        names.extend([Name::new(bucket, path), Name::new(first, rest)]);
    }
    names
}
