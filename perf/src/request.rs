//! Prebuilt requests: one an object, made before a burst and sent as they are, so that signing
//! costs the load nothing. A signature is valid for fifteen minutes, far longer than a burst.

mod signed_range;

use std::net::SocketAddr;

use bytes::Bytes;
use nilas_base::{ByteRange, UnixMillis};
use nilas_net::sigv4::{PayloadHash, Signed, SigningIdentity, ToSign, presign, sign};

use crate::error::{Error, Result};
use crate::object::Object;

/// The region that signatures name; the node takes any.
pub(crate) const REGION: &str = "us-east-1";
/// As long as a signature in headers is valid.
const PRESIGNED_SECONDS: u64 = 900;

/// How a server is asked.
#[derive(Clone, Debug)]
pub enum Access {
    /// Without a signature.
    Open,
    /// Signed, Signature Version 4 in headers, as SDKs sign a GET.
    Signed(Credential),
    /// Signed in the query, as in a presigned URL.
    Presigned(Credential),
}

/// A key pair that a server was told to accept.
#[derive(Clone)]
pub struct Credential {
    /// Its public half.
    pub access_key: String,
    /// Its secret half.
    pub secret_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
    /// The region that signatures name.
    pub region: String,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Credential({}, secrets hidden)", self.access_key)
    }
}

impl Credential {
    fn identity(&self) -> SigningIdentity<'_> {
        SigningIdentity {
            access_key: &self.access_key,
            secret: &self.secret_key,
            session_token: self.session_token.as_deref(),
            region: &self.region,
        }
    }

    /// The pair of every run: it guards nothing but a run's own objects, on loopback.
    pub(crate) fn for_measurement() -> Credential {
        Credential {
            access_key: "nilas-perf".to_owned(),
            secret_key: "guards-only-the-objects-of-a-measurement".to_owned(),
            session_token: None,
            region: REGION.to_owned(),
        }
    }
}

/// One request, and what must come back.
#[derive(Clone, Debug)]
pub struct Target {
    /// The path, for messages.
    pub path: String,
    /// The request's head.
    pub request: Bytes,
    /// The request's body.
    pub upload: Bytes,
    /// The status that must come.
    pub status: u16,
    /// The body that must come.
    pub expected: Expected,
}

/// What a response must carry.
#[derive(Clone, Debug)]
pub enum Expected {
    /// These bytes.
    Body(Bytes),
    /// This `content-length` and no body: the response to a HEAD.
    Length(u64),
    /// Any body.
    Any,
}

impl Target {
    /// An unsigned GET of a page on loopback, whatever it holds.
    pub(crate) fn page(path: &str) -> Target {
        let request = format!("GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n");
        Target::new(path, request.into_bytes(), Expected::Any)
    }

    /// The same request with further header lines.
    pub(crate) fn with_headers(self, lines: &str) -> Target {
        let head = &self.request[..self.request.len() - 2];
        Target { request: [head, lines.as_bytes(), b"\r\n"].concat().into(), ..self }
    }

    /// The same GET of a whole object, for one range. No signature covers the `range` header.
    pub(crate) fn with_range(&self, ByteRange { start, end }: ByteRange) -> Target {
        let Expected::Body(bytes) = &self.expected else { unreachable!("only a GET has a range") };
        let header = format!("range: bytes={start}-{}\r\n\r\n", end - 1);
        let request = [&self.request[..self.request.len() - 2], header.as_bytes()].concat();
        let expected = Expected::Body(bytes.slice(start as usize..end as usize));
        Target { status: 206, ..Target::new(&self.path, request, expected) }
    }

    fn new(path: &str, request: Vec<u8>, expected: Expected) -> Target {
        let (path, request) = (path.to_owned(), request.into());
        Target { path, request, upload: Bytes::new(), status: 200, expected }
    }
}

/// Builds the requests to one server.
#[derive(Clone, Debug)]
pub struct Requester {
    /// The `host` header.
    pub host: String,
    /// How requests are signed.
    pub access: Access,
}

impl Requester {
    /// For a server that is named by its address.
    pub fn new(access: &Access, address: SocketAddr) -> Requester {
        Requester { host: address.to_string(), access: access.clone() }
    }

    /// The same with presigned URLs, if it signs at all.
    pub(crate) fn presigning(mut self) -> Requester {
        if let Access::Signed(credential) = self.access {
            self.access = Access::Presigned(credential);
        }
        self
    }

    /// A GET of an object that holds `bytes`.
    pub fn get(
        &self,
        path: &str,
        bytes: Bytes,
        range: Option<ByteRange>,
        wall: UnixMillis,
    ) -> Result<Target> {
        let request = self.request("GET", (path, ""), "", wall)?;
        let whole = Target::new(path, request, Expected::Body(bytes));
        Ok(range.map(|range| whole.with_range(range)).unwrap_or(whole))
    }

    /// A HEAD of an object of `length` bytes.
    pub(crate) fn head(&self, path: &str, length: u64, wall: UnixMillis) -> Result<Target> {
        Ok(Target::new(path, self.request("HEAD", (path, ""), "", wall)?, Expected::Length(length)))
    }

