//! Parses the locations in table metadata. Nothing is decoded, encoded, normalised or copied,
//! because engines use locations verbatim and the cache must do the same.

use crate::fault::Fault;

/// The kind of store that a location refers to. Several schemes may map to one configured bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheme {
    /// `s3`, Hadoop's `s3a` and `s3n`, and `oss` and `r2`, which engines read through the S3 API.
    S3,
    /// `gs` and `gcs`.
    Gs,
    /// `abfs`, `abfss`, `wasb` and `wasbs`: `container@account`.
    Azure,
    /// `file`, or a bare path.
    File,
}

/// The schemes that are known, in lower case.
const SCHEMES: &[(&str, Scheme)] = &[
    ("s3", Scheme::S3),
    ("s3a", Scheme::S3),
    ("s3n", Scheme::S3),
    ("oss", Scheme::S3),
    ("r2", Scheme::S3),
    ("gs", Scheme::Gs),
    ("gcs", Scheme::Gs),
    ("abfs", Scheme::Azure),
    ("abfss", Scheme::Azure),
    ("wasb", Scheme::Azure),
    ("wasbs", Scheme::Azure),
    ("file", Scheme::File),
];

/// The parts of a location, borrowed from its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Location<'a> {
    pub scheme: Scheme,
    /// Bucket or container; empty for a file.
    pub bucket: &'a str,
    /// Azure's account and domain: the text after the `@`.
    pub account: Option<&'a str>,
    /// The text after the bucket and one `/`, verbatim. A file's path keeps its leading `/`.
    pub key: &'a str,
}

impl<'a> Location<'a> {
    /// Reads `scheme://bucket/key`, `file:/path` or a bare path.
    pub fn parse(text: &'a str) -> Result<Location<'a>, Fault> {
        if text.is_empty() {
            return Err(Fault::damaged(text, "an empty location"));
        }
        match scheme_of(text) {
            None => Ok(Location::file(text)),
            Some((name, rest)) => match known(name) {
                None => Err(Fault::unsupported(text, format!("the scheme `{name}`"))),
                Some(Scheme::File) => Ok(Location::file(file_path(rest))),
                Some(scheme) => Location::of_store(text, scheme, rest),
            },
        }
    }

    fn file(path: &'a str) -> Location<'a> {
        Location { scheme: Scheme::File, bucket: "", account: None, key: path }
    }

    fn of_store(text: &'a str, scheme: Scheme, rest: &'a str) -> Result<Location<'a>, Fault> {
        let Some(rest) = rest.strip_prefix("//") else {
            return Err(Fault::damaged(text, "a location without `//` after its scheme"));
        };
        let (authority, key) = rest.split_once('/').unwrap_or((rest, ""));
        let (bucket, account) = match (scheme, authority.split_once('@')) {
            (Scheme::Azure, Some((container, account))) => (container, Some(account)),
            _ => (authority, None),
        };
        if bucket.is_empty() {
            return Err(Fault::damaged(text, "a location without a bucket"));
        }
        Ok(Location { scheme, bucket, account, key })
    }
}

/// The scheme and what follows its `:`. A bare path may contain `:`, so a scheme counts only where
/// `//` follows, or where it is `file`.
fn scheme_of(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_once(':')?;
    let spelt = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let meant = rest.starts_with("//")
        || known(name) == Some(Scheme::File)
        || known(name).is_some() && rest.starts_with('/');
    (spelt && meant).then_some((name, rest))
}

fn known(name: &str) -> Option<Scheme> {
    let mut schemes = SCHEMES.iter();
    schemes.find(|(spelt, _)| spelt.eq_ignore_ascii_case(name)).map(|(_, scheme)| *scheme)
}

/// Extracts the path from `///path`, `/path` or `//host/path`. The host is assumed to be local.
fn file_path(rest: &str) -> &str {
    match rest.strip_prefix("//") {
        Some(after) => after.find('/').map_or("", |slash| &after[slash..]),
        None => rest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, scheme: Scheme, bucket: &str, key: &str) {
        let location = Location::parse(text).expect(text);
        assert_eq!(
            (location.scheme, location.bucket, location.key),
            (scheme, bucket, key),
            "{text}"
        );
    }

    #[test]
    fn every_scheme_gives_bucket_and_key() {
        for scheme in ["s3", "s3a", "s3n", "oss", "r2", "S3"] {
            check(&format!("{scheme}://b/k/x.parquet"), Scheme::S3, "b", "k/x.parquet");
        }
        check("gs://b/k", Scheme::Gs, "b", "k");
        check("gcs://b/k", Scheme::Gs, "b", "k");
        for scheme in ["abfs", "abfss", "wasb", "wasbs"] {
            let text = format!("{scheme}://c@a.dfs.core.windows.net/k/x");
            check(&text, Scheme::Azure, "c", "k/x");
            let account = Location::parse(&text).expect("it was read above").account;
            assert_eq!(account, Some("a.dfs.core.windows.net"));
        }
    }

    #[test]
    fn files_keep_their_whole_path() {
        check("file:///a/b", Scheme::File, "", "/a/b");
        check("file:/a/b", Scheme::File, "", "/a/b");
        check("file://localhost/a/b", Scheme::File, "", "/a/b");
        check("/a/b", Scheme::File, "", "/a/b");
        check("/a/t=12:30:00/b", Scheme::File, "", "/a/t=12:30:00/b");
        check("a/t=s3://b", Scheme::File, "", "a/t=s3://b");
    }

    #[test]
    fn nothing_in_a_key_is_decoded_or_cut() {
        for key in
            ["a#b", "a%2Fb", "a?b=c", "a b", "tag=é/日本", "/a//b/", "a@b", "..", "a%", "a\\b"]
        {
            check(&format!("s3://b/{key}"), Scheme::S3, "b", key);
        }
        check("s3://b", Scheme::S3, "b", "");
        check("s3://b@c/k", Scheme::S3, "b@c", "k");
    }

    #[test]
    fn a_location_without_a_bucket_is_a_fault() {
        for text in ["", "s3:///k", "s3:/b/k", "abfs://@a/k", "hdfs://n/k", "ftp://b/k"] {
            let fault = Location::parse(text).expect_err(text);
            assert_eq!(fault.path(), text);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bucket_and_key_come_back_verbatim(bucket in "[a-z0-9.-]{1,20}", key in "\\PC*") {
            let text = format!("s3a://{bucket}/{key}");
            let location = Location::parse(&text).expect("a bucket is named");
            proptest::prop_assert_eq!((location.bucket, location.key), (&*bucket, &*key));
        }

        #[test]
        fn no_text_panics(text in "\\PC*") {
            let _ = Location::parse(&text);
        }
    }
}
