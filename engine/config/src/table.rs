//! The keys themselves, in the order in which they are shown. A key is here only if the node acts
//! on it; a test compares this table with what `build` reads.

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
    Key { section, name, kind, default, short_flag: None, is_value_file: false, help }
}

/// `name` is another key's with `_file` appended; see `value_file`.
const fn file_key(section: &'static str, name: &'static str) -> Key {
    let help = "A file that holds the value of the key without _file, instead of that key.";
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

const ORIGIN_KINDS: Kind = Kind::Choice(&["local", "s3", "azure", "gcs"]);

const PRICE: Kind = Kind::Decimal { max: 1_000_000 };
const RATIO: Kind = Kind::Decimal { max: 1 };

/// A simulated latency.
const LATENCY: Kind = Kind::Duration { min_ns: 0, max_ns: 60 * SECOND };

/// Every key, in the order in which it is shown.
#[rustfmt::skip]
pub static KEYS: &[Key] = &[
    key("server", "listen", Kind::Address, Some("127.0.0.1:9000"),
        "Address of the S3 endpoint. Beyond loopback it needs [[credentials]].").short("listen"),
    key("server", "unix_socket", Kind::UnixPath, None,
        "Path of a Unix socket on which S3 is served beside server.listen. The file is made at the start \
         and removed at the stop; its folder must be there."),
    key("server", "unix_socket_mode", Kind::Choice(&["0600", "0660", "0666"]), Some("0660"),
        "Who may connect to it: the node's user, its group too, or every user of this machine."),
    key("server", "proxy_protocol", Kind::Choice(&["off", "v2"]), Some("off"),
        "v2: every connection to server.listen begins with a PROXY header of version 2, which says where the \
         client is; without one it is closed. For a port that only a balancer reaches."),
    key("server", "proxy_protocol_from", Kind::Networks, Some(""),
        "Networks that PROXY headers are taken from; connections from elsewhere are closed. None: from \
         anywhere."),
    key("server", "admin", Kind::Address, Some("127.0.0.1:9001"),
        "Address of the admin port. Beyond loopback it needs server.admin_token."),
    key("server", "admin_token", Kind::Secret, None,
        "Bearer token that the admin port asks for; /healthz and /readyz stay open."),
    file_key("server", "admin_token_file"),
    key("server", "user", Kind::Text, None,
        "The user that a node started as root switches to once it has read its configuration. Ports below 1024 \
         can still be bound."),
    key("server", "shards", Kind::CountOrAuto { max: 1024 }, Some("auto"),
        "Serving threads. auto: one for each usable core, or for each whole core of a smaller CPU quota, \
         leaving one core in four or more to the control threads, and no more than the budgets can feed.").short("shards"),
    key("server", "ring", Kind::Choice(&["auto", "io_uring", "epoll"]), Some("auto"),
        "How the kernel is asked. auto: io_uring where it is allowed, else epoll.").short("ring"),
    key("server", "pin", Kind::Boolean, Some("true"),
        "Whether each shard stays on one core. Under a CPU quota below the usable cores, shards are pinned only \
         if this or server.numa_nodes is set."),
    key("server", "numa_nodes", Kind::Text, None,
        "NUMA nodes over which shards, and so their memory, are spread evenly: all, or a list such as 0 or \
         0-1,3. Without it, shards take the usable cores in order."),
    key("server", "zero_copy", Kind::Boolean, Some("true"),
        "Whether often-read ranges of 128 KiB or more are sent without a copy. Not used with TLS."),
    key("server", "domains", Kind::Domains, Some(""),
        "Domains under which a bucket may be a host name (bucket.domain)."),
    key("server", "drain_delay", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
        "How long a stopping node still accepts connections while /readyz fails: the time that a load balancer \
         needs to take it out."),
    key("server", "drain_idle_timeout", TIMEOUT, Some("1s"),
        "How long a stopping node then waits for a last request on an idle connection."),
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
        "What holds the objects: a directory of this machine, something that speaks S3, Azure Blob Storage, \
         or Google Cloud Storage."),
    key("origin", "path", Kind::Path, Some("nilas-data"),
        "local: the directory; its sub-directories are buckets. Only the default one is created."),
    key("origin", "first_byte_latency", LATENCY, Some("0s"),
        "local: a simulated wait before each answer."),
    key("origin", "endpoint", Kind::Endpoint, None,
        "http:// or https://, host, and port, instead of the service's public endpoint. s3: without it, \
         AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or the endpoint of the region on AWS."),
    key("origin", "region", Kind::Text, Some("us-east-1"),
        "s3: the region that signatures name. The region in an AWS endpoint, AWS_REGION and AWS_DEFAULT_REGION \
         precede the default, in this order. Redirects to a bucket's region are followed."),
    key("origin", "addressing", Kind::Choice(&["path", "virtual_host"]), Some("path"),
        "s3: endpoint/bucket/key, or bucket.endpoint/key."),
    key("origin", "credentials", Kind::Choice(&["auto", "config", "anonymous"]), Some("auto"),
        "s3: config: origin.access_key and origin.secret_key. auto: those where given, else \
         environment, profile file, web identity, container and instance metadata, in this \
         order. anonymous: requests go unsigned. azure, gcs: likewise, with the keys of that kind; auto \
         falls back to the environment and workload identity."),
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
        "s3: the profile to take from the AWS files."),
    key("origin", "account", Kind::Text, None,
        "azure: the storage account; its containers are the buckets."),
    key("origin", "account_key", Kind::Secret, None,
        "azure: the account's shared key."),
    file_key("origin", "account_key_file"),
    key("origin", "sas_token", Kind::Secret, None,
        "azure: a shared access signature instead, as a query string."),
    file_key("origin", "sas_token_file"),
    key("origin", "service_account_file", Kind::Path, None,
        "gcs: the JSON key file of a service account."),
    key("origin", "ca_bundle", Kind::Path, None,
        "s3, azure, gcs: a PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE."),
    key("origin", "in_flight_requests_max", Kind::Count { min: 1, max: 65_536 }, Some("512"),
        "Requests in flight at the origin; more of them queue."),
    key("origin", "first_byte_timeout", TIMEOUT, Some("10s"),
        "How long a read may wait for the head of the origin's answer."),
    key("origin", "body_idle_timeout", TIMEOUT, Some("10s"),
        "How long an answer's body may stand still; then its rest is asked for anew."),
    key("origin", "write_timeout", TIMEOUT, Some("5m"),
        "s3, azure, gcs: how long a write may wait for the origin's answer once the origin has its last byte; then \
         its outcome is unknown."),
    key("origin", "hedge", Kind::Boolean, Some("true"),
        "Whether a read whose first byte is slower than 95 of 100 is asked a second time beside \
         the first."),

    key("buckets", "allow", Kind::Globs, Some("*"),
        "Buckets that are served, as patterns; others are refused with AccessDenied."),
    key("buckets", "read_only", Kind::Globs, Some(""),
        "Buckets that no client may write to, as patterns."),
    key("buckets", "public", Kind::Globs, Some(""),
        "Buckets that anybody may read and list without a signature, as patterns. The origin is asked with \
         the node's credentials."),

    key("bucket_group", "buckets", Kind::Globs, None,
        "Buckets that this group's origin holds, as patterns. The first group that matches is used; other \
         buckets are at [origin]."),
    group_key("kind", ORIGIN_KINDS),
    group_key("path", Kind::Path),
    group_key("first_byte_latency", LATENCY),
    group_key("endpoint", Kind::Endpoint),
    group_key("region", Kind::Text),
    group_key("addressing", Kind::Choice(&["path", "virtual_host"])),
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
        "Its secret key."),
    key("credentials", "secret_key_file", Kind::Path, None,
        "A file that holds its secret key instead."),
    key("credentials", "secret_key_env", Kind::Text, None,
        "An environment variable that holds its secret key instead."),
    key("credentials", "origin_access_key", Kind::Text, None,
        "s3: the access key that its requests are signed with for the origin, instead of the node's."),
    key("credentials", "origin_secret_key", Kind::Secret, None,
        "s3: the secret key that goes with it."),
    file_key("credentials", "origin_secret_key_file"),

    key("credentials", "mode", Kind::Choice(&["read_only", "read_write", "admin"]), None,
        "What it may do: read_only reads and lists objects, read_write also writes and deletes them, \
         admin everything. admin where nothing is said."),
    key("credentials", "buckets", Kind::Globs, None,
        "The buckets that it covers, as patterns; all where there is none."),
    key("credentials", "prefixes", Kind::Prefixes, None,
        "The beginnings of the keys that it covers; all where there is none."),
    key("credentials", "requests_per_second_max", Kind::Count { min: 1, max: 1_000_000_000 }, None,
        "Requests a second; more are refused with SlowDown."),
    key("credentials", "bytes_per_second_max", Kind::Size { min: KIB, max: 1 << 50 }, None,
        "Bytes sent and received a second; while more have passed, requests are refused with SlowDown."),
    key("credentials", "requests_in_flight_max", Kind::Count { min: 1, max: 1_000_000 }, None,
        "Requests under way; more are refused with SlowDown."),

    key("catalog", "name", Kind::Text, None,
        "What an Iceberg REST catalog that is watched is called here: letters, digits, - and _."),
    key("catalog", "url", Kind::Url, None,
        "Its address, without /v1."),
    key("catalog", "warehouse", Kind::Text, None,
        "The warehouse that it is asked for."),
    key("catalog", "prefix", Kind::Text, None,
        "What its paths begin with after /v1, where the catalog does not say that itself."),
    key("catalog", "headers", Kind::Headers, None,
        "Additional headers for every request, such as Polaris-Realm. Outside a TOML table, values may be \
         percent-encoded. Values are never shown."),
    file_key("catalog", "headers_file"),
    key("catalog", "include", Kind::Globs, Some(""),
        "Tables to watch, as patterns of namespace.table, such as sales.*; empty: all. A table named without a \
         wildcard is loaded even if listing is forbidden."),
    key("catalog", "exclude", Kind::Globs, Some(""),
        "Tables that are not, even where catalog.include lets them in."),
    key("catalog", "poll_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("30s"),
        "How often each table is asked for; a tenth more or less, by chance."),
    key("catalog", "listing_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("5m"),
        "How often all tables are listed anew."),
    key("catalog", "tables_max", Kind::Count { min: 1, max: 1_000_000 }, Some("10000"),
        "Tables that are watched at most; the rest is left out, which is told."),
    key("catalog", "requests_in_flight_max", Kind::Count { min: 1, max: 256 }, Some("4"),
        "Requests under way at the catalog."),
    key("catalog", "request_timeout", TIMEOUT, Some("30s"),
        "How long a request may take, its answer's last byte included."),
    key("catalog", "answer_bytes_max", Kind::Size { min: 64 * KIB, max: 1 << 32 }, Some("64MiB"),
        "How long an answer may be; a table's metadata is one."),
    key("catalog", "vended_credentials", Kind::Boolean, Some("false"),
        "Whether the catalog is asked to lend credentials for each table's files, which they are then read with."),
    key("catalog", "auth", Kind::Choice(&["auto", "none", "token", "oauth2", "sigv4"]), Some("auto"),
        "How requests are authenticated. auto: with catalog.token or catalog.token_file if set, else with OAuth2 if \
         catalog.oauth2_client_secret is set, else not at all."),
    key("catalog", "token", Kind::Secret, None,
        "A bearer token."),
    key("catalog", "token_file", Kind::Path, None,
        "A file that holds the bearer token instead; read again whenever it changes."),
    key("catalog", "oauth2_client_id", Kind::Text, None,
        "The OAuth2 client ID. Omit it if the secret alone identifies the client, as in Snowflake."),
    key("catalog", "oauth2_client_secret", Kind::Secret, None,
        "The OAuth2 client secret."),
    file_key("catalog", "oauth2_client_secret_file"),
    key("catalog", "oauth2_scope", Kind::Text, Some("catalog"),
        "The scope that tokens are asked for with."),
    key("catalog", "oauth2_server_url", Kind::Url, None,
        "Where tokens are asked for, where that is not /v1/oauth/tokens below catalog.url."),
    key("catalog", "region", Kind::Text, Some("us-east-1"),
        "sigv4: the region that signatures name. The region in an AWS URL, AWS_REGION and AWS_DEFAULT_REGION \
         precede the default, in this order."),
    key("catalog", "signing_name", Kind::Text, None,
        "sigv4: the service that signatures name; where nothing is said, glue or s3tables as the host begins, else \
         execute-api."),
    key("catalog", "access_key", Kind::Text, None,
        "sigv4: the access key that requests are signed with; without one, keys are looked for as with \
         origin.credentials = \"auto\"."),
    key("catalog", "secret_key", Kind::Secret, None,
        "sigv4: the secret key that goes with it."),
    file_key("catalog", "secret_key_file"),
    key("catalog", "session_token", Kind::Secret, None,
        "sigv4: the session token of temporary credentials."),
    file_key("catalog", "session_token_file"),
    key("catalog", "profile", Kind::Text, None,
        "sigv4: the profile to take from the AWS files."),
    key("catalog", "ca_bundle", Kind::Path, None,
        "A PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE."),
    key("catalog", "hint_secret", Kind::Secret, None,
        "What commit hints at /admin/catalog/events are signed with; without one none are taken for this catalog."),
    file_key("catalog", "hint_secret_file"),
    key("catalog", "proxy_listen", Kind::Address, None,
        "The address of a caching proxy for this catalog, which engines use as their catalog URI; none: no proxy."),
    key("catalog", "proxy_s3_endpoint", Kind::Endpoint, None,
        "This node's S3 endpoint as engines reach it. If set, the proxy puts it into table configuration and replaces \
         vended credentials by session credentials for it."),
    key("catalog", "proxy_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5s"),
        "How long the proxy repeats a response to the same caller without asking the catalog; catalog.poll_interval \
         at most."),
    key("catalog", "proxy_memory_bytes", BUDGET, Some("256MiB"),
        "The proxy's memory for requests and responses; cached ones take half of it at most."),

    key("auth", "credentials_file", Kind::Path, None,
        "A file of more [[credentials]], read again whenever it changes; see `nilas credential`."),
    key("auth", "session_secret", Kind::Secret, None,
        "Seals the catalog proxy's session credentials: 32 random characters or more, the same on all nodes behind one \
         endpoint. Without it, sessions end at a restart."),
    file_key("auth", "session_secret_file"),
    key("auth", "anonymous", Kind::Choice(&["deny", "relay"]), Some("deny"),
        "s3: unsigned requests. deny: refused. relay: asked of the origin unsigned, which decides."),
    key("auth", "sigv2", Kind::Choice(&["deny", "relay"]), Some("deny"),
        "s3: requests with a signature of version 2. deny: refused. relay: sent on as they came; the \
         origin must know the client's key."),

    key("cache", "data_bytes", BUDGET, Some("1GiB"),
        "Memory for data, over all shards."),
    key("cache", "metadata_bytes", BUDGET, Some("256MiB"),
        "Memory for table metadata and footers, over all shards; data cannot take from it."),
    key("cache", "mapping_bytes", Kind::Size { min: 64 * KIB, max: 1 << 50 }, Some("128MiB"),
        "Memory for what is known of objects (version, headers, checksums), over all shards."),
    key("cache", "block_bytes", Kind::PowerOfTwoSize { min: MIB, max: 8 * MIB }, Some("2MiB"),
        "Length of a block. Another length is another cache."),
    key("cache", "eviction", Kind::Choice(EvictionKind::NAMES), Some(EvictionKind::DEFAULT.name()),
        "How the stores in memory choose what leaves for what comes."),
    key("cache", "mutable_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5s"),
        "How long an object that may change is served without asking the origin; 0s: always ask."),
    key("cache", "authorisation_ttl", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5m"),
        "How long an identity of the origin is believed to be allowed an object that never changes; \
         of no account where all credentials are one identity."),
    key("cache", "ambiguous_write_hold", TIMEOUT, Some("15m"),
        "How long every read of a key asks the origin after a write whose outcome is unknown: it \
         may still happen."),
    key("cache", "stale_if_error", Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
        "How long after cache.mutable_ttl an object that may change is still served while the \
         origin gives no answer; 0s: not at all."),
    key("cache", "write_allocate", Kind::Choice(&["off", "metadata", "all"]), Some("metadata"),
        "Which objects of at most 8MiB are in the cache once they were uploaded through the node: none, \
         Iceberg's metadata, or all. Parts of a multipart upload never are."),
    key("cache", "immutable_globs", Kind::Globs, Some(""),
        "Patterns of bucket/key for objects that never change, beside those that Iceberg's \
         names show."),

    key("tables", "warm", Kind::Boolean, Some("true"),
        "Whether what engines plan with (table metadata, manifests, footers) is fetched at the start and after \
         each commit, for the tables of the watched catalogs, and what [[warm]] says."),
    key("tables", "page_indexes", Kind::Boolean, Some("false"),
        "Whether the page indexes of Parquet files are fetched with their footers, as far as they have room: for \
         engines that skip pages by them. Most that lie within 64 KiB of a file's end come with its footer anyway."),
    key("tables", "requests_max", Kind::Count { min: 1, max: 16 }, Some("8"),
        "Reads for the sake of tables that are under way at a time."),
    key("tables", "bytes_per_second", Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("256MiB"),
        "Bytes a second that the origin is asked for, for the sake of tables."),
    key("tables", "memory_bytes", BUDGET, Some("1GiB"),
        "Memory for what manifests say and for the index of files, about 200 bytes a file, over all tables. \
         A table that has no room is cached as any objects are."),
    key("tables", "footer_bytes", BUDGET, Some("64MiB"),
        "Memory for parsed footers, beside that."),

    key("heat", "prefetch", Kind::Choice(&["off", "compactions", "compactions-and-appends"]), Some("compactions"),
        "After which commits the hot columns of new files are fetched, within tables.bytes_per_second. Needs \
         tables.warm."),
    key("heat", "hot_percent", Kind::Count { min: 1, max: 100_000 }, Some("5"),
        "A column of a partition is hot when its heat is at least so many percent of its size; 200 is two recent \
         reads of all of it."),
    key("heat", "half_life", Kind::Duration { min_ns: SECOND, max_ns: 365 * DAY }, Some("6h"),
        "The age at which a read counts half."),
    key("heat", "memory_bytes", Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("64MiB"),
        "Memory for the ledger: 24 bytes a key and about 230 a partition. Above it the coldest partitions are \
         forgotten."),
    key("heat", "samples_max", Kind::Count { min: 1, max: 1 << 24 }, Some("32768"),
        "Reads of one shard that wait for the ledger, which takes them ten times a second; more are dropped and \
         counted."),
    key("heat", "checkpoint_file", Kind::Path, None,
        "Where heat outlives the node. Without it: nilas.heat in disk.path where that is a directory, else nowhere."),
    key("heat", "checkpoint_interval", Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("1m"),
        "How often it is written there: what a crash loses at most."),
    key("heat", "publish", Kind::Boolean, Some("false"),
        "Whether nilas heat --publish may write a table's heat to its bucket and commit it to its catalog, as a \
         Puffin blob on the current snapshot; and whether such a blob is taken up at the start."),

    key("warm", "tables", Kind::Globs, None,
        "Tables whose data is fetched before anybody asks for it, and after each commit, as patterns of \
         catalog.namespace.table."),
    key("warm", "partitions", Kind::Globs, Some(""),
        "Partitions of them, as patterns of what Iceberg writes into paths, such as day=2026-*; none: all."),
    key("warm", "columns", Kind::Columns, Some(""),
        "Columns of them, those within named ones too; none: all."),
    key("warm", "pin", Kind::Boolean, Some("false"),
        "Whether it is looked for once a minute, and fetched again where it has left the cache."),

    key("disk", "path", Kind::Path, None,
        "A directory, in which the file nilas.cache is made, or a block device: the cache device. Without one \
         the cache is in memory alone."),
    key("disk", "data_bytes", BUDGET, Some("10GiB"),
        "Bytes of it for data, over all shards. Other sizes, another number of shards or another \
         cache.block_bytes may lay it out anew, and empty."),
    key("disk", "metadata_bytes", BUDGET, Some("1GiB"),
        "Bytes of it for table metadata and footers, over all shards."),
    key("disk", "mapping_bytes", BUDGET, Some("256MiB"),
        "Bytes of it for what is known of objects that never change, over all shards."),
    key("disk", "admission", Kind::Choice(AdmissionKind::NAMES), Some(AreaPolicies::DEFAULT.admission.name()),
        "What data is written to it once other data must leave for it. second-touch: what was brought from \
         the origin before, not long ago. Table metadata and footers always are."),
    key("disk", "carry_over", Kind::Choice(CarryOverKind::NAMES), Some(AreaPolicies::DEFAULT.carry_over.name()),
        "What stays of the oldest part of it, when that is emptied. never: nothing; touched: what was read \
         since it was written; frequent: what was read more than once lately."),

    key("limits", "connections_per_shard_max", Kind::Count { min: 1, max: 1_000_000 }, Some("4096"),
        "Client connections on each shard; more are turned away with SlowDown."),
    key("limits", "header_timeout", TIMEOUT, Some("10s"),
        "How long a request's head may take from its first byte, and a PROXY header from the accept."),
    key("limits", "body_idle_timeout", TIMEOUT, Some("30s"),
        "How long a request's body may stand still."),
    key("limits", "send_idle_timeout", TIMEOUT, Some("60s"),
        "How long a client may take none of an answer."),
    key("limits", "send_stall_max", TIMEOUT, Some("10s"),
        "The same, while others wait for the memory that the answer keeps: the longest-stalled \
         connection is closed then."),
    key("limits", "buffer_bytes", Kind::Size { min: 8 * MIB, max: 1 << 50 }, Some("128MiB"),
        "Memory for bytes on their way that are not in the cache (uploads, relayed answers, answers \
         of the origin), over all shards; more of them wait, and are refused with SlowDown last."),
    key("limits", "keep_alive_idle", TIMEOUT, Some("75s"),
        "How long a connection may wait for its next request."),

    key("prices", "get_per_1000", PRICE, Some("0.0004"),
        "What the origin charges for 1,000 GET or HEAD requests. Prices are used only to report savings."),
    key("prices", "transfer_per_gb", PRICE, Some("0"),
        "What the origin charges for each GB (2^30 bytes) sent to this node."),
    key("prices", "currency", Kind::Text, Some("USD"),
        "The currency of these prices."),

    key("monitoring", "slow_request_threshold", Kind::Duration { min_ns: 1000, max_ns: DAY }, Some("1s"),
        "Requests that take at least this long are listed on the dashboard and always written to the access log."),
    key("monitoring", "top_samples_per_second", Kind::Count { min: 0, max: 256 }, Some("64"),
        "Requests that each shard samples to find the hottest keys and tables; 0 turns this off."),
    key("monitoring", "admin_busy_cpu_percent", Kind::Decimal { max: 100 }, Some("0.2"),
        "Percent of one core that the admin port may use while the node serves 1,000 requests a second or more. \
         Beyond it, admin requests are slowed to guaranteed minimum rates."),
    key("monitoring", "admin_idle_cpu_percent", Kind::Decimal { max: 100 }, Some("50"),
        "The same, at lower request rates."),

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
        "The least severe lines that are written, to standard error."),
    key("log", "format", Kind::Choice(&["human", "json"]), Some("human"),
        "Lines for people, or one JSON object a line."),
    key("log", "audit_file", Kind::Path, None,
        "A file to which each refused or administrative request is appended, one JSON object a line; \
         it may be moved away and is then begun anew."),
];
