//! The `[block]` section: where block devices are stored, and where they are served over NBD.
//! The rules between its keys are in `validate/block`.

#[cfg(test)]
mod tests;

use crate::write_back::parse_layout;

/// The longest prefix that leaves room for the names of a device and its objects in an S3 key.
pub(super) const PREFIX_BYTES_MAX: usize = 800;

/// Splits `s3://BUCKET/PREFIX` into the bucket and the prefix without a trailing slash.
pub(super) fn parse_location(text: &str) -> Option<(&str, &str)> {
    let parts = parse_layout(text.strip_suffix('/').unwrap_or(text));
    parts.filter(|(_, prefix)| prefix.len() <= PREFIX_BYTES_MAX)
}
