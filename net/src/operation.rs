//! Classifies a request: which S3 operation it is, and whether the cache may serve it. Only plain
//! reads of an object's current version are served. Anything unrecognised is relayed to the origin,
//! never rejected.

use crate::conditional::Conditions;
use crate::head::{BodyLength, Known, Method, RequestHead};
use crate::query::{self, Pair};
use crate::terms::{EXPECTED_BUCKET_OWNER, REQUEST_PAYER, Terms};

/// The classification of a request, used for metrics, access scopes and routing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Classified {
    pub operation: Operation,
    pub kind: Kind,
    /// Whether the client asked for checksums (`x-amz-checksum-mode: ENABLED`).
    pub checksum_mode: bool,
    /// The `partNumber` of a read from a multipart object.
    pub part: Option<u16>,
    /// Whether a served read has [`Terms`].
    pub has_terms: bool,
}

/// The options in the query or headers of a plain read.
#[derive(Clone, Copy, Default)]
struct ReadOptions {
    checksum_mode: bool,
    has_terms: bool,
}

/// Where the response comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// GetObject, served from the cache tiers.
    ServedGet,
    /// HeadObject, served from the cached mapping.
    ServedHead,
    /// Relayed to the origin.
    Relayed,
}

/// What an operation may change, and so what the cache must invalidate before it responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    Reads,
    /// The object that the path names.
    WritesObject,
    /// Objects that the body names.
    WritesListed,
    /// Read permissions: of the object, or of the whole bucket if there is no key.
    ChangesAccess,
    /// The bucket, and so any object in it.
    WritesBucket,
}

macro_rules! operations {
    ($($operation:ident $effect:ident;)*) => {
        /// An S3 operation. Bucket subresources are distinguished only by method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Operation { $($operation,)* }

        impl Operation {
            pub const ALL: &'static [Operation] = &[$(Operation::$operation,)*];

            /// The name used in metrics.
            pub fn name(self) -> &'static str {
                match self { $(Operation::$operation => stringify!($operation),)* }
            }

            pub fn effect(self) -> Effect {
                match self { $(Operation::$operation => Effect::$effect,)* }
            }
        }
    };
}

operations! {
    ListBuckets Reads;
    HeadBucket Reads;
    CreateBucket WritesBucket;
    DeleteBucket WritesBucket;
    ListObjects Reads;
    ListObjectsV2 Reads;
    ListObjectVersions Reads;
    ListMultipartUploads Reads;
    GetBucketSubresource Reads;
    PutBucketSubresource ChangesAccess;
    DeleteBucketSubresource ChangesAccess;
    DeleteObjects WritesListed;
    PostObject WritesBucket;
    GetObject Reads;
    HeadObject Reads;
    GetObjectAcl Reads;
    GetObjectAttributes Reads;
    GetObjectTagging Reads;
    GetObjectSubresource Reads;
    ListParts Reads;
    SelectObjectContent Reads;
    PutObject WritesObject;
    CopyObject WritesObject;
    DeleteObject WritesObject;
    PutObjectAcl ChangesAccess;
    PutObjectTagging WritesObject;
    DeleteObjectTagging WritesObject;
    PutObjectSubresource WritesObject;
    DeleteObjectSubresource WritesObject;
    RestoreObject WritesObject;
    CreateMultipartUpload Reads;
    UploadPart Reads;
    UploadPartCopy Reads;
    CompleteMultipartUpload WritesObject;
    AbortMultipartUpload Reads;
    Preflight Reads;
    Unknown WritesBucket;
}

impl Operation {
    /// Whether `x-amz-checksum-*` headers describe the request body. In CompleteMultipartUpload
    /// they describe the object.
    pub(crate) fn checksum_is_of_body(self) -> bool {
        self != Operation::CompleteMultipartUpload
    }
}

/// Response headers that a signed read may override, by query parameter.
const OVERRIDES: [(&str, &str); 6] = [
    ("response-cache-control", "Cache-Control"),
    ("response-content-disposition", "Content-Disposition"),
    ("response-content-encoding", "Content-Encoding"),
    ("response-content-language", "Content-Language"),
    ("response-content-type", "Content-Type"),
    ("response-expires", "Expires"),
];

