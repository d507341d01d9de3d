//! The folders of system objects: the catalog's state, deployed code, databases, the platform's own tables, block
//! devices, WAL archives and the layout. They hold other people's data and secrets, so a client must neither read nor
//! change them under any spelling of their keys.
//!
//! Each grant carries only the folders that it could otherwise reach, so most requests have nothing to check.

use std::sync::Arc;

use nilas_net::copy_source::CopySource;
use nilas_net::head::RequestHead;
use nilas_net::operation::{Classified, Kind, Operation};
use nilas_net::target::Target;
use nilas_net::{S3Error, query};

use super::scope::{as_path, climbs, lists, may_list, refusal};
use super::{PrefixGrant, Scope, indirect};

/// The namespace of the platform's own tables.
pub const SYSTEM_NAMESPACE: &str = "nilas_sys";

const SYSTEM_OBJECT: &str = "This request could reach system objects: _nilas/ or tables/nilas_sys/ in \
    platform.location, block.location, a wal.location or write_back.layout. Use an access key \
    with the mode admin and without buckets or prefixes.";

/// The separators of a path: some origins also take a backslash for one.
const SEPARATORS: [&[char]; 2] = [&['/'], &['/', '\\']];

/// A set of system folders, of which none lies within another.
#[derive(Clone, Debug, Default)]
pub struct SystemFolders(Arc<[Folder]>);

#[derive(Clone, Debug)]
struct Folder {
    bucket: String,
    /// As `bucket/key`, without a final slash. An object with this very name counts as within the folder.
    path: String,
    /// The end of `path` that every spelling of it contains.
    last_word: String,
}

impl SystemFolders {
    /// Those of `platform.location`, and further ones in the form `bucket/key`.
    pub fn new(platform_location: &str, further: Vec<String>) -> SystemFolders {
        let root = platform_location.split_once("://").map_or(platform_location, |it| it.1);
        let own = [format!("{root}/_nilas"), format!("{root}/tables/{SYSTEM_NAMESPACE}")];
        let paths: Vec<String> =
            own.iter().chain(&further).filter_map(|path| as_path(path, &['/'])).collect();
        let outermost = paths.iter().filter(|path| !paths.iter().any(|it| is_below(path, it)));
        let folder = |path: &String| Folder {
            bucket: path.split('/').next().unwrap_or_default().to_owned(),
            path: path.clone(),
            last_word: path.rsplit(['/', '\\', ' ']).next().unwrap_or_default().to_owned(),
        };
        SystemFolders(outermost.map(folder).collect())
    }

    /// Those that a request within `scope` might reach.
    pub fn within_reach_of(&self, scope: &Scope) -> SystemFolders {
        self.filter(|folder| {
            let overlaps = |prefix: &String| {
                let start = format!("{}/{prefix}", folder.bucket);
                any_reading(&start, |it| folder.path.starts_with(it) || is_below(it, &folder.path))
            };
            scope.covers_bucket(&folder.bucket)
                && (scope.covers_every_key() || scope.prefixes.iter().any(overlaps))
        })
    }

    /// Those that lie deeper than a grant of scoped credentials. A grant for a system folder itself, or for a part of
    /// it, is meant: the platform gives those to databases, Pods and maintenance.
    pub(super) fn below(&self, grants: &[PrefixGrant]) -> SystemFolders {
        self.filter(|folder| {
            grants.iter().any(|it| folder.path.starts_with(&format!("{}/{}", it.bucket, it.prefix)))
        })
    }

    fn filter(&self, is_kept: impl Fn(&Folder) -> bool) -> SystemFolders {
        SystemFolders(self.0.iter().filter(|folder| is_kept(folder)).cloned().collect())
    }

    /// Whether there is nothing to check.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether some origin would take `key` for a system object.
    pub fn contain(&self, bucket: &str, key: &str) -> bool {
        self.0.iter().any(|folder| {
            // These searches clear almost every key without an allocation.
            (folder.bucket == bucket || climbs(key))
                && key.contains(&folder.last_word)
                && any_reading(&format!("{bucket}/{key}"), |it| {
                    it == folder.path || is_below(it, &folder.path)
                })
        })
    }

