//! The keys themselves, in the order in which they are shown. A key is here only if a program acts
//! on it; a test compares this table with what `build` reads.

mod block;
mod platform;
mod query;
mod wal;

use super::key::Key;
use super::kind::Kind;
use nilas_base::{KIB, MIB};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::AreaPolicies;
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::eviction::EvictionKind;

const fn key(
    section: &'static str,
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    help: &'static str,
) -> Key {
    Key {
        section,
        name,
        kind,
        default,
        short_flag: None,
        is_value_file: false,
        differs_when_unset: false,
        help,
    }
}

/// `name` is another key's with `_file` appended; see `value_file`.
const fn file_key(section: &'static str, name: &'static str) -> Key {
    let help =
        "A file that contains the value of the setting without _file. Set only one of the two.";
    Key { is_value_file: true, ..key(section, name, Kind::Path, None, help) }
}

/// A key of `[origin]` that each bucket group has, too.
const fn group_key(name: &'static str, kind: Kind) -> Key {
    key("bucket_group", name, kind, None, "As in [origin], with the same default.")
}

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;
/// A budget in bytes: what a machine can have.
const BUDGET: Kind = Kind::Size { min: MIB, max: 1 << 50 };
/// A time that must pass before something is given up.
const TIMEOUT: Kind = Kind::Duration { min_ns: SECOND / 100, max_ns: DAY };

const ENCRYPTION: Kind = Kind::Choice(nilas_origin::rules::Encryption::ALGORITHMS);
const ORIGIN_KINDS: Kind = Kind::Choice(&["local", "s3", "azure", "gcs"]);

const PRICE: Kind = Kind::Decimal { max: 1_000_000 };
const RATIO: Kind = Kind::Decimal { max: 1 };

/// A simulated latency.
const LATENCY: Kind = Kind::Duration { min_ns: 0, max_ns: 60 * SECOND };

/// Every key, in the order in which it is shown.
pub static KEYS: &[Key] = &{
    let mut keys = [NODE_KEYS[0];
        NODE_KEYS.len()
            + wal::KEYS.len()
            + block::KEYS.len()
            + query::KEYS.len()
            + platform::KEYS.len()];
    let (of_node, rest) = keys.split_at_mut(NODE_KEYS.len());
    let (of_wal, rest) = rest.split_at_mut(wal::KEYS.len());
    let (of_block, rest) = rest.split_at_mut(block::KEYS.len());
    let (of_query, of_platform) = rest.split_at_mut(query::KEYS.len());
    of_node.copy_from_slice(NODE_KEYS);
    of_wal.copy_from_slice(wal::KEYS);
    of_block.copy_from_slice(block::KEYS);
    of_query.copy_from_slice(query::KEYS);
    of_platform.copy_from_slice(platform::KEYS);
    keys
};