/// The response headers that the query overrides: header name and raw value.
pub fn overrides(query_raw: &str) -> impl Iterator<Item = (&'static str, Pair<'_>)> {
    query::pairs(query_raw).filter_map(|pair| {
        OVERRIDES
            .iter()
            .find(|(parameter, _)| pair.is(parameter))
            .map(|(_, header)| (*header, pair))
    })
}

/// Classifies a request. `has_bucket` and `has_key` describe its target.
pub fn classify(head: &RequestHead<'_>, has_bucket: bool, has_key: bool) -> Classified {
    let query = head.query_raw();
    let operation = match (has_bucket, has_key) {
        (false, _) => of_service(head.method()),
        (true, false) => of_bucket(head.method(), query),
        (true, true) => of_object(head, query),
    };
    let relayed = Classified {
        operation,
        kind: Kind::Relayed,
        checksum_mode: false,
        part: None,
        has_terms: false,
    };
    let kind = match operation {
        Operation::GetObject => Kind::ServedGet,
        Operation::HeadObject => Kind::ServedHead,
        _ => return relayed,
    };
    if !matches!(head.body(), BodyLength::None | BodyLength::Bytes(0)) {
        return relayed;
    }
    let is_folder = names_a_folder(head.path_raw());
    let has_unsupported_override =
        overrides(query).any(|(_, pair)| is_folder || is_unsupported_override(pair));
    if has_unsupported_override || (is_folder && !Conditions::of(head).is_empty()) {
        return relayed;
    }
    let from_query = plain_read_query(query);
    let from_headers = plain_read_headers(head);
    match (from_query, from_headers) {
        (Some((in_query, part)), Some(in_headers)) => {
            let checksum_mode = in_query.checksum_mode || in_headers.checksum_mode;
            let has_terms = in_query.has_terms || in_headers.has_terms;
            if has_terms && Terms::of(head).is_none() {
                return relayed;
            }
            Classified { operation, kind, checksum_mode, part, has_terms }
        }
        _ => relayed,
    }
}

/// Whether origins differ in how they handle this override: its value is empty, wrongly escaped, or
/// not printable ASCII.
fn is_unsupported_override(pair: Pair<'_>) -> bool {
    let mut is_plain = pair.value.is_some_and(|value| !value.is_empty());
    let check = |piece: &[u8]| is_plain &= piece.iter().all(|byte| matches!(byte, b' '..=b'~'));
    pair.decode_pieces(check).is_err() || !is_plain
}

/// Whether the key ends with a slash or backslash. Some origins treat such a key as a directory,
/// and ignore overrides and conditions for it.
fn names_a_folder(path_raw: &str) -> bool {
    let last_three = path_raw.len().checked_sub(3).and_then(|start| path_raw.get(start..));
    let is_escaped_slash =
        |end: &str| ["%2F", "%5C"].iter().any(|slash| end.eq_ignore_ascii_case(slash));
    path_raw.ends_with(['/', '\\']) || last_three.is_some_and(is_escaped_slash)
}

/// S3's limit on the parts of an object.
const PART_NUMBER_MAX: u16 = 10_000;

/// Parses a part number in the form on which all origins agree: no sign and no leading zero.
fn part_number(pair: Pair<'_>) -> Option<u16> {
    let digits = pair.value.filter(|value| value.bytes().all(|byte| byte.is_ascii_digit()))?;
    let number = digits.parse().ok().filter(|_| !digits.starts_with('0'))?;
    (number <= PART_NUMBER_MAX).then_some(number)
}

/// Returns the options and part number of a plain read, or `None` if a parameter requests anything
/// else.
fn plain_read_query(query_raw: &str) -> Option<(ReadOptions, Option<u16>)> {
    let mut options = ReadOptions::default();
    let mut part = None;
    for pair in query::pairs(query_raw) {
        // A presigned URL carries headers as parameters.
        if pair.is("x-amz-checksum-mode") {
            options.checksum_mode = pair.value == Some("ENABLED");
            options.checksum_mode.then_some(())?;
        } else if pair.is("partNumber") {
            let is_first = part.replace(part_number(pair)?).is_none();
            is_first.then_some(())?;
        } else if !(pair.is("x-id")
            || pair.is_presign()
            || OVERRIDES.iter().any(|(parameter, _)| pair.is(parameter)))
        {
            options.has_terms = pair.is(REQUEST_PAYER) || pair.is(EXPECTED_BUCKET_OWNER);
            options.has_terms.then_some(())?;
        }
    }
    Some((options, part))
}

