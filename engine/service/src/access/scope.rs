//! What a credential may do: in which buckets, under which prefixes, how much of it. All but the
//! keys that a body lists is decided on the head. What is not known here needs the widest mode.

use nilas_base::Glob;
use nilas_net::head::{Method, RequestHead};
use nilas_net::operation::{Effect, Operation};
use nilas_net::target::Target;
use nilas_net::{Code, S3Error, query};

use super::indirect;

/// A request whose body may name keys, such as a list of deletes.
pub trait KeysInBody {
    /// Those keys, or `None` if the body cannot be parsed and may name any key.
    fn keys_in_body(&self) -> Option<&[String]>;
}

/// How much a credential may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Read objects and list them.
    ReadOnly,
    /// Write and delete them, too.
    ReadWrite,
    /// Everything: buckets and their settings, too.
    #[default]
    Admin,
}

/// What a credential may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// How much.
    pub mode: Mode,
    /// In which buckets; in every one where there is none.
    pub buckets: Vec<Glob>,
    /// Under which beginnings of keys; everywhere where there is none.
    pub prefixes: Vec<String>,
    /// Whole keys that it covers beside `prefixes`.
    pub objects: Vec<String>,
}

impl Scope {
    /// Whether a request is within it, as far as its head tells.
    pub fn admits(
        &self,
        head: &RequestHead<'_>,
        target: &Target<'_>,
        operation: Operation,
    ) -> Result<(), S3Error> {
        let needed = mode_for(head, operation);
        if needed > self.mode {
            return Err(refusal(mode_sentence(needed)));
        }
        let Some(bucket) = target.bucket else { return Ok(()) };
        self.admits_bucket(bucket)?;
        match target.key {
            Some(key) => self.admits_object(key)?,
            None => self.admits_on_bucket(head, operation)?,
        }
        let is_read = matches!(head.method(), Method::Get | Method::Head);
        if is_read { Ok(()) } else { self.admits_sources(head) }
    }

    /// Whether a form may write a key of a bucket.
    pub fn admits_form(&self, bucket: &str, key: Option<&str>) -> Result<(), S3Error> {
        if self.mode < Mode::ReadWrite {
            return Err(refusal(mode_sentence(Mode::ReadWrite)));
        }
        self.admits_bucket(bucket)?;
        self.admits_object(key.unwrap_or_default())
    }

    /// Whether it covers every key of every bucket.
    pub fn is_unrestricted(&self) -> bool {
        self.covers_every_bucket() && self.covers_every_key()
    }

    /// Whether it covers every key of the buckets that it covers.
    pub fn covers_every_key(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Whether it covers a bucket.
    pub fn covers_bucket(&self, bucket: &str) -> bool {
        self.buckets.is_empty() || self.buckets.iter().any(|glob| glob.matches(bucket))
    }

    /// Whether it covers every bucket.
    pub fn covers_every_bucket(&self) -> bool {
        self.buckets.is_empty()
    }

    /// Whether it covers what a request's body names.
    pub fn admits_touched(&self, touched: &dyn KeysInBody) -> Result<(), S3Error> {
        match touched.keys_in_body() {
            Some(keys) => keys.iter().try_for_each(|key| self.admits_object(key)),
            None if self.prefixes.is_empty() => Ok(()),
            None => Err(refusal(UNREADABLE_LIST)),
        }
    }

    /// The objects that a write reads.
    fn admits_sources(&self, head: &RequestHead<'_>) -> Result<(), S3Error> {
        if self.is_unrestricted() {
            return Ok(());
        }
        indirect::check_sources(head, |source| {
            self.admits_bucket(&source.bucket)?;
            self.admits_object(&source.key)
        })?;
        // What a rename names depends on the origin.
        match head.header("x-amz-rename-source") {
            Some(_) => Err(refusal(BAD_SOURCE)),
            None => Ok(()),
        }
    }

    fn admits_bucket(&self, bucket: &str) -> Result<(), S3Error> {
        self.covers_bucket(bucket)
            .then_some(())
            .ok_or_else(|| refusal("The scope of this access key does not cover this bucket."))
    }

    fn admits_object(&self, key: &str) -> Result<(), S3Error> {
        let is_named = self.objects.iter().any(|object| object == key) && !climbs(key);
        if is_named { Ok(()) } else { self.admits_key(key) }
    }

    /// Whether it covers all keys that start with `key`.
    pub(super) fn admits_key(&self, key: &str) -> Result<(), S3Error> {
        if self.is_unrestricted() {
            return Ok(());
        }
        let covers = |key: &str| {
            self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
        };
        let covers_as_path =
            |separators: &[char]| as_path(key, separators).is_some_and(|it| covers(&it));
        (covers(key) && (!climbs(key) || covers_as_path(&['/']) && covers_as_path(&['/', '\\'])))
            .then_some(())
            .ok_or_else(|| refusal(KEY_NOT_COVERED))
    }

    /// A listing must ask for no more than one of the prefixes; the body of a list of deletes is
    /// looked at later.
    fn admits_on_bucket(
        &self,
        head: &RequestHead<'_>,
        operation: Operation,
    ) -> Result<(), S3Error> {
        let is_held_elsewhere = matches!(
            operation,
            Operation::HeadBucket | Operation::DeleteObjects | Operation::GetBucketSubresource
        );
        if self.prefixes.is_empty() || (is_held_elsewhere && !may_list(head, operation)) {
            return Ok(());
        }
        if !lists(operation) {
            return Err(refusal(
                "The scope of this access key covers prefixes, not a whole bucket.",
            ));
        }
        // Origins differ in which of several prefixes they use.
        let is_covered = query::find(head.query_raw(), "prefix").is_some()
            && query::pairs(head.query_raw())
                .filter(|pair| pair.is("prefix"))
                .all(|pair| pair.decoded().is_ok_and(|prefix| self.admits_key(&prefix).is_ok()));
        if is_covered { Ok(()) } else { Err(refusal(WIDE_LISTING)) }
    }
}

/// The parameters that ask for a setting of a bucket, apart from its location.
const SETTINGS: [&str; 21] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "encryption",
    "intelligent-tiering",
    "inventory",
    "lifecycle",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "replication",
    "requestPayment",
    "tagging",
    "versioning",
    "website",
];

