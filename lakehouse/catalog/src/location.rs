//! Locations of tables and files. Only those with a single spelling are accepted, so that comparing segments decides
//! whether one lies within another, on every kind of origin.

use std::fmt;

use object_store::path::Path;
use serde::{Deserialize, Serialize};

/// S3's limit for a key.
const KEY_BYTES_MAX: usize = 1024;
const SCHEMES: [Scheme; 3] = ["s3", "s3a", "s3n"];

type Scheme = &'static str;

/// An object or a folder in a bucket of the node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Location {
    scheme: Scheme,
    bucket: String,
    path: Path,
}

impl Location {
    /// A trailing slash is ignored.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let malformed = || format!("the location {text:?} must have the form s3://BUCKET/PATH");
        let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
        let scheme = SCHEMES.into_iter().find(|known| *known == scheme).ok_or_else(malformed)?;
        let rest = rest.trim_end_matches('/');
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if !bucket.starts_with(char::is_alphanumeric) || !bucket.bytes().all(is_plain) {
            return Err(malformed());
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a location's path can have at most {KEY_BYTES_MAX} bytes"));
        }
        match Path::parse(key) {
            Ok(path) if path.as_ref() == key => Ok(Self { scheme, bucket: bucket.into(), path }),
            _ => Err(format!(
                "the location {text:?} must have no empty segment, dot segment or control character"
            )),
        }
    }

    pub(crate) fn bucket(&self) -> &str {
        &self.bucket
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// What the keys in this folder begin with.
    pub(crate) fn prefix(&self) -> String {
        if self.path.as_ref().is_empty() { String::new() } else { format!("{}/", self.path) }
    }

    /// `relative` consists of plain segments that the platform has chosen.
    pub(crate) fn join(&self, relative: &str) -> Self {
        let path = Path::parse(self.prefix() + relative).expect("the segments are plain");
        Self { scheme: self.scheme, bucket: self.bucket.clone(), path }
    }

    /// The folder that holds this. A bucket is its own.
    pub(crate) fn parent(&self) -> Self {
        let key = self.path.as_ref().rsplit_once('/').map_or("", |(parent, _)| parent);
        let path = Path::parse(key).expect("the segments were accepted before");
        Self { scheme: self.scheme, bucket: self.bucket.clone(), path }
    }

    /// Whether `other` is this folder, or lies within it.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.bucket == other.bucket && other.path.prefix_matches(&self.path)
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.as_ref().is_empty() { "" } else { "/" };
        write!(formatter, "{}://{}{separator}{}", self.scheme, self.bucket, self.path)
    }
}

impl TryFrom<String> for Location {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<Location> for String {
    fn from(location: Location) -> Self {
        location.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_accepted_location_keeps_its_spelling(text in "(s3://|s3a://|file://|)[ab/.% é\n]{0,8}") {
            if let Ok(location) = Location::parse(&text) {
                prop_assert_eq!(location.to_string(), text.trim_end_matches('/'));
                let spelled = location.to_string();
                prop_assert!(!spelled.split('/').skip(2).any(|it| ["", ".", ".."].contains(&it)));
            }
        }

        #[test]
        fn containment_follows_whole_segments(outer in "[ab](/[ab]{1,2}){0,2}", inner in "[ab](/[ab]{1,2}){0,2}") {
            let parse = |scheme, rest| Location::parse(&format!("{scheme}://{rest}")).unwrap();
            let expected = format!("{inner}/").starts_with(&format!("{outer}/"));
            prop_assert_eq!(parse("s3", &outer).contains(&parse("s3a", &inner)), expected);
        }
    }
}