/// S3 headers that do not affect a read. The C++ SDK (used by PyArrow) sends the API version. The
/// Java SDK (used by Spark) sends `x-amz-te` to accept an MD5 after the body, but expects one only
/// if the response declares it.
const PLAIN_READ_HEADERS: [&str; 6] = [
    "x-amz-api-version",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-te",
    "x-amz-user-agent",
];

/// Returns the options of a plain read, or `None` if a header requests anything else.
fn plain_read_headers(head: &RequestHead<'_>) -> Option<ReadOptions> {
    let mut options = ReadOptions::default();
    if head.expects_otherwise() {
        return None;
    }
    // The response to a cross-origin request depends on CORS rules, which only the origin knows.
    if head.count(Known::Origin) > 0 {
        return None;
    }
    if head.count(Known::OtherAmz) == 0 {
        return Some(options);
    }
    for (name, value) in head.fields() {
        if !name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"x-amz-")) {
            continue;
        }
        if name.eq_ignore_ascii_case(b"x-amz-checksum-mode") {
            options.checksum_mode = value.eq_ignore_ascii_case(b"ENABLED");
            options.checksum_mode.then_some(())?;
        } else if name.eq_ignore_ascii_case(b"x-amz-checksum-crc32") {
            // The Java SDK sends the CRC-32 of the empty request body.
            (value == b"AAAAAA==").then_some(())?;
        } else if !PLAIN_READ_HEADERS
            .iter()
            .any(|plain| name.eq_ignore_ascii_case(plain.as_bytes()))
        {
            options.has_terms = [REQUEST_PAYER, EXPECTED_BUCKET_OWNER]
                .iter()
                .any(|term| name.eq_ignore_ascii_case(term.as_bytes()));
            options.has_terms.then_some(())?;
        }
    }
    Some(options)
}

fn of_service(method: Method<'_>) -> Operation {
    match method {
        Method::Get => Operation::ListBuckets,
        Method::Options => Operation::Preflight,
        _ => Operation::Unknown,
    }
}

fn has(query_raw: &str, name: &str) -> bool {
    query::find(query_raw, name).is_some()
}

/// Listing parameters, which are not subresources.
const LISTING: [&str; 11] = [
    "list-type",
    "prefix",
    "delimiter",
    "marker",
    "max-keys",
    "encoding-type",
    "start-after",
    "continuation-token",
    "fetch-owner",
    "x-id",
    "allow-unordered",
];

fn of_bucket(method: Method<'_>, query_raw: &str) -> Operation {
    let is_plain = query::pairs(query_raw)
        .all(|pair| pair.is_presign() || LISTING.iter().any(|parameter| pair.is(parameter)));
    match method {
        Method::Options => Operation::Preflight,
        Method::Get if has(query_raw, "versions") => Operation::ListObjectVersions,
        Method::Get if has(query_raw, "uploads") => Operation::ListMultipartUploads,
        Method::Get if has(query_raw, "list-type") => Operation::ListObjectsV2,
        Method::Get if is_plain => Operation::ListObjects,
        Method::Get => Operation::GetBucketSubresource,
        Method::Head => Operation::HeadBucket,
        Method::Put if is_plain => Operation::CreateBucket,
        Method::Put => Operation::PutBucketSubresource,
        Method::Delete if is_plain => Operation::DeleteBucket,
        Method::Delete => Operation::DeleteBucketSubresource,
        Method::Post if has(query_raw, "delete") => Operation::DeleteObjects,
        Method::Post if is_plain => Operation::PostObject,
        _ => Operation::Unknown,
    }
}

/// Object subresources that have no [`Operation`] of their own.
const OBJECT_SUBRESOURCES: [&str; 4] = ["legal-hold", "retention", "torrent", "encryption"];

