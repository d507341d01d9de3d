//! The folders that hold a table's files, and which vended credential applies to each.
//! Folders are compared as text; none is listed or requested.

use serde::Deserialize;

use super::{Properties, StorageCredential, lenient};
use crate::location::{Location, Scheme};

/// Table properties that move files out of the table's location. The last two are deprecated, but still honoured.
pub const FOLDER_PROPERTIES: &[&str] = &[
    "write.data.path",
    "write.metadata.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];

const ACCESS_KEY: &str = "s3.access-key-id";

/// A table's folders. Each ends with one slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFolders {
    location: String,
    /// The folder of the current metadata file.
    metadata: Option<String>,
    /// The folders outside `location`.
    outside: Vec<String>,
    has_key_property: bool,
}

#[derive(Deserialize)]
struct Metadata {
    location: String,
    #[serde(default, deserialize_with = "lenient::properties")]
    properties: Properties,
}

impl TableFolders {
    /// Parses the folders from table metadata in JSON. Returns `None` if it has no location.
    pub fn read(metadata: &[u8], metadata_location: Option<&str>) -> Option<TableFolders> {
        let Metadata { location, properties } = serde_json::from_slice(metadata).ok()?;
        let folder = |text: &str| format!("{}/", text.trim_end_matches('/'));
        let location = folder(&location);
        let metadata = metadata_location.and_then(|file| Some(folder(file.rsplit_once('/')?.0)));
        let named = FOLDER_PROPERTIES.iter().filter_map(|name| properties.get(*name));
        let named = named.filter(|text| !text.is_empty()).map(|text| folder(text));
        let mut outside: Vec<String> = named.chain(metadata.clone()).collect();
        outside.retain(|folder| !has_prefix(folder, &location));
        outside.sort_unstable();
        outside.dedup();
        let has_key_property = properties.keys().any(|name| name.ends_with(ACCESS_KEY));
        Some(TableFolders { location, metadata, outside, has_key_property })
    }

    /// Those of the table's `data/` and `metadata/` folders for whose entire content the catalog
    /// has vended `credential`. `vended` holds the credentials that have a prefix.
    pub fn vended_whole(
        &self,
        credential: &StorageCredential,
        vended: &[StorageCredential],
    ) -> Vec<String> {
        // Some catalogs copy a table's properties into its configuration, so its owner may have chosen the key.
        if self.has_key_property {
            return Vec::new();
        }
        let is_same = |it: &&StorageCredential| {
            it.config.get(ACCESS_KEY) == credential.config.get(ACCESS_KEY)
        };
        let (same, others): (Vec<_>, Vec<_>) = vended.iter().partition(is_same);
        let is_whole = |folder: &String| {
            (same.is_empty() || same.iter().any(|it| has_prefix(folder, &it.prefix)))
                && !others
                    .iter()
                    .any(|it| has_prefix(&it.prefix, folder) && !has_prefix(folder, &it.prefix))
        };
        let folders = ["data/", "metadata/"].map(|name| format!("{}{name}", self.location));
        folders.into_iter().filter(is_whole).collect()
    }

    /// The table's base location.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// The base location, then the folders outside it.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.location).chain(&self.outside).map(String::as_str)
    }

    /// The credential for the table as a whole: that of its metadata file, which PyIceberg uses for every file, or
    /// else that of its location. Polaris, for one, declares only the location but grants all folders.
    pub fn main_credential<'a>(
        &self,
        vended: &'a [StorageCredential],
    ) -> Option<&'a StorageCredential> {
        self.metadata.iter().chain([&self.location]).find_map(|it| longest_match(vended, it))
    }

    /// Each folder that no bucket prefix covers, with the credential to use there: a credential for
    /// a whole scheme or without a prefix, or else the main credential.
    pub fn undeclared<'a>(
        &'a self,
        vended: &'a [StorageCredential],
    ) -> impl Iterator<Item = (&'a str, &'a StorageCredential)> {
        self.iter().filter_map(move |folder| match longest_match(vended, folder) {
            Some(credential) if in_bucket(&credential.prefix).is_some() => None,
            found => Some((folder, found.or_else(|| self.main_credential(vended))?)),
        })
    }
}

/// The first credential with the longest prefix of `location`.
fn longest_match<'a>(
    vended: &'a [StorageCredential],
    location: &str,
) -> Option<&'a StorageCredential> {
    let matching = vended.iter().rev().filter(|it| has_prefix(location, &it.prefix));
    matching.max_by_key(|it| it.prefix.len())
}