const KEY_NOT_COVERED: &str = "The scope of this access key does not cover this key. Add its folder \
    to the access key's prefixes; a prefix ends at a slash unless it ends with *.";
const BAD_SOURCE: &str =
    "The source of the rename cannot be checked against the scope of this access key.";
pub(super) const UNREADABLE_LIST: &str = "The keys in this request cannot be parsed, so they cannot be \
    checked against the scope of this access key.";
const WIDE_LISTING: &str = "The scope of this access key covers prefixes: a listing must set its \
    prefix to one of them, with a final slash unless that one ends with *.";

/// Whether a key has a `..` segment, by which it leaves its folder at an origin that treats keys as paths.
pub(super) fn climbs(key: &str) -> bool {
    key.contains("..") && key.split(['/', '\\']).any(|segment| segment == "..")
}

/// The key that such an origin would use, or `None` if that is outside the bucket.
pub(super) fn as_path(key: &str, separators: &[char]) -> Option<String> {
    let mut segments = Vec::new();
    for segment in key.split(separators).filter(|segment| !matches!(*segment, "" | ".")) {
        if segment == ".." {
            segments.pop()?;
        } else {
            segments.push(segment);
        }
    }
    Some(segments.join("/"))
}

pub(super) fn refusal(because: &'static str) -> S3Error {
    S3Error::because(Code::AccessDenied, because)
}

fn mode_sentence(needed: Mode) -> &'static str {
    match needed {
        Mode::ReadOnly | Mode::ReadWrite => "This access key may only read.",
        Mode::Admin => {
            "This access key may not view or change buckets and their settings. Use one with the \
             mode admin."
        }
    }
}

/// Whether an operation lists objects, versions or uploads.
pub fn lists(operation: Operation) -> bool {
    use Operation as S3;
    matches!(
        operation,
        S3::ListObjects | S3::ListObjectsV2 | S3::ListObjectVersions | S3::ListMultipartUploads
    )
}

/// Whether an operation looks at or changes what is not an object: buckets, their settings, rights.
pub fn is_administrative(head: &RequestHead<'_>, operation: Operation) -> bool {
    mode_for(head, operation) == Mode::Admin || operation.effect() == Effect::ChangesAccess
}

/// The least mode in which an operation is allowed.
fn mode_for(head: &RequestHead<'_>, operation: Operation) -> Mode {
    use Operation as S3;
    match operation {
        S3::Unknown | S3::CreateBucket | S3::DeleteBucket => Mode::Admin,
        S3::PutBucketSubresource | S3::DeleteBucketSubresource => Mode::Admin,
        // Of two requests in one query, an origin may serve either.
        _ if (lists(operation) || operation == S3::GetBucketSubresource)
            && asks_for_setting(head) =>
        {
            Mode::Admin
        }
        // Clients ask for a bucket's region before they read.
        S3::GetBucketSubresource if asks_for_location(head) => Mode::ReadOnly,
        S3::GetBucketSubresource => Mode::Admin,
        S3::PostObject | S3::CreateMultipartUpload | S3::UploadPart => Mode::ReadWrite,
        S3::UploadPartCopy | S3::AbortMultipartUpload => Mode::ReadWrite,
        _ if operation.effect() == Effect::Reads => Mode::ReadOnly,
        _ => Mode::ReadWrite,
    }
}

/// Whether a request reads an unknown part of a bucket. An origin that ignores its parameters lists the objects.
pub(super) fn may_list(head: &RequestHead<'_>, operation: Operation) -> bool {
    operation == Operation::GetBucketSubresource
        && !asks_for_location(head)
        && !asks_for_setting(head)
}

fn asks_for_setting(head: &RequestHead<'_>) -> bool {
    query::pairs(head.query_raw()).any(|pair| SETTINGS.iter().any(|name| pair.is(name)))
}

