//! The warm requests whose cost is budgeted: what engines send for Iceberg files, in each way of signing.

use nilas_base::{KIB, MIB, UnixMillis};
use nilas_cache::metrics::Tier;
use nilas_net::sigv4::{PayloadHash, SigningIdentity, ToSign, presign, sign};
use nilas_origin::SigningKey;

const HOST: &str = "cache.example:9000";
const DATA_FILE: &str =
    "/lake/db/orders/data/day%3D2026-01-31/00000-0-6f1c2e0a-93d4-4b7e-8a55-0c1d2e3f4a5b.parquet";
const METADATA_FILE: &str =
    "/lake/db/orders/metadata/00007-6f1c2e0a-93d4-4b7e-8a55-0c1d2e3f4a5b.metadata.json";
const OVERRIDES: &str = "response-content-disposition=attachment%3B%20filename%3Da.parquet";

/// Nothing empties the queues, so neither the file nor the collector is used.
const LOGGED_AND_TRACED: &str =
    "--access_log.file unused --tracing.endpoint http://localhost --tracing.sample_ratio 1";

/// One kind of request.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Its name in budgets and reports.
    pub name: &'static str,
    /// Shards of the node. Of two, the second is home to the data file and the first has the connection.
    pub shards: u16,
    /// Bytes of the response body; none is a HEAD.
    pub body_bytes: u64,
    /// Whether the node listens with TLS, which needs a real socket and a client.
    pub is_tls: bool,
    /// Whether the first shard may replicate the request. If not, it still counts it, but calls the home every time.
    pub(super) is_replicated: bool,
    pub(super) proof: Proof,
    path: &'static str,
    /// Where the bytes come from, if not from memory.
    pub(super) tier: Option<Tier>,
    /// Further parameters of a presigned URL.
    query: &'static str,
    /// Further settings of the node.
    pub(super) flags: &'static str,
}

/// How a request is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    Headers,
    Presigned,
    /// In headers, with a credential of the catalog proxy.
    Session,
}

pub(super) const GET: Case = Case {
    name: "get-4k",
    shards: 1,
    body_bytes: 4 * KIB,
    is_tls: false,
    is_replicated: false,
    proof: Proof::Headers,
    path: DATA_FILE,
    tier: None,
    query: "",
    flags: "",
};

/// All of them.
pub const CASES: [Case; 12] = [
    Case { name: "head", body_bytes: 0, ..GET },
    GET,
    Case { name: "get-64k", body_bytes: 64 * KIB, ..GET },
    Case { name: "get-1m", body_bytes: MIB, ..GET },
    Case { name: "get-4k-metadata", path: METADATA_FILE, ..GET },
    Case { name: "get-4k-presigned", proof: Proof::Presigned, ..GET },
    Case { name: "get-4k-overrides", proof: Proof::Presigned, query: OVERRIDES, ..GET },
    Case { name: "get-4k-session", proof: Proof::Session, ..GET },
    Case { name: "get-4k-logged-traced", flags: LOGGED_AND_TRACED, ..GET },
    Case { name: "get-4k-other-shard", shards: 2, ..GET },
    Case { name: "get-4k-replica", shards: 2, is_replicated: true, ..GET },
    Case { name: "get-5m-two-shards", shards: 2, body_bytes: 5 * MIB, ..GET },
];

/// Requests beyond plain memory hits. They may allocate, within their budgets.
pub(super) const PATH_CASES: [Case; 5] = [
    DISK,
    Case { name: "disk-64k", body_bytes: 64 * KIB, ..DISK },
    Case { name: "miss-1m", body_bytes: MIB, tier: Some(Tier::Origin), ..GET },
    // Last, because a random handshake changes the heap, and so what later allocations cost.
    Case { name: "tls-4k", is_tls: true, ..GET },
    Case { name: "tls-64k", is_tls: true, body_bytes: 64 * KIB, ..GET },
];
const DISK: Case = Case { name: "disk-4k", tier: Some(Tier::Disk), ..GET };

impl Case {
    /// The request's bytes for a range from byte `start`, signed with `key` at `now`.
    pub(super) fn request(&self, start: u64, key: &SigningKey, now: UnixMillis) -> Vec<u8> {
        let identity = SigningIdentity {
            access_key: &key.access_key,
            secret: &key.secret_key,
            session_token: key.session_token.as_deref(),
            region: "us-east-1",
        };
        let method = if self.body_bytes == 0 { "HEAD" } else { "GET" };
        let (path_raw, payload) = (self.path, PayloadHash::empty());
        let request =
            ToSign { method, host: HOST, path_raw, query_raw: self.query, headers: &[], payload };
        let mut headers = vec![
            ("Host", HOST.to_owned()),
            ("Accept", "*/*".to_owned()),
            ("User-Agent", "duckdb/v1.5.5(linux_amd64) python/3.11".to_owned()),
        ];
        if let Some(last) = self.body_bytes.checked_sub(1) {
            headers.push(("Range", format!("bytes={start}-{}", start + last)));
        }
        let mut text = format!("{method} {path_raw}");
        if self.proof == Proof::Presigned {
            text += &format!("?{}", presign(&identity, &request, 600, now).expect("a valid path"));
        } else {
            headers.extend(sign(&identity, &request, now).expect("a valid path").headers);
        }
        text += " HTTP/1.1\r\n";
        text.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        (text + "\r\n").into_bytes()
    }
}
