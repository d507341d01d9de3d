//! `[[catalog]]`, `[tables]`, `[heat]` and `[[warm]]`: which tables are watched, and what is fetched for them.
//! The entries fill structs of lower crates, so a new setting also needs a field there.

use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, KIB, Secret};
use nilas_catalog_client::{CatalogSettings, ProofSource, ProxySettings, RequestHeaders};
use nilas_service::settings::{HeatSettings, Prefetch, TablesSettings, WarmRule};

use super::{BUDGET, DAY, DiskConfig, Kind, SECOND, TIMEOUT, buckets, key};
use crate::Settings;
use crate::item::Item;
use crate::typed::Choice;
use crate::validate::Stores;

section! {
    catalog(item: &Item<'_>, proof: ProofSource, proxy: Option<ProxySettings>) -> CatalogSettings {
        name: String = key(Kind::Text, None,
            "A name for this Iceberg REST catalog, used in table names and metrics: letters, digits, - and _.");
        url: String = key(Kind::Url, None,
            "The catalog's base URL, without /v1.");
        warehouse: Option<String> = key(Kind::Text, None,
            "The warehouse to request from the catalog.");
        prefix: Option<String> = key(Kind::Text, None,
            "The path prefix after /v1, if the catalog does not provide one.");
        headers | headers_file = key(Kind::Headers, None,
            "Additional headers for every request, such as Polaris-Realm. Outside a TOML table, values may be \
             percent-encoded. Values are never shown.");
        include: Vec<Glob> = key(Kind::Globs, Some(""),
            "Tables to watch, as patterns of namespace.table without the catalog name, such as sales.*. If empty, all \
             tables. A table named without a wildcard is loaded even if listing is forbidden.");
        exclude: Vec<Glob> = key(Kind::Globs, Some(""),
            "Tables not to watch even if catalog.include matches them, in the same form.");
        poll_interval: Duration = key(Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("30s"),
            "How often each table is polled, with 10% jitter. Tables in use also get quick polls, up to ten a second in \
             all, unless this is longer than 30s.");
        listing_interval: Duration = key(Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("5m"),
            "How often the catalog's tables are listed.");
        tables_max: usize = key(Kind::Count { min: 1, max: 1_000_000 }, Some("10000"),
            "Maximum number of watched tables; the rest are skipped with a warning.");
        requests_in_flight_max: usize = key(Kind::Count { min: 1, max: 256 }, Some("4"),
            "Maximum number of concurrent requests to the catalog.");
        request_timeout: Duration = key(TIMEOUT, Some("30s"),
            "How long a request may take, including the response body.");
        answer_bytes_max: usize = key(Kind::Size { min: 64 * KIB, max: 1 << 32 }, Some("64MiB"),
            "Maximum size of a response, such as a table's metadata.");
        vended_credentials: bool = key(Kind::Boolean, Some("false"),
            "Whether to request vended credentials from the catalog and read each table's files with them.");
        auth = key(Kind::Choice(&["auto", "none", "token", "oauth2", "sigv4"]), Some("auto"),
            "How requests are authenticated. auto: with catalog.token or catalog.token_file if set, otherwise with OAuth2 \
             if catalog.oauth2_client_secret is set, otherwise not at all.");
        token = key(Kind::Secret, None,
            "A bearer token.");
        token_file = key(Kind::Path, None,
            "A file that contains the bearer token, instead of catalog.token. It is read again when it changes.");
        oauth2_client_id = key(Kind::Text, None,
            "The OAuth2 client ID. Omit it if the secret alone identifies the client, as in Snowflake.");
        oauth2_client_secret | oauth2_client_secret_file = key(Kind::Secret, None,
            "The OAuth2 client secret.");
        oauth2_scope = key(Kind::Text, Some("catalog"),
            "The OAuth2 scope to request.");
        oauth2_server_url = key(Kind::Url, None,
            "The OAuth2 token endpoint. Defaults to /v1/oauth/tokens under catalog.url.");
        region = key(Kind::Text, Some("us-east-1"),
            "sigv4: the signing region. If unset, it comes from an AWS URL, AWS_REGION or AWS_DEFAULT_REGION, in this \
             order.");
        signing_name = key(Kind::Text, None,
            "sigv4: the signing service. Defaults to glue or s3tables if the host name starts with that, otherwise \
             execute-api.");
        access_key = key(Kind::Text, None,
            "sigv4: the access key that requests are signed with. If unset, credentials are found as with \
             origin.credentials = \"auto\".");
        secret_key | secret_key_file = key(Kind::Secret, None,
            "sigv4: the secret key for catalog.access_key.");
        session_token | session_token_file = key(Kind::Secret, None,
            "sigv4: the session token of temporary credentials.");
        profile = key(Kind::Text, None,
            "sigv4: the profile to use from the AWS credentials and config files.");
        ca_bundle: Option<PathBuf> = key(Kind::Path, None,
            "A PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE.");
        hint_secret | hint_secret_file: Option<Secret> = key(Kind::Secret, None,
            "The secret that signs commit hints sent to /admin/catalog/events. If unset, hints for this catalog are \
             refused.");
        proxy_listen = key(Kind::Address, None,
            "Address of a caching proxy for this catalog, which engines use as their catalog URI. If unset, there is no \
             proxy.");
        proxy_plain_http = key(Kind::Boolean, Some("false"),
            "Whether the proxy speaks plain HTTP, as behind a TLS terminator. Otherwise it uses the settings of [tls], and \
             without them listens only on loopback.");
        proxy_s3_endpoint = key(Kind::Endpoint, None,
            "This node's S3 endpoint as engines reach it. If set, the proxy puts it into table configuration and replaces \
             vended credentials by session credentials for it.");
        proxy_ttl = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
            "How long the proxy serves a cached response to the same caller without contacting the catalog; capped at \
             catalog.poll_interval. Above 0, a load can miss a commit that bypassed the proxy.");
        proxy_memory_bytes = key(BUDGET, Some("256MiB"),
            "The proxy's memory for requests and responses; cached responses use at most half.");
    }
    computed {
        headers = item.read::<Option<RequestHeaders>>(catalog::headers).unwrap_or_default();
        proof = proof;
        proxy = proxy;
    }
}