#[rustfmt::skip]
const NODE_KEYS: &[Key] = &[
    key("server", "listen", Kind::Address, Some("127.0.0.1:9000"),
        "Address of the S3 endpoint. A non-loopback address requires [[credentials]].").short("listen"),
    key("server", "unix_socket", Kind::UnixPath, None,
        "Path of a Unix socket that serves S3 in addition to server.listen. The node creates it at startup and \
         removes it at shutdown; its directory must exist."),
    key("server", "unix_socket_mode", Kind::Choice(&["0600", "0660", "0666"]), Some("0660"),
        "Permissions of the Unix socket: the node's user only, its group too, or all local users."),
    key("server", "proxy_protocol", Kind::Choice(&["off", "v2"]), Some("off"),
        "v2: every connection to server.listen must start with a PROXY protocol v2 header, which gives the client's \
         address. Use it only if the port is reachable solely through a load balancer."),
    key("server", "proxy_protocol_from", Kind::Networks, Some(""),
        "Networks that may send PROXY headers; connections from other addresses are closed. If unset, any address \
         may."),
    key("server", "admin", Kind::Address, Some("127.0.0.1:9001"),
        "Address of the admin port. A non-loopback address requires server.admin_token."),
    key("server", "admin_token", Kind::Secret, None,
        "Bearer token that the admin port requires, except for /healthz and /readyz."),
    file_key("server", "admin_token_file"),
    key("server", "user", Kind::Text, None,
        "The user that a node started as root switches to after reading its configuration. It can still bind ports \
         below 1024."),
    key("server", "shards", Kind::CountOrAuto { max: 1024 }, Some("auto"),
        "Number of serving threads. auto: one per usable core, within the CPU quota and the cache budgets; with four \
         or more cores, one is left for background work. A warning names any budget that is too small for that.").short("shards"),
    key("server", "ring", Kind::Choice(&["auto", "io_uring", "epoll"]), Some("auto"),
        "The I/O backend. auto: io_uring if it is available, otherwise epoll.").short("ring"),
    key("server", "pin", Kind::Boolean, Some("true"),
        "Whether each shard is pinned to one core. If it is not set, shards are pinned, except under a CPU quota \
         below the usable cores and without server.numa_nodes.").different_when_unset(),
    key("server", "numa_nodes", Kind::Text, None,
        "NUMA nodes over which shards, and so their memory, are spread evenly: all, or a list such as 0 or \
         0-1,3. Without it, shards fill one node after the other, physical cores first."),
    key("server", "zero_copy", Kind::Boolean, Some("true"),
        "Whether large responses are sent without a copy: from 32 KiB where the network card can read them from memory, \
         and elsewhere, as on loopback, often-read ranges from 128 KiB without TLS."),
    key("server", "domains", Kind::Domains, Some(""),
        "Domains for virtual-hosted-style requests (bucket.domain)."),
    key("server", "drain_delay", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
        "How long a stopping node keeps accepting connections while /readyz fails, so that a load balancer can remove \
         it."),
    key("server", "drain_idle_timeout", TIMEOUT, Some("1s"),
        "How long a stopping node waits, after server.drain_delay, for a last request on an idle connection."),
    key("server", "drain_timeout", TIMEOUT, Some("30s"),
        "How long a stopping node waits for requests in flight."),

    key("tls", "certificate", Kind::Path, None,
        "A PEM file with the certificate chain, leaf first. With it, server.listen accepts only TLS. \
         All files of this section are reloaded when they change."),
    key("tls", "private_key", Kind::Path, None,
        "A PEM file with the certificate's unencrypted private key."),
    key("tls", "admin", Kind::Boolean, Some("false"),
        "Whether the admin port accepts only TLS too, with the same certificate. It never asks for a client \
         certificate."),
    key("tls", "client_ca_bundle", Kind::Path, None,
        "A PEM file of the CAs that issue client certificates. Without it, none are requested."),
    key("tls", "client_auth", Kind::Choice(&["required", "optional"]), Some("required"),
        "With tls.client_ca_bundle: whether a client must present a certificate. One that is \
         presented is always verified."),
    key("tls", "client_crl", Kind::Path, None,
        "A PEM file of certificate revocation lists for client certificates and intermediate CAs."),
    key("tls", "handshake_timeout", TIMEOUT, Some("10s"),
        "How long a whole handshake may take."),
    key("tls", "buffer_bytes_per_shard", BUDGET, Some("32MiB"),
        "Memory for encrypted responses being sent. Beyond it, responses are sent one record at a \
         time, which costs more CPU."),

    key("origin", "kind", ORIGIN_KINDS, Some("local"),
        "The type of object store: a local directory, an S3-compatible service, Azure Blob Storage or Google Cloud \
         Storage."),
    key("origin", "path", Kind::Path, Some("nilas-data"),
        "local: the directory whose subdirectories are the buckets. It must exist, unless it is the default."),
    key("origin", "first_byte_latency", LATENCY, Some("0s"),
        "local: a simulated delay before each response."),
    key("origin", "endpoint", Kind::Endpoint, None,
        "The URL to use instead of the service's public endpoint. s3: defaults to AWS_ENDPOINT_URL_S3, \
         AWS_ENDPOINT_URL, the profile's endpoint_url, or the region's AWS endpoint."),
    key("origin", "region", Kind::Text, Some("us-east-1"),
        "s3: the signing region. If unset, it comes from an AWS endpoint, AWS_REGION, AWS_DEFAULT_REGION or the \
         profile, in this order. Redirects to a bucket's region are followed."),
    key("origin", "addressing", Kind::Choice(&["path", "virtual_host"]), Some("path"),
        "s3: path uses endpoint/bucket/key, and virtual_host uses bucket.endpoint/key. AWS's FIPS endpoints always \
         use virtual hosts."),
    key("origin", "encryption", ENCRYPTION, None,
        "s3: the x-amz-server-side-encryption header for uploads that have none, if a bucket's policy demands it."),
    key("origin", "kms_key_id", Kind::Text, None,
        "s3: the KMS key for origin.encryption. Without it, aws:kms uses the AWS managed key, not the bucket's default."),
    key("origin", "credentials", Kind::Choice(&["auto", "config", "anonymous"]), Some("auto"),
        "Where credentials come from. config: only the keys in this section. anonymous: requests are unsigned. auto: \
         those keys if set; otherwise, for s3, the environment, profile files, web identity, container and instance \
         metadata, in this order, and for azure and gcs, the environment and workload identity."),
    key("origin", "access_key", Kind::Text, None,
        "s3: the access key that requests are signed with."),
    file_key("origin", "access_key_file"),
    key("origin", "secret_key", Kind::Secret, None,
        "s3: the secret key that requests are signed with."),
    file_key("origin", "secret_key_file"),
    key("origin", "session_token", Kind::Secret, None,
        "s3: the session token of temporary credentials."),
    file_key("origin", "session_token_file"),
    key("origin", "profile", Kind::Text, None,
        "s3: the profile to use from the AWS credentials and config files."),
    key("origin", "account", Kind::Text, None,
        "azure: the storage account; its containers are the buckets."),
    key("origin", "account_key", Kind::Secret, None,
        "azure: the account's shared key."),
    file_key("origin", "account_key_file"),
    key("origin", "sas_token", Kind::Secret, None,
        "azure: a shared access signature as a query string, instead of origin.account_key."),
    file_key("origin", "sas_token_file"),
    key("origin", "service_account_file", Kind::Path, None,
        "gcs: the JSON key file of a service account."),
    key("origin", "ca_bundle", Kind::Path, None,
        "s3, azure, gcs: a PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE."),
    key("origin", "in_flight_requests_max", Kind::Count { min: 1, max: 65_536 }, Some("512"),
        "Maximum number of concurrent origin requests; further requests queue."),
    key("origin", "first_byte_timeout", TIMEOUT, Some("10s"),
        "How long a read waits for the origin's response headers. Azure and GCS get at most 30 s."),
    key("origin", "body_idle_timeout", TIMEOUT, Some("10s"),
        "How long a response body may stall before the rest is requested again. Azure and GCS get at most 30 s."),
    key("origin", "write_timeout", TIMEOUT, Some("5m"),
        "s3, azure, gcs: how long a write waits for the response after its last byte is sent. After that, its outcome \
         counts as unknown."),
    key("origin", "hedge", Kind::Boolean, Some("true"),
        "Whether a second, parallel request is sent for a read whose first byte is slower than the 95th percentile."),

    key("buckets", "allow", Kind::Globs, Some("*"),
        "Buckets to serve, as names or patterns; requests for others get AccessDenied."),
    key("buckets", "read_only", Kind::Globs, Some(""),
        "Buckets that no client may write to, as names or patterns."),
    key("buckets", "public", Kind::Globs, Some(""),
        "Buckets that anyone may read and list without a signature, as names or patterns. Origin requests use the \
         node's credentials."),

    key("bucket_group", "buckets", Kind::Globs, None,
        "Buckets that this group's origin holds, as names or patterns. The first matching group is used; other \
         buckets go to [origin]."),
    group_key("kind", ORIGIN_KINDS),
    group_key("path", Kind::Path),
    group_key("first_byte_latency", LATENCY),
    group_key("endpoint", Kind::Endpoint),
    group_key("region", Kind::Text),
    group_key("addressing", Kind::Choice(&["path", "virtual_host"])),
    group_key("encryption", ENCRYPTION),
    group_key("kms_key_id", Kind::Text),
    group_key("credentials", Kind::Choice(&["auto", "config", "anonymous"])),
    group_key("access_key", Kind::Text),
    file_key("bucket_group", "access_key_file"),
    group_key("secret_key", Kind::Secret),
    file_key("bucket_group", "secret_key_file"),
    group_key("session_token", Kind::Secret),
    file_key("bucket_group", "session_token_file"),
    group_key("profile", Kind::Text),
    group_key("account", Kind::Text),
    group_key("account_key", Kind::Secret),
    file_key("bucket_group", "account_key_file"),
    group_key("sas_token", Kind::Secret),
    file_key("bucket_group", "sas_token_file"),
    group_key("service_account_file", Kind::Path),
    group_key("ca_bundle", Kind::Path),
    group_key("write_timeout", TIMEOUT),

    key("credentials", "access_key", Kind::Text, None,
        "An access key that clients may sign with."),
    key("credentials", "secret_key", Kind::Secret, None,
        "The secret key for that access key."),
    key("credentials", "secret_key_file", Kind::Path, None,
        "A file that contains the secret key, instead of secret_key."),
    key("credentials", "secret_key_env", Kind::Text, None,
        "The name of an environment variable that contains the secret key, instead of secret_key."),
    key("credentials", "origin_access_key", Kind::Text, None,
        "s3: the access key that signs this client's origin requests, instead of the node's."),
    key("credentials", "origin_secret_key", Kind::Secret, None,
        "s3: the secret key for origin_access_key."),
    file_key("credentials", "origin_secret_key_file"),

    key("credentials", "mode", Kind::Choice(&["read_only", "read_write", "admin"]), None,
        "Permissions. read_only: read and list objects. read_write: also write and delete them. admin (the default): \
         all operations."),
    key("credentials", "buckets", Kind::Globs, None,
        "Buckets that this credential may access, as names or patterns. If empty, all buckets."),
    key("credentials", "prefixes", Kind::Prefixes, None,
        "Key prefixes that this credential may access, without wildcards. If empty, all keys."),
    key("credentials", "requests_per_second_max", Kind::Count { min: 1, max: 1_000_000_000 }, None,
        "Maximum requests per second; further requests get SlowDown."),
    key("credentials", "bytes_per_second_max", Kind::Size { min: KIB, max: 1 << 50 }, None,
        "Maximum bytes per second, sent plus received; above it, requests get SlowDown."),
    key("credentials", "requests_in_flight_max", Kind::Count { min: 1, max: 1_000_000 }, None,
        "Maximum number of concurrent requests; further requests get SlowDown."),

    key("catalog", "name", Kind::Text, None,
        "A name for this Iceberg REST catalog, used in table names and metrics: letters, digits, - and _."),
    key("catalog", "url", Kind::Url, None,
        "The catalog's base URL, without /v1."),
    key("catalog", "warehouse", Kind::Text, None,
        "The warehouse to request from the catalog."),
    key("catalog", "prefix", Kind::Text, None,
        "The path prefix after /v1, if the catalog does not provide one."),
    key("catalog", "headers", Kind::Headers, None,
        "Additional headers for every request, such as Polaris-Realm. Outside a TOML table, values may be \
         percent-encoded. Values are never shown."),
    file_key("catalog", "headers_file"),
    key("catalog", "include", Kind::Globs, Some(""),
        "Tables to watch, as patterns of namespace.table without the catalog name, such as sales.*. If empty, all \
         tables. A table named without a wildcard is loaded even if listing is forbidden."),
    key("catalog", "exclude", Kind::Globs, Some(""),
        "Tables not to watch even if catalog.include matches them, in the same form."),
    key("catalog", "poll_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("30s"),
        "How often each table is polled, with 10% jitter."),
    key("catalog", "listing_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("5m"),
        "How often the catalog's tables are listed."),
    key("catalog", "tables_max", Kind::Count { min: 1, max: 1_000_000 }, Some("10000"),
        "Maximum number of watched tables; the rest are skipped with a warning."),
    key("catalog", "requests_in_flight_max", Kind::Count { min: 1, max: 256 }, Some("4"),
        "Maximum number of concurrent requests to the catalog."),
    key("catalog", "request_timeout", TIMEOUT, Some("30s"),
        "How long a request may take, including the response body."),
    key("catalog", "answer_bytes_max", Kind::Size { min: 64 * KIB, max: 1 << 32 }, Some("64MiB"),
        "Maximum size of a response, such as a table's metadata."),
    key("catalog", "vended_credentials", Kind::Boolean, Some("false"),
        "Whether to request vended credentials from the catalog and read each table's files with them."),
    key("catalog", "auth", Kind::Choice(&["auto", "none", "token", "oauth2", "sigv4"]), Some("auto"),
        "How requests are authenticated. auto: with catalog.token or catalog.token_file if set, otherwise with OAuth2 \
         if catalog.oauth2_client_secret is set, otherwise not at all."),
    key("catalog", "token", Kind::Secret, None,
        "A bearer token."),
    key("catalog", "token_file", Kind::Path, None,
        "A file that contains the bearer token, instead of catalog.token. It is read again when it changes."),
    key("catalog", "oauth2_client_id", Kind::Text, None,
        "The OAuth2 client ID. Omit it if the secret alone identifies the client, as in Snowflake."),
    key("catalog", "oauth2_client_secret", Kind::Secret, None,
        "The OAuth2 client secret."),
    file_key("catalog", "oauth2_client_secret_file"),
    key("catalog", "oauth2_scope", Kind::Text, Some("catalog"),
        "The OAuth2 scope to request."),
    key("catalog", "oauth2_server_url", Kind::Url, None,
        "The OAuth2 token endpoint. Defaults to /v1/oauth/tokens under catalog.url."),
    key("catalog", "region", Kind::Text, Some("us-east-1"),
        "sigv4: the signing region. If unset, it comes from an AWS URL, AWS_REGION or AWS_DEFAULT_REGION, in this \
         order."),
    key("catalog", "signing_name", Kind::Text, None,
        "sigv4: the signing service. Defaults to glue or s3tables if the host name starts with that, otherwise \
         execute-api."),
    key("catalog", "access_key", Kind::Text, None,
        "sigv4: the access key that requests are signed with. If unset, credentials are found as with \
         origin.credentials = \"auto\"."),
    key("catalog", "secret_key", Kind::Secret, None,
        "sigv4: the secret key for catalog.access_key."),
    file_key("catalog", "secret_key_file"),
    key("catalog", "session_token", Kind::Secret, None,
        "sigv4: the session token of temporary credentials."),
    file_key("catalog", "session_token_file"),
    key("catalog", "profile", Kind::Text, None,
        "sigv4: the profile to use from the AWS credentials and config files."),
    key("catalog", "ca_bundle", Kind::Path, None,
        "A PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE."),
    key("catalog", "hint_secret", Kind::Secret, None,
        "The secret that signs commit hints sent to /admin/catalog/events. If unset, hints for this catalog are \
         refused."),
    file_key("catalog", "hint_secret_file"),
    key("catalog", "proxy_listen", Kind::Address, None,
        "Address of a caching proxy for this catalog, which engines use as their catalog URI. If unset, there is no \
         proxy."),
    key("catalog", "proxy_s3_endpoint", Kind::Endpoint, None,
        "This node's S3 endpoint as engines reach it. If set, the proxy puts it into table configuration and replaces \
         vended credentials by session credentials for it."),
    key("catalog", "proxy_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5s"),
        "How long the proxy serves a cached response to the same caller without contacting the catalog; capped at \
         catalog.poll_interval."),
    key("catalog", "proxy_memory_bytes", BUDGET, Some("256MiB"),
        "The proxy's memory for requests and responses; cached responses use at most half."),

    key("auth", "credentials_file", Kind::Path, None,
        "A file with more [[credentials]], read again when it changes; see `nilas credential`."),
    key("auth", "session_secret", Kind::Secret, None,
        "The secret that protects the catalog proxy's session credentials: 32 or more random characters, the same on \
         all nodes behind one endpoint. If unset, it is derived from the cluster secret; without a cluster, a \
         restart ends all sessions. Scoped credentials and databases' passwords need it to be set."),
    file_key("auth", "session_secret_file"),
    key("auth", "exchange", Kind::Boolean, Some("false"),
        "s3: whether `nilas session` may exchange a key that the origin accepts for session credentials. Needs \
         auth.session_secret."),
    key("auth", "anonymous", Kind::Choice(&["deny", "relay"]), Some("deny"),
        "s3: how to handle unsigned requests. deny: refuse them. relay: forward them unsigned, so that the origin \
         decides."),
    key("auth", "sigv2", Kind::Choice(&["deny", "relay"]), Some("deny"),
        "s3: how to handle Signature Version 2 requests that the node does not verify itself. deny: refuse them. relay: forward them unchanged; the origin \
         must know the client's key."),

    key("cache", "data_bytes", BUDGET, Some("1GiB"),
        "Memory for object data, across all shards. The default grows with the node."),
    key("cache", "metadata_bytes", BUDGET, Some("256MiB"),
        "Memory for table metadata and footers, across all shards. Data never evicts them. The default grows with the node."),
    key("cache", "mapping_bytes", Kind::Size { min: 64 * KIB, max: 1 << 50 }, Some("128MiB"),
        "Memory for each object's version, headers and checksums, across all shards. The default grows with the node."),
    key("cache", "block_bytes", Kind::PowerOfTwoSize { min: MIB, max: 8 * MIB }, Some("2MiB"),
        "Size of a cache block. Changing it empties the disk cache."),
    key("cache", "eviction", Kind::Choice(EvictionKind::NAMES), Some(EvictionKind::DEFAULT.name()),
        "The eviction policy of the memory cache."),
    key("cache", "mutable_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5s"),
        "How long a mutable object is served without revalidation at the origin. 0s: always revalidate."),
    key("cache", "authorisation_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5m"),
        "How long the origin's permission for one identity to read an immutable object is cached. It has no effect if \
         all credentials use the same origin identity."),
    key("cache", "table_checks", Kind::Choice(&["none", "vended", "all"]), Some("vended"),
        "For which keys the origin's permission for one file of a table stands for the others. vended: those that a \
         catalog vended for that table through the proxy. all: every key. none: each object is checked."),
    key("cache", "ambiguous_write_hold", TIMEOUT, Some("15m"),
        "How long every read of a key goes to the origin after a write with an unknown outcome, which may still \
         complete."),
    key("cache", "stale_if_error", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
        "How long after cache.mutable_ttl a mutable object is still served while the origin is failing. 0s: never."),
    key("cache", "write_allocate", Kind::Choice(&["off", "metadata", "all"]), Some("metadata"),
        "Which uploads are cached as they pass through the node: none, Iceberg metadata, or all. If it is not set, \
         Iceberg metadata and data files are: Parquet, ORC, Avro and Puffin files, and all keys under a `data/` folder.")
        .different_when_unset(),
    key("cache", "prefetch", Kind::Boolean, Some("true"),
        "Whether the node reads ahead of Parquet scans and block devices, and revalidates keys in use before they expire."),
    key("cache", "immutable_globs", Kind::Globs, Some(""),
        "Patterns of bucket/key for objects that never change, in addition to recognised Iceberg files. `*` stops at \
         a slash; `lake/raw/**` also matches nested keys."),

    key("tables", "warm", Kind::Boolean, Some("true"),
        "Whether the metadata, manifests and footers of watched tables are fetched at startup and after each commit. \
         [[warm]] rules require it."),
    key("tables", "page_indexes", Kind::Boolean, Some("false"),
        "Whether Parquet page indexes are fetched with the footers, space permitting, for engines that use them to \
         skip pages. Most indexes within the last 64 KiB of a file come with its footer anyway."),
    key("tables", "requests_max", Kind::Count { min: 1, max: 16_384 }, Some("8"),
        "Maximum number of concurrent background reads for watched tables."),
    key("tables", "bytes_per_second", Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("256MiB"),
        "Maximum bytes per second that background reads for watched tables fetch from the origin."),
    key("tables", "memory_bytes", BUDGET, Some("1GiB"),
        "Memory for parsed manifests and the file index of all tables, about 200 bytes per file. A table that does \
         not fit is cached as ordinary objects."),
    key("tables", "footer_bytes", BUDGET, Some("64MiB"),
        "Memory for parsed Parquet footers, in addition to tables.memory_bytes."),

    key("heat", "prefetch", Kind::Choice(&["off", "compactions", "compactions-and-appends"]), Some("compactions"),
        "After which commits the hot columns of new files are fetched, within tables.bytes_per_second. Needs \
         tables.warm."),
    key("heat", "hot_percent", Kind::Count { min: 1, max: 100_000 }, Some("5"),
        "A column of a partition is hot when its heat is at least this percentage of its size; 200 means two recent \
         full reads."),
    key("heat", "half_life", Kind::Duration { min_ns: SECOND, max_ns: 365 * DAY }, Some("6h"),
        "The age at which a read counts half."),
    key("heat", "memory_bytes", Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("64MiB"),
        "Memory for heat counters: 24 bytes per counter and about 230 per partition. Above it, the coldest partitions \
         are dropped."),
    key("heat", "samples_max", Kind::Count { min: 1, max: 1 << 24 }, Some("32768"),
        "Maximum number of read samples queued per shard. The queue is drained ten times per second; overflow is \
         dropped and counted."),
    key("heat", "checkpoint_file", Kind::Path, None,
        "The file that preserves heat across restarts. Defaults to nilas.heat in a cache device that is a directory; \
         otherwise heat is not saved."),
    key("heat", "checkpoint_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("1m"),
        "How often heat is saved, which is the most that a crash loses."),
    key("heat", "publish", Kind::Boolean, Some("false"),
        "Whether nilas heat --publish may write a table's heat to its bucket and commit it as a Puffin blob on the \
         current snapshot, and whether such blobs are loaded at startup."),

    key("warm", "tables", Kind::Globs, None,
        "Tables whose data is fetched at startup and after each commit, as patterns of catalog.namespace.table."),
    key("warm", "partitions", Kind::Globs, Some(""),
        "Partitions to fetch, as patterns of Iceberg partition paths, such as day=2026-*. If empty, all partitions."),
    key("warm", "columns", Kind::Columns, Some(""),
        "Columns to fetch, including their nested fields. If empty, all columns."),
    key("warm", "pin", Kind::Boolean, Some("false"),
        "Whether the data is kept from eviction, in up to half of each tier."),

    key("share", "name", Kind::Text, None,
        "The name of the share, which /admin/shares shows. An object belongs to the first share that matches it."),
    key("share", "tables", Kind::Globs, Some(""),
        "Tables that belong to the share, as patterns of catalog.namespace.table."),
    key("share", "objects", Kind::Globs, Some(""),
        "Objects that belong to the share, as patterns of bucket/key. They need no catalog."),
    key("share", "guaranteed_percent", Kind::Decimal { max: 100 }, Some("0"),
        "The percentage of the memory and of the device within which other data cannot evict the share's. Others use \
         what the share does not."),
    key("share", "max_percent", Kind::Decimal { max: 100 }, Some("100"),
        "The largest percentage of the memory and of the device that the share's data may take."),

    key("disk", "path", Kind::Path, None,
        "The cache device: a block device, or a directory in which the file nilas.cache is created. Without it and \
         disk.devices, the cache is in memory only."),
    key("disk", "devices", Kind::Devices, Some(""),
        "Several cache devices, instead of disk.path or in addition to it; at most 16. A size after a path replaces \
         disk.data_bytes for that device. The node runs without a device that fails."),
    key("disk", "data_bytes", BUDGET, Some("10GiB"),
        "Disk space for object data on each device, across all shards. Raising a disk size keeps the cache. Lowering \
         one, or changing cache.block_bytes, may reformat the device."),
    key("disk", "metadata_bytes", BUDGET, Some("1GiB"),
        "Disk space for table metadata and footers on each device, across all shards."),
    key("disk", "mapping_bytes", BUDGET, Some("256MiB"),
        "Disk space for the versions, headers and checksums of immutable objects, across all shards. Each device has a \
         copy."),
    key("disk", "admission", Kind::Choice(AdmissionKind::NAMES), Some(AreaPolicies::DEFAULT.admission.name()),
        "Which data is written once the device is full. second-touch: data that was recently fetched from the origin \
         before, and a limited amount of new data on trial. Table metadata, footers and protected data, such as warmed \
         files, are always written."),
    key("disk", "carry_over", Kind::Choice(CarryOverKind::NAMES), Some(AreaPolicies::DEFAULT.carry_over.name()),
        "Which data is retained when the oldest segment is reclaimed. never: none. touched: data that was read, the \
         longer the more often. frequent: data read more than once recently."),
    key("disk", "register", Kind::Boolean, Some("true"),
        "Whether the devices, and up to 4 MiB of memory per shard for small reads, are registered with io_uring."),
    key("disk", "poll", Kind::Boolean, Some("true"),
        "Whether a shard polls for its reads instead of sleeping, on drives that have poll queues."),

    key("cluster", "listen", Kind::Address, None,
        "Address on which the node accepts connections from other members. Setting it and cluster.secret_file makes \
         the node a member of a cluster."),
    key("cluster", "seeds", Kind::Hosts, Some(""),
        "Nodes through which to join, at most 256; the list may include this node. The port defaults to that of \
         cluster.listen. All addresses of a DNS name are used, and names are resolved again every 30s."),
    key("cluster", "secret_file", Kind::Path, None,
        "A file whose first line is the secret that all members share: 32 or more random characters. An optional \
         second line is another secret to accept during a rotation."),
    key("cluster", "name", Kind::Text, None,
        "The node's unique name, in printable ASCII without spaces. It decides which keys the node owns, so keep it \
         across restarts. Defaults to the host name and the port of cluster.listen, as host:port."),
    key("cluster", "advertise", Kind::Host, None,
        "Where other members reach this node; a DNS name is resolved once, at startup. Defaults to cluster.listen, \
         with 0.0.0.0 or :: replaced by the local address of the first connection with a member."),
    key("cluster", "zone", Kind::Text, Some(""),
        "The node's availability zone or rack: up to 63 letters, digits, dots, hyphens and underscores. Reads stay \
         within a zone, and durable data is spread over the zones. Empty: no zone."),
    key("cluster", "weight", Kind::Size { min: 0, max: 1 << 50 }, None,
        "The node's share of the keys, relative to the other members' weights. Defaults to disk.data_bytes, or to \
         cache.data_bytes without a cache device. 0: the node uses the cluster but owns no keys."),
    key("cluster", "peer_timeout", Kind::Duration { min_ns: SECOND / 100, max_ns: 60 * SECOND }, Some("500ms"),
        "How long a member may be silent before a read goes to the origin instead, or a write proceeds without its \
         acknowledgement."),
    key("cluster", "warm_window", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("10m"),
        "How long a node that has gained keys asks their previous owner before the origin, and how long a drained \
         node keeps running to serve such requests."),

    key("write_back", "path", Kind::Path, None,
        "The store for writes that have not reached the origin: a file, a block device, or an existing directory in \
         which the file nilas.store is created. Once used, it is never reformatted. Write-back needs path, bytes \
         and layout, and starts with nilas write-back enable."),
    key("write_back", "bytes", Kind::Size { min: 256 * MIB, max: 1 << 50 }, None,
        "The size of a new store, which is allocated at once. A store that has been used keeps its size."),
    key("write_back", "layout", Kind::Text, None,
        "BUCKET/KEY or s3://BUCKET/KEY of the layout object, which records the policies and where their data is. It \
         must be the same on all nodes, and only Nilas may write it. Policies need it at an S3 origin."),
    key("write_back", "stop_timeout", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("50s"),
        "How long after the signal a stopping node goes on uploading and handing over, until nothing depends on its \
         store. Raise it if a stop erases the disk, and give the process 30 s more before it is killed."),

    key("limits", "connections_per_shard_max", Kind::Count { min: 1, max: 1_000_000 }, Some("4096"),
        "Maximum number of client connections per shard. When all shards have that many, further connections get \
         SlowDown."),
    key("limits", "header_timeout", TIMEOUT, Some("10s"),
        "How long request headers may take from their first byte, and a PROXY header from the start of the \
         connection."),
    key("limits", "body_idle_timeout", TIMEOUT, Some("30s"),
        "How long a request body may stall."),
    key("limits", "send_idle_timeout", TIMEOUT, Some("60s"),
        "How long a client may stop reading a response before its connection is closed."),
    key("limits", "send_stall_max", TIMEOUT, Some("10s"),
        "How long a client may stop reading a response while other requests wait for the memory that it holds. The \
         longest-stalled connection is closed first."),
    key("limits", "buffer_bytes", Kind::Size { min: 8 * MIB, max: 1 << 50 }, Some("128MiB"),
        "Memory for uncached data in transit (uploads, relayed responses and origin responses), across all shards. \
         When it is full, requests wait and eventually get SlowDown. The default grows with the node."),
    key("limits", "keep_alive_idle", TIMEOUT, Some("75s"),
        "How long an idle connection stays open between requests."),

    key("prices", "get_per_1000", PRICE, Some("0.0004"),
        "What the origin charges for 1,000 GET or HEAD requests. Prices are used only to report savings."),
    key("prices", "transfer_per_gb", PRICE, Some("0"),
        "What the origin charges for each GB (2^30 bytes) sent to this node."),
    key("prices", "client_transfer_per_gb", PRICE, Some("0"),
        "What each GB between clients and this node costs, in either direction, for example in a load balancer or \
         between zones. It is subtracted from the savings."),
    key("prices", "currency", Kind::Text, Some("USD"),
        "The currency of these prices."),

    key("monitoring", "slow_request_threshold", Kind::Duration { min_ns: 1000, max_ns: DAY }, Some("1s"),
        "Requests that take at least this long are listed on the dashboard and always written to the access log."),
    key("monitoring", "top_samples_per_second", Kind::Count { min: 0, max: 256 }, Some("64"),
        "Requests that each shard samples to find the hottest keys and tables; 0 turns this off."),
    key("monitoring", "size_estimate", Kind::Boolean, Some("true"),
        "Whether the node estimates what smaller and larger caches would fetch, for nilas status and the dashboard."),
    key("monitoring", "admin_busy_cpu_percent", Kind::Decimal { max: 100 }, Some("0.2"),
        "Percent of one core that the admin port may use while the node serves 1,000 requests a second or more. \
         Beyond it, admin requests are slowed to guaranteed minimum rates."),
    key("monitoring", "admin_idle_cpu_percent", Kind::Decimal { max: 100 }, Some("50"),
        "Percent of one core that the admin port may use at lower request rates."),

    key("access_log", "file", Kind::Path, None,
        "A file to which sampled S3 requests are appended as JSON lines. It is reopened after rotation."),
    key("access_log", "sample_ratio", RATIO, Some("1"),
        "The share of requests that are logged. Slow requests and 5xx responses are always logged."),

    key("tracing", "endpoint", Kind::Url, None,
        "An OpenTelemetry collector's OTLP/HTTP address, such as http://localhost:4318. Without it tracing is off."),
    key("tracing", "sample_ratio", RATIO, Some("0.01"),
        "The share of requests that are traced."),
    key("tracing", "parent_based", Kind::Boolean, Some("true"),
        "Whether the sampled flag of an accepted request's traceparent header overrides tracing.sample_ratio."),
    key("tracing", "service_name", Kind::Text, Some("nilas"),
        "The service.name of exported spans."),
    key("tracing", "headers", Kind::Secret, None,
        "Headers for the collector, as name=value pairs separated by commas; values may be percent-encoded."),
    file_key("tracing", "headers_file"),
    key("tracing", "ca_bundle", Kind::Path, None,
        "A PEM file of certificates that verify the collector, instead of the public CAs, the system's and AWS_CA_BUNDLE."),

    key("log", "level", Kind::Choice(&["error", "warn", "info", "debug", "trace"]), Some("warn"),
        "The minimum severity of log lines, which are written to standard error."),
    key("log", "format", Kind::Choice(&["human", "json"]), Some("human"),
        "human: plain text. json: one JSON object per line."),
    key("log", "audit_file", Kind::Path, None,
        "A file to which refused and administrative requests are appended as JSON lines. It is reopened after \
         rotation."),
];