    /// Whether the response to a listing of `bucket` may name system objects.
    pub fn may_be_listed(&self, bucket: &str, head: &RequestHead<'_>) -> bool {
        let reaches = |folder: &Folder, prefix: &str| {
            any_reading(&format!("{bucket}/{prefix}"), |it| folder.path.starts_with(it))
        };
        self.0.iter().filter(|folder| folder.bucket == bucket).any(|folder| {
            // Origins differ in which of several prefixes they use.
            let mut prefixes = query::pairs(head.query_raw()).filter(|pair| pair.is("prefix"));
            match (prefixes.next().map(|pair| pair.decoded()), prefixes.next()) {
                (Some(Ok(prefix)), None) => reaches(folder, &prefix),
                _ => true,
            }
        })
    }

    /// Refuses a system object. `None` stands for any key of the bucket.
    pub fn check(&self, bucket: &str, key: Option<&str>) -> Result<(), S3Error> {
        let is_reached = match key {
            Some(key) => self.contain(bucket, key),
            None => self.0.iter().any(|folder| folder.bucket == bucket),
        };
        if is_reached { Err(refusal(SYSTEM_OBJECT)) } else { Ok(()) }
    }

    /// Checks all that the head of a request names: its object, the folder that it lists, and the source of a copy.
    pub(super) fn check_request(
        &self,
        head: &RequestHead<'_>,
        target: &Target<'_>,
        classified: Classified,
    ) -> Result<(), S3Error> {
        let Some(bucket) = target.bucket else { return Ok(()) };
        if let Some(key) = target.key {
            self.check(bucket, Some(key))?;
            if classified.operation != Operation::HeadObject && self.is_bucket(bucket, key) {
                return Err(refusal(SYSTEM_OBJECT));
            }
        }
        if classified.kind != Kind::Relayed {
            return Ok(());
        }
        if may_list(head, classified.operation) {
            self.check(bucket, None)?;
        }
        for pair in query::pairs(head.query_raw()).filter(|pair| pair.is("prefix")) {
            if lists(classified.operation)
                && let Ok(prefix) = pair.decoded()
            {
                // The prefix `devices` also matches `devices-old/`, so only the response to it can be filtered.
                self.check(bucket, Some(&format!("{prefix}-")))?;
            }
        }
        indirect::check_sources(head, |source| self.check_source(source))
    }

    /// Whether some origin would take `key` for a bucket with system objects, and list it.
    fn is_bucket(&self, bucket: &str, key: &str) -> bool {
        (key.starts_with(['.', '/', '\\']) || climbs(key))
            && any_reading(&format!("{bucket}/{key}"), |path| {
                self.0.iter().any(|it| it.bucket == path)
            })
    }

    fn check_source(&self, source: &CopySource) -> Result<(), S3Error> {
        self.check(&source.bucket, Some(&source.key))?;
        // An origin may parse the value as a URL, or decode it twice.
        self.check(&source.bucket, source.key.split(['?', '#']).next())?;
        match query::decode(&source.key) {
            Ok(decoded) => self.check(&source.bucket, Some(&decoded)),
            Err(_) => Ok(()),
        }
    }
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}