section! {
    tables(settings: &Settings, stores: Stores<'_>, rules: Vec<WarmRule>, sampled_shards: u16) -> TablesSettings {
        warm = key(Kind::Boolean, Some("true"),
            "Whether the metadata, manifests and footers of watched tables are fetched at startup and after each commit. \
             [[warm]] rules require it.");
        page_indexes: bool = key(Kind::Boolean, Some("false"),
            "Whether Parquet page indexes are fetched with the footers, space permitting, for engines that use them to \
             skip pages. Most indexes within the last 64 KiB of a file come with its footer anyway.");
        requests_max: usize = key(Kind::Count { min: 1, max: 16_384 }, Some("8"),
            "Maximum number of concurrent background reads for watched tables.");
        bytes_per_second: u64 = key(Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("256MiB"),
            "Maximum bytes per second that background reads for watched tables fetch from the origin.").reloadable();
        memory_bytes: u64 = key(BUDGET, Some("1GiB"),
            "Memory for parsed manifests and the file index of all tables, about 200 bytes per file. A table that does \
             not fit is cached as ordinary objects.").or_percentage();
        footer_bytes: u64 = key(BUDGET, Some("64MiB"),
            "Memory for parsed Parquet footers, in addition to tables.memory_bytes.").or_percentage();
    }
    computed {
        warms = settings.read(tables::warm);
        // The devices count if there are any, because all that is in memory is on them, too.
        metadata_bytes = stores.disk.map_or(0, DiskConfig::all_metadata_bytes).max(stores.cache.metadata_bytes);
        data_bytes = stores.disk.map_or(0, DiskConfig::all_data_bytes).max(stores.cache.data_bytes);
        rules = rules;
        heat = heat(settings, stores.disk, sampled_shards);
    }
}

section! {
    heat(settings: &Settings, disk: Option<&DiskConfig>, shards: u16) -> HeatSettings {
        prefetch: Prefetch = key(Prefetch::KIND, Some("on"),
            "Whether the hot columns of a table's new files are fetched after each commit, within \
             tables.bytes_per_second. Every value but off means on. Needs tables.warm.");
        hot_percent = key(Kind::Count { min: 1, max: 100_000 }, Some("5"),
            "A column of a partition is hot when its heat is at least this percentage of its size; 200 means two recent \
             full reads.");
        half_life: Duration = key(Kind::Duration { min_ns: SECOND, max_ns: 365 * DAY }, Some("6h"),
            "The age at which a read counts half.");
        memory_bytes: u64 = key(Kind::Size { min: 64 * KIB, max: 1 << 40 }, Some("64MiB"),
            "Memory for heat counters: 24 bytes per counter and about 230 per partition. Above it, the coldest partitions \
             are dropped.").or_percentage();
        samples_max: usize = key(Kind::Count { min: 1, max: 1 << 24 }, Some("32768"),
            "Maximum number of read samples queued per shard. The queue is drained ten times per second; overflow is \
             dropped and counted.");
        checkpoint_file = key(Kind::Path, None,
            "The file that preserves heat across restarts. Defaults to nilas.heat in a cache device that is a directory; \
             otherwise heat is not saved.");
        checkpoint_interval: Duration = key(Kind::Duration { min_ns: SECOND / 10, max_ns: DAY }, Some("1m"),
            "How often heat is saved, which is the most that a crash loses.");
        publish = key(Kind::Boolean, Some("false"),
            "Whether nilas heat --publish may write a table's heat to its bucket and commit it as a Puffin blob on the \
             current snapshot, and whether such blobs are loaded at startup.");
    }
    computed {
        shards = shards;
        checkpoint_file = settings.read::<Option<PathBuf>>(heat::checkpoint_file)
            .or_else(|| disk?.heat_file())
            .filter(|_| shards > 0);
        read_only_buckets = settings.read(buckets::read_only);
        publishes = settings.read(heat::publish);
        passes_min = settings.read::<u64>(heat::hot_percent) as f64 / 100.0;
    }
}

section! {
    warm(item: &Item<'_>) -> WarmRule {
        tables: Vec<Glob> = key(Kind::Globs, None,
            "Tables whose data is fetched at startup and after each commit, as patterns of catalog.namespace.table.");
        partitions: Vec<Glob> = key(Kind::Globs, Some(""),
            "Partitions to fetch, as patterns of Iceberg partition paths, such as day=2026-*. If empty, all partitions.");
        columns: Vec<String> = key(Kind::Columns, Some(""),
            "Columns to fetch, including their nested fields. If empty, all columns.");
        pin = key(Kind::Boolean, Some("false"),
            "Whether the data is kept from eviction, in up to half of each tier.");
    }
    computed {
        pins = item.read(warm::pin);
    }
}