fn of_object(head: &RequestHead<'_>, query_raw: &str) -> Operation {
    let method = head.method();
    match method {
        Method::Options => Operation::Preflight,
        Method::Head => Operation::HeadObject,
        Method::Get => get_object(query_raw),
        Method::Put => put_object(head, query_raw),
        Method::Delete if has(query_raw, "uploadId") => Operation::AbortMultipartUpload,
        Method::Delete if has(query_raw, "tagging") => Operation::DeleteObjectTagging,
        Method::Delete if has_subresource(query_raw) => Operation::DeleteObjectSubresource,
        Method::Delete => Operation::DeleteObject,
        Method::Post if has(query_raw, "uploads") => Operation::CreateMultipartUpload,
        Method::Post if has(query_raw, "uploadId") => Operation::CompleteMultipartUpload,
        Method::Post if has(query_raw, "select") => Operation::SelectObjectContent,
        Method::Post if has(query_raw, "restore") => Operation::RestoreObject,
        Method::Post | Method::Other(_) => Operation::Unknown,
    }
}

fn has_subresource(query_raw: &str) -> bool {
    query::pairs(query_raw).any(|pair| is_subresource(&pair))
}

fn is_subresource(pair: &Pair<'_>) -> bool {
    OBJECT_SUBRESOURCES.iter().any(|name| pair.is(name))
}

/// The first parameter that names a subresource decides. Most reads have none.
fn get_object(query_raw: &str) -> Operation {
    let named = query::pairs(query_raw).find_map(|pair| {
        let known = [
            ("acl", Operation::GetObjectAcl),
            ("attributes", Operation::GetObjectAttributes),
            ("tagging", Operation::GetObjectTagging),
            ("uploadId", Operation::ListParts),
        ];
        let operation = known.into_iter().find(|(name, _)| pair.is(name));
        match operation {
            Some((_, operation)) => Some(operation),
            None => is_subresource(&pair).then_some(Operation::GetObjectSubresource),
        }
    });
    named.unwrap_or(Operation::GetObject)
}