/// Whether `test` holds for `path` as some origin reads it: literally, as a file's path, or with `+` for a space.
fn any_reading(path: &str, test: impl Fn(&str) -> bool) -> bool {
    // A key that climbs above all buckets can come down in any of them.
    let resolved = |path: &str| {
        test(path) || SEPARATORS.iter().any(|it| as_path(path, it).is_none_or(|it| test(&it)))
    };
    resolved(path) || path.contains('+') && resolved(&path.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use nilas_base::Glob;
    use nilas_origin::Signer;
    use proptest::prelude::*;

    use super::*;
    use crate::access::scoped::tests::admits;
    use crate::access::{Grant, Mode};

    fn folders() -> SystemFolders {
        let further = ["lake/devices/", "backups/my wal", "lake/team/_nilas/layout.json"];
        SystemFolders::new("s3://lake/team", further.map(str::to_owned).into())
    }

    #[test]
    fn every_spelling_of_a_system_object_is_recognised() {
        for (bucket, key, expected) in [
            ("lake", "team/_nilas/catalog.json", true),
            ("lake", "team/_nilas", true),
            ("lake", "/team//./_nilas/code/a.tar", true),
            ("lake", "team\\_nilas\\catalog.json", true),
            ("lake", "team/tables/shop/../nilas_sys/logs/", true),
            ("lake", "devices/disk/head", true),
            ("backups", "my+wal/1", true),
            ("sea", "../lake/team/_nilas/catalog.json", true),
            ("sea", "team/_nilas/catalog.json", false),
            ("lake", "team/tables/nilas_system/t", false),
            ("lake", "devices-old/a", false),
            ("lake", "team/", false),
        ] {
            assert_eq!(folders().contain(bucket, key), expected, "{bucket} {key}");
        }
        assert!(folders().check("lake", None).is_err() && folders().check("sea", None).is_ok());
        assert!(SystemFolders::new("s3://lake/", Vec::new()).contain("lake", "_nilas/a"));
    }

    #[test]
    fn no_request_names_a_system_object() {
        let grant =
            Grant { protected: folders(), ..Grant::left_to_origin(Signer::Node).as_ref().clone() };
        for (request, is_admitted) in [
            ("GET /lake/devices/a", false),
            ("HEAD /lake/%64evices/a", false),
            ("GET /lake/devices/a?attributes", false),
            ("POST /lake/devices/a?uploads", false),
            ("GET /lake?list-type=2&prefix=devices%2F", false),
            ("GET /lake?versions&prefix=a&prefix=devices/d", false),
            ("PUT /sea/a | x-amz-copy-source: lake/devices/a", false),
            ("PUT /sea/a | x-amz-copy-source: lake/%2564evices/a", false),
            ("PUT /sea/a | x-amz-copy-source: lake/devices?x", false),
            ("PUT /sea/a | x-amz-copy-source: //lake/devices/a", false),
            ("PUT /sea/a | x-goog-copy-source: lake/devices/a", false),
            ("PUT /sea/a?X-Amz-Copy-Source=lake/devices/a", false),
            ("PUT /sea/a | x-amz-copy-source: lake/reports/a", true),
            ("GET /lake?prefix=devices", true),
            ("GET /lake", true),
        ] {
            assert_eq!(admits(&grant, request), is_admitted, "{request}");
        }
    }

    #[test]
    fn scoped_credentials_reach_only_the_system_folders_that_they_name() {
        for (prefix, is_closed) in
            [("", true), ("team/", true), ("team/_nilas/", false), ("team/_nilas/code/", false)]
        {
            let closed = folders().below(&[PrefixGrant::new("lake", prefix, Mode::ReadOnly)]);
            assert_eq!(closed.contain("lake", "team/_nilas/code/a"), is_closed, "{prefix}");
        }
    }

    proptest! {
        #[test]
        fn a_scope_keeps_every_folder_that_it_could_reach(
            prefix in r"(/|\\|\.|\.\./|x/|dev|devices|devices/){0,3}",
            rest in r"(/|\\|\./|\.\./|x/|ices|devices){0,4}",
        ) {
            let key = format!("{prefix}{rest}");
            let scope = Scope { mode: Mode::Admin, buckets: vec![Glob::new("lake")], prefixes: vec![prefix], objects: Vec::new() };
            if scope.admits_key(&key).is_ok() && folders().contain("lake", &key) {
                prop_assert!(folders().within_reach_of(&scope).contain("lake", &key));
            }
        }
    }
}
