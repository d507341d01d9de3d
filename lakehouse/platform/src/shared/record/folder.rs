//! A folder of a bucket, as `grants.read_files` and `grants.write_files` name it.
//! Scoped credentials cover whole folders, so a single file or a pattern is refused instead of being widened.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::document::{Entry, Result};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Folder {
    pub bucket: String,
    /// Ends with a slash, or is empty for the whole bucket.
    pub prefix: String,
}

impl Folder {
    fn parse(url: &str) -> Option<Folder> {
        let path = url.strip_prefix("s3://")?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_plain = |part: &str| !["", ".", ".."].contains(&part) && !part.contains(['*', '\\']);
        let is_folder = prefix.is_empty() || prefix.strip_suffix('/')?.split('/').all(is_plain);
        (is_plain(bucket) && is_folder)
            .then(|| Folder { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }

    /// Whether either folder is within the other.
    pub(crate) fn overlaps(&self, other: &Folder) -> bool {
        self.bucket == other.bucket
            && (self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix))
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", self.bucket, self.prefix)
    }
}

pub(super) fn folder(entry: Entry<'_>) -> Result<Folder> {
    let text = entry.text()?;
    Folder::parse(&text).ok_or_else(|| {
        entry.error(format!(
            "{text:?} is not a folder; write it as \"s3://BUCKET/FOLDER/\", with the final slash and \
             without wildcards"
        ))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_accepted_url_names_exactly_one_folder(url in "s3://b/[aé./*]{0,6}/?") {
            let is_plain = url.ends_with('/') && !["//", "/./", "/../", "*"].iter().any(|it| url[5..].contains(it));
            prop_assert_eq!(Folder::parse(&url).map(|it| it.to_string()), is_plain.then_some(url));
        }
    }
}