fn asks_for_location(head: &RequestHead<'_>) -> bool {
    head.method() == Method::Get && query::find(head.query_raw(), "location").is_some()
}

#[cfg(test)]
mod tests {
    use nilas_net::head::{Parsed, parse_head};
    use nilas_net::operation::classify;
    use nilas_net::target::Addressing;

    use super::*;

    fn scope(mode: Mode, buckets: &[&str], prefixes: &[&str]) -> Scope {
        Scope {
            mode,
            buckets: buckets.iter().map(|text| Glob::new(text)).collect(),
            prefixes: prefixes.iter().map(|&text| text.to_owned()).collect(),
            objects: Vec::new(),
        }
    }

    fn admits(scope: &Scope, line: &str, header: &str) -> bool {
        let text = format!("{line} HTTP/1.1\r\nHost: h\r\n{header}\r\n");
        let Ok(Parsed::Whole(head, _)) = parse_head(text.as_bytes()) else { panic!("{line}") };
        let mut decoded = Vec::new();
        let target = Addressing::default()
            .resolve(head.host(), head.path_raw(), &mut decoded)
            .expect("a target");
        let operation = classify(&head, target.bucket.is_some(), target.key.is_some()).operation;
        scope.admits(&head, &target, operation).is_ok()
    }

    #[test]
    fn each_mode_admits_what_it_says_and_no_more() {
        let lines = [
            (Mode::ReadOnly, "GET /lake/k"),
            (Mode::ReadOnly, "HEAD /lake/k"),
            (Mode::ReadOnly, "GET /lake?list-type=2"),
            (Mode::ReadOnly, "GET /lake?location"),
            (Mode::ReadOnly, "HEAD /lake"),
            (Mode::ReadOnly, "GET /"),
            (Mode::ReadOnly, "GET /lake/k?tagging"),
            (Mode::ReadWrite, "PUT /lake/k"),
            (Mode::ReadWrite, "DELETE /lake/k"),
            (Mode::ReadWrite, "POST /lake?delete"),
            (Mode::ReadWrite, "POST /lake/k?uploads"),
            (Mode::ReadWrite, "PUT /lake/k?partNumber=1&uploadId=u"),
            (Mode::ReadWrite, "DELETE /lake/k?uploadId=u"),
            (Mode::ReadWrite, "POST /lake/k?uploadId=u"),
            (Mode::ReadWrite, "PUT /lake/k?acl"),
            (Mode::ReadWrite, "POST /lake"),
            (Mode::Admin, "PUT /lake"),
            (Mode::Admin, "DELETE /lake"),
            (Mode::Admin, "GET /lake?policy"),
            (Mode::Admin, "GET /lake?location&policy"),
            (Mode::Admin, "GET /lake?list-type=2&acl"),
            (Mode::Admin, "PUT /lake?policy"),
            (Mode::Admin, "POST /lake/k?of-the-future"),
        ];
        for mode in [Mode::ReadOnly, Mode::ReadWrite, Mode::Admin] {
            for (needed, line) in lines {
                let scope = scope(mode, &[], &[]);
                assert_eq!(admits(&scope, line, ""), mode >= needed, "{mode:?} {line}");
            }
        }
    }

    #[test]
    fn prefixes_cover_keys_listings_and_sources_of_copies() {
        let scope = scope(Mode::Admin, &["lake*"], &["a/", "b"]);
        for (line, header, is_admitted) in [
            ("GET /lake/a/k", "", true),
            ("GET /lake-2/b-k", "", true),
            ("GET /sea/a/k", "", false),
            ("GET /lake/c", "", false),
            ("GET /lake/a", "", false),
            ("GET /lake/a/../c", "", false),
            ("GET /lake/a/x/../c", "", true),
            ("GET /lake/a//../c", "", false),
            ("GET /lake/a/x%5Cy/../../c", "", false),
            ("GET /lake/a/../../a/c", "", false),
            ("GET /lake/a/..c", "", true),
            ("GET /lake?prefix=a/", "", true),
            ("GET /lake?prefix=a%2Fdeep&list-type=2", "", true),
            ("GET /lake?prefix=", "", false),
            ("GET /lake", "", false),
            ("GET /lake?versions", "", false),
            ("GET /lake?uploads&prefix=b", "", true),
            ("HEAD /lake", "", true),
            ("GET /lake?location", "", true),
            ("POST /lake?delete", "", true),
            ("PUT /lake", "", false),
            ("POST /lake", "", false),
            ("PUT /lake/a/k", "x-amz-copy-source: /lake/a/other\r\n", true),
            ("PUT /lake/a/k", "x-amz-copy-source: lake-2/b%20c?versionId=1\r\n", true),
            ("PUT /lake/a/k", "x-amz-copy-source: /lake/c\r\n", false),
            ("PUT /lake/a/k", "x-amz-copy-source: /sea/a/k\r\n", false),
            ("PUT /lake/a/k", "x-amz-copy-source: odd\r\n", false),
        ] {
            assert_eq!(admits(&scope, line, header), is_admitted, "{line} {header}");
        }
    }
}