    /// A PUT or POST with an unsigned payload.
    pub fn write(
        &self,
        method: &str,
        (path, query): (&str, &str),
        upload: Bytes,
        wall: UnixMillis,
    ) -> Result<Target> {
        let header = format!("content-length: {}\r\n", upload.len());
        let request = self.request(method, (path, query), &header, wall)?;
        Ok(Target { upload, ..Target::new(path, request, Expected::Any) })
    }

    /// `unsigned` holds whole header lines.
    fn request(
        &self,
        method: &str,
        (path_raw, query_raw): (&str, &str),
        unsigned: &str,
        wall: UnixMillis,
    ) -> Result<Vec<u8>> {
        let (host, is_read) = (&self.host, matches!(method, "GET" | "HEAD"));
        let payload = if is_read { PayloadHash::empty() } else { PayloadHash::Unsigned };
        let to_sign = ToSign { method, host, path_raw, query_raw, headers: &[], payload };
        let query = match &self.access {
            Access::Presigned(credential) => {
                presign(&credential.identity(), &to_sign, PRESIGNED_SECONDS, wall)
                    .map_err(|error| not_signed(path_raw, error))?
            }
            Access::Open | Access::Signed(_) => query_raw.to_owned(),
        };
        let mark = if query.is_empty() { "" } else { "?" };
        let mut request =
            format!("{method} {path_raw}{mark}{query} HTTP/1.1\r\nhost: {host}\r\n{unsigned}");
        if let Access::Signed(credential) = &self.access {
            for (name, value) in sign_as(credential, &to_sign, wall)?.headers {
                request.extend([name, ": ", &value, "\r\n"]);
            }
        }
        request.push_str("\r\n");
        Ok(request.into_bytes())
    }
}

/// Builds the request of each of `objects` to the server at `address`.
pub(crate) fn make_targets(
    access: &Access,
    address: SocketAddr,
    objects: &[Object],
    wall: UnixMillis,
) -> Result<Vec<Target>> {
    let requester = Requester::new(access, address);
    let get = |object: &Object| {
        requester.get(&object.path(), Bytes::from_owner(object.bytes.clone()), None, wall)
    };
    objects.iter().map(get).collect()
}

/// A GET of `path` at `address`, of the `range` that its header names where there is one.
pub(crate) fn range_request(
    access: &Access,
    (address, path): (SocketAddr, &str),
    range: Option<&str>,
    wall: UnixMillis,
) -> Result<Vec<u8>> {
    let header = range.map(|range| format!("range: {range}\r\n")).unwrap_or_default();
    Requester::new(access, address).request("GET", (path, ""), &header, wall)
}

/// The proof of `request`.
pub(crate) fn sign_as(
    credential: &Credential,
    request: &ToSign<'_>,
    wall: UnixMillis,
) -> Result<Signed> {
    sign(&credential.identity(), request, wall).map_err(|error| not_signed(request.path_raw, error))
}

fn not_signed(path: &str, error: impl std::fmt::Display) -> Error {
    Error::Failed(format!("{path} cannot be signed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::make_objects;
    use nilas_base::HashMap;

    fn request_of(access: &Access) -> String {
        let address = "127.0.0.1:9000".parse().expect("an address");
        let wall = UnixMillis(1_700_000_000_000);
        let targets =
            make_targets(access, address, &make_objects(7, 1), wall).expect("can be made");
        String::from_utf8(targets[0].request.to_vec()).expect("ASCII")
    }

    #[test]
    fn an_open_request_is_bare() {
        let request = request_of(&Access::Open);
        assert_eq!(request, "GET /perf/7-000 HTTP/1.1\r\nhost: 127.0.0.1:9000\r\n\r\n");
    }

    #[test]
    fn a_presigned_range_has_its_signature_in_the_query() {
        let access = Access::Signed(Credential::for_measurement());
        let requester = Requester { host: "node".to_owned(), access }.presigning();
        let range = Some(ByteRange::new(1, 3));
        let target = requester.get("/b/k", "abcd".into(), range, UnixMillis(0)).unwrap();
        let request = String::from_utf8(target.request.to_vec()).unwrap();
        assert!(request.starts_with("GET /b/k?X-Amz-Algorithm="), "{request}");
        assert!(request.ends_with(" HTTP/1.1\r\nhost: node\r\nrange: bytes=1-2\r\n\r\n"));
        assert!(matches!(target.expected, Expected::Body(body) if body == "bc"));
    }

    #[test]
    fn a_signed_request_has_every_header_of_its_proof_once() {
        let request = request_of(&Access::Signed(Credential::for_measurement()));
        let mut headers = [httparse::EMPTY_HEADER; 16];
        let mut parsed = httparse::Request::new(&mut headers);
        let status = parsed.parse(request.as_bytes()).expect("well formed");
        assert_eq!(status, httparse::Status::Complete(request.len()));
        let headers = parsed.headers.iter();
        let by_name: HashMap<&str, &[u8]> = headers.map(|h| (h.name, h.value)).collect();
        assert_eq!(by_name.len(), 4);
        assert_eq!(by_name["x-amz-date"], b"20231114T221320Z");
        let authorization = String::from_utf8_lossy(by_name["authorization"]);
        let scope = "AWS4-HMAC-SHA256 Credential=nilas-perf/20231114/us-east-1/s3/aws4_request, ";
        assert!(authorization.starts_with(scope), "{authorization}");
    }
}