fn put_object(head: &RequestHead<'_>, query_raw: &str) -> Operation {
    let copies = head.header("x-amz-copy-source").is_some();
    if has(query_raw, "uploadId") {
        return if copies { Operation::UploadPartCopy } else { Operation::UploadPart };
    }
    if has(query_raw, "acl") {
        Operation::PutObjectAcl
    } else if has(query_raw, "tagging") {
        Operation::PutObjectTagging
    } else if has_subresource(query_raw) {
        Operation::PutObjectSubresource
    } else if copies {
        Operation::CopyObject
    } else {
        Operation::PutObject
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::{Parsed, parse_head};

    fn of(line: &str, headers: &str) -> Classified {
        let request = format!("{line} HTTP/1.1\r\nHost: h\r\n{headers}\r\n");
        let Parsed::Whole(head, _) = parse_head(request.as_bytes()).expect("well formed") else {
            panic!("the head is whole")
        };
        let path = head.path_raw();
        let has_bucket = path.len() > 1;
        let has_key = path[1..].split_once('/').is_some_and(|(_, key)| !key.is_empty());
        classify(&head, has_bucket, has_key)
    }

    fn check(line: &str, operation: Operation, kind: Kind) {
        let found = of(line, "");
        assert_eq!((found.operation, found.kind), (operation, kind), "{line}");
    }

    #[test]
    fn plain_reads_are_served() {
        use Operation::{GetObject, HeadObject};
        check("GET /b/k", GetObject, Kind::ServedGet);
        check("HEAD /b/k", HeadObject, Kind::ServedHead);
        check("GET /b/k?x-id=GetObject", GetObject, Kind::ServedGet);
        check("GET /b/k?response-content-type=a&response-expires=b", GetObject, Kind::ServedGet);
        check(
            "GET /b/k?X-Amz-Algorithm=a&X-Amz-Credential=c&X-Amz-Date=d&X-Amz-Expires=1&X-Amz-SignedHeaders=host&X-Amz-Signature=s&X-Amz-Security-Token=t",
            GetObject,
            Kind::ServedGet,
        );
    }

    #[test]
    fn a_part_is_named_by_its_number() {
        for (query, part) in [
            ("", None),
            ("partNumber=1", Some(1)),
            ("x-id=GetObject&partNumber=10000", Some(10_000)),
        ] {
            for method in ["GET", "HEAD"] {
                let found = of(&format!("{method} /b/k?{query}"), "");
                assert_eq!((found.kind == Kind::Relayed, found.part), (false, part), "{query}");
            }
        }
    }

    #[test]
    fn reads_of_anything_else_are_relayed() {
        for query in [
            "versionId=1",
            "versionId=null",
            "partNumber=0",
            "partNumber=01",
            "partNumber=10001",
            "partNumber=99999999999",
            "partNumber=%31",
            "partNumber=",
            "partNumber",
            "partNumber=1&partNumber=1",
            "partNumber=1&versionId=1",
            "partnumber=1",
            "acl",
            "tagging",
            "torrent",
            "attributes",
            "uploadId=1",
            "legal-hold",
            "retention",
            "unknown",
            "unknown=1",
            "version%49d=1",
            "x-amz-checksum-mode=odd",
            "x-amz-server-side-encryption-customer-algorithm=AES256",
            "AWSAccessKeyId=a&Signature=s&Expires=1",
            "Versionid=1",
            "x-amz-algorithm=a",
            "=",
        ] {
            assert_eq!(of(&format!("GET /b/k?{query}"), "").kind, Kind::Relayed, "{query}");
            assert_eq!(of(&format!("HEAD /b/k?{query}"), "").kind, Kind::Relayed, "{query}");
        }
    }

    #[test]
    fn empty_or_unprintable_overrides_are_relayed() {
        for value in ["", "a%0D%0Ab", "a%00b", "%09", "%C3%A9", "%zz"] {
            let line = format!("GET /b/k?response-expires=b&response-content-type={value}");
            assert_eq!(of(&line, "").kind, Kind::Relayed, "{value}");
        }
        assert_eq!(of("GET /b/k?response-content-type", "").kind, Kind::Relayed);
    }

    #[test]
    fn overrides_and_conditions_on_a_possible_directory_are_relayed() {
        for path in ["/b/k/", "/b/k%2F", "/b/k%2f", "/b//", "/b/k%5c"] {
            let line = format!("GET {path}?response-content-type=a");
            assert_eq!(of(&line, "").kind, Kind::Relayed, "{path}");
            let line = format!("GET {path}");
            assert_eq!(of(&line, "If-Match: a\r\n").kind, Kind::Relayed, "{path}");
            assert_eq!(of(&line, "").kind, Kind::ServedGet, "{path}");
        }
    }

    #[test]
    fn headers_that_ask_for_more_are_relayed() {
        for header in [
            "x-amz-server-side-encryption-customer-algorithm: AES256",
            "x-amz-server-side-encryption-customer-key: a",
            "X-Amz-Expected-Bucket-Owner: 1, 2",
            "x-amz-request-payer: somebody",
            "x-amz-object-attributes: ETag",
            "x-amz-checksum-mode: later",
            "x-amz-of-the-future: 1",
            "Origin: https://app.example",
            "Expect: 200",
            "Content-Length: 1",
            "Transfer-Encoding: chunked",
        ] {
            assert_eq!(of("GET /b/k", &format!("{header}\r\n")).kind, Kind::Relayed, "{header}");
        }
    }

    #[test]
    fn reads_with_a_payer_or_an_expected_owner_are_served() {
        for (query, headers) in [
            ("", "x-amz-request-payer: requester\r\n"),
            ("", "X-Amz-Expected-Bucket-Owner: 1\r\n"),
            ("x-amz-request-payer=requester", ""),
            ("x-amz-expected-bucket-owner=1", ""),
        ] {
            let found = of(&format!("GET /b/k?{query}"), headers);
            assert_eq!((found.kind, found.has_terms), (Kind::ServedGet, true), "{query}{headers}");
        }
        assert!(!of("GET /b/k", "").has_terms);
    }

    #[test]
    fn default_sdk_headers_do_not_cause_a_relay() {
        let pyarrow = "x-amz-api-version: 2006-03-01\r\namz-sdk-request: attempt=1\r\n\
                       content-type: application/xml\r\nx-amz-checksum-mode: enabled\r\n";
        let spark = "x-amz-te: append-md5\r\nx-amz-checksum-crc32: AAAAAA==\r\n";
        assert_eq!(of("GET /b/k", "x-amz-checksum-crc32: AAAAAQ==\r\n").kind, Kind::Relayed);
        assert_eq!(of("GET /b/k", spark).kind, Kind::ServedGet);
        assert_eq!(of("GET /b/k", pyarrow).kind, Kind::ServedGet);
        assert_eq!(of("HEAD /b/k", pyarrow).kind, Kind::ServedHead);
    }

    #[test]
    fn checksum_mode_is_served_by_header_and_by_query() {
        let header = of(
            "GET /b/k",
            "X-Amz-Checksum-Mode: ENABLED\r\nx-amz-date: d\r\nContent-Length: 0\r\n",
        );
        assert_eq!((header.kind, header.checksum_mode), (Kind::ServedGet, true));
        let query = of("HEAD /b/k?x-amz-checksum-mode=ENABLED", "");
        assert_eq!((query.kind, query.checksum_mode), (Kind::ServedHead, true));
        assert!(!of("GET /b/k", "").checksum_mode);
    }

    #[test]
    fn every_other_operation_is_named_and_relayed() {
        use Operation as O;
        for (line, operation) in [
            ("GET /", O::ListBuckets),
            ("PATCH /", O::Unknown),
            ("OPTIONS /b/k", O::Preflight),
            ("GET /b", O::ListObjects),
            ("GET /b?prefix=a&delimiter=/", O::ListObjects),
            ("GET /b/?list-type=2&prefix=a", O::ListObjectsV2),
            ("GET /b?versions", O::ListObjectVersions),
            ("GET /b?uploads", O::ListMultipartUploads),
            ("GET /b?location", O::GetBucketSubresource),
            ("GET /b?future", O::GetBucketSubresource),
            ("HEAD /b", O::HeadBucket),
            ("PUT /b", O::CreateBucket),
            ("PUT /b?policy", O::PutBucketSubresource),
            ("DELETE /b", O::DeleteBucket),
            ("DELETE /b?cors", O::DeleteBucketSubresource),
            ("POST /b?delete", O::DeleteObjects),
            ("POST /b", O::PostObject),
            ("POST /b?future", O::Unknown),
            ("PUT /b/k", O::PutObject),
            ("PUT /b/k?x-id=PutObject", O::PutObject),
            ("PUT /b/k?partNumber=1&uploadId=2", O::UploadPart),
            ("PUT /b/k?acl", O::PutObjectAcl),
            ("PUT /b/k?tagging", O::PutObjectTagging),
            ("PUT /b/k?retention", O::PutObjectSubresource),
            ("DELETE /b/k", O::DeleteObject),
            ("DELETE /b/k?versionId=1", O::DeleteObject),
            ("DELETE /b/k?uploadId=1", O::AbortMultipartUpload),
            ("DELETE /b/k?tagging", O::DeleteObjectTagging),
            ("POST /b/k?uploads", O::CreateMultipartUpload),
            ("POST /b/k?uploadId=1", O::CompleteMultipartUpload),
            ("POST /b/k?select&select-type=2", O::SelectObjectContent),
            ("POST /b/k?restore", O::RestoreObject),
            ("POST /b/k", O::Unknown),
            ("GET /b/k?acl", O::GetObjectAcl),
            ("GET /b/k?attributes", O::GetObjectAttributes),
            ("GET /b/k?uploadId=1", O::ListParts),
            ("get /b/k", O::Unknown),
        ] {
            check(line, operation, Kind::Relayed);
        }
        let copy = "x-amz-copy-source: /b/a\r\n";
        assert_eq!(of("PUT /b/k", copy).operation, O::CopyObject);
        assert_eq!(of("PUT /b/k?partNumber=1&uploadId=2", copy).operation, O::UploadPartCopy);
    }

    #[test]
    fn overrides_are_found_by_their_parameters() {
        let found: Vec<_> =
            overrides("a=b&response-content-type=text%2Fcsv&response-expires=x").collect();
        assert_eq!(found.len(), 2);
        assert_eq!(found[0].0, "Content-Type");
        assert_eq!(found[0].1.decoded().expect("well formed"), "text/csv");
    }
}
