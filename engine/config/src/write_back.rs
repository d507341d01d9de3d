//! The `[write_back]` section: the node's store and the cluster's layout object.
//! The rules between its keys are in `validate/write_back`.

#[cfg(test)]
mod tests;

/// S3's longest key.
const KEY_BYTES_MAX: usize = 1024;

/// Splits `BUCKET/KEY` or `s3://BUCKET/KEY`. Keys that an origin might normalise are refused.
pub(super) fn parse_layout(text: &str) -> Option<(&str, &str)> {
    let (bucket, key) = text.strip_prefix("s3://").unwrap_or(text).split_once('/')?;
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_plain = |segment: &str| !matches!(segment, "" | "." | "..");
    let is_valid = is_plain(bucket)
        && bucket.bytes().all(is_name)
        && key.len() <= KEY_BYTES_MAX
        && key.split('/').all(is_plain)
        && !key.contains(char::is_control);
    is_valid.then_some((bucket, key))
}