/// Treats `s3://`, `s3a://` and `s3n://` alike, and compares whole bucket names.
fn has_prefix(location: &str, prefix: &str) -> bool {
    match (in_bucket(location), in_bucket(prefix)) {
        (Some(whole), Some(start)) => {
            Location { key: start.key, ..whole } == start && whole.key.starts_with(start.key)
        }
        _ => location.starts_with(prefix),
    }
}

fn in_bucket(text: &str) -> Option<Location<'_>> {
    Location::parse(text).ok().filter(|location| location.scheme != Scheme::File)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn folders(properties: Value, metadata_location: &str) -> TableFolders {
        let metadata = json!({"location": "s3://lake/t", "properties": properties}).to_string();
        TableFolders::read(metadata.as_bytes(), Some(metadata_location)).expect("it has a location")
    }

    #[test]
    fn every_folder_outside_the_location_is_found_once() {
        let properties = json!({
            "write.data.path": "s3://hot/d//",
            "write.metadata.path": "s3://lake/m",
            "write.object-storage.path": "s3://lake/t2",
            "write.folder-storage.path": "s3a://lake/t/inside",
            "other.path": "s3://lake/other",
            "number": 5,
        });
        let found = folders(properties, "s3://lake/m/1.metadata.json");
        let expected = ["s3://lake/t/", "s3://hot/d/", "s3://lake/m/", "s3://lake/t2/"];
        assert_eq!(found.iter().collect::<Vec<_>>(), expected);
        for properties in [json!(null), json!({"write.data.path": ""})] {
            let found = folders(properties, "s3://lake/registered/1.metadata.json");
            assert_eq!(found.iter().collect::<Vec<_>>(), ["s3://lake/t/", "s3://lake/registered/"]);
        }
    }

    #[test]
    fn a_key_is_vended_for_a_whole_folder_only_if_nothing_narrows_it() {
        let credential = |&(key, prefix): &(&str, &str)| StorageCredential {
            prefix: prefix.to_owned(),
            config: [(ACCESS_KEY.to_owned(), key.to_owned())].into(),
        };
        let (own, file) = (credential(&("a", "")), "s3://lake/t/metadata/1");
        let (data, metadata) = ("s3://lake/t/data/", "s3://lake/t/metadata/");
        for (vended, expected) in [
            (&[][..], &[data, metadata][..]),
            (&[("a", "s3")], &[data, metadata]),
            (&[("a", "s3a://lake/")], &[data, metadata]),
            (&[("a", "s3://lake/t/metadata"), ("b", "s3://lake/t")], &[metadata]),
            (&[("a", "s3://lake/t"), ("b", "s3://lake/t/data/eu/")], &[metadata]),
            (&[("a", "s3://lake/t/data/eu/")], &[]),
            (&[("a", "s3://lake/t2")], &[]),
        ] {
            let vended: Vec<_> = vended.iter().map(credential).collect();
            assert_eq!(folders(json!({}), file).vended_whole(&own, &vended), expected);
        }
        assert!(folders(json!({ACCESS_KEY: "a"}), file).vended_whole(&own, &[]).is_empty());
    }

    #[test]
    fn a_folder_without_a_prefix_of_its_own_gets_the_closest_credential() {
        let table = folders(json!({"write.data.path": "s3://lake2/d"}), "s3://lake/t/metadata/1");
        for (prefixes, expected) in [
            (&["s3a://lake/t"][..], &[("s3://lake2/d/", "s3a://lake/t")][..]),
            (&["s3://lake"], &[("s3://lake2/d/", "s3://lake")]),
            (&["s3://lake/t", "s3://lake2"], &[]),
            (&["s3://lake/", ""], &[("s3://lake2/d/", "")]),
            (&["", "s3"], &[("s3://lake/t/", "s3"), ("s3://lake2/d/", "s3")]),
            (&["s3://elsewhere", "gs"], &[]),
        ] {
            let credential =
                |it: &&str| StorageCredential { prefix: (*it).to_owned(), ..Default::default() };
            let vended: Vec<_> = prefixes.iter().map(credential).collect();
            let found = table.undeclared(&vended).map(|(folder, it)| (folder, it.prefix.as_str()));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{prefixes:?}");
        }
    }
}
