//! The catalogs' families on the Prometheus page. Tables are counted, not told one by one: a catalog has more of
//! them than a page can hold.

use nilas_tables::catalog::{CatalogCount, CatalogSnapshot, ProxyOutcome};

use nilas_service::exposition::Exposition;

/// The families, in order; nothing where no catalog is watched.
pub(super) fn write(page: &mut Exposition, catalogs: &[CatalogSnapshot]) {
    if catalogs.is_empty() {
        return;
    }
    for (what, name, help) in FAMILIES {
        let mut family = page.counter(name, help);
        for catalog in catalogs {
            family.sample(&[("catalog", &catalog.name)], catalog.count(*what));
        }
    }
    let mut hints =
        page.counter("nilas_catalog_hints_total", "Commit notifications received, by outcome.");
    for catalog in catalogs {
        for (what, end) in [
            (CatalogCount::HintsTaken, "taken"),
            (CatalogCount::HintsRepeated, "repeated"),
            (CatalogCount::HintsDropped, "dropped"),
        ] {
            hints.sample(&[("catalog", &catalog.name), ("end", end)], catalog.count(what));
        }
    }
    let mut watched = page.gauge("nilas_catalog_tables", "Tables that are watched.");
    for catalog in catalogs {
        watched.sample(&[("catalog", &catalog.name)], catalog.tables.len());
    }
    let help = "Watched tables whose last poll failed.";
    let mut failing = page.gauge("nilas_catalog_tables_failing", help);
    for catalog in catalogs {
        let count = catalog.tables.values().filter(|it| it.last_error.is_some()).count();
        failing.sample(&[("catalog", &catalog.name)], count);
    }
    let help =
        "Time of the last successful catalog request, in seconds since the Unix epoch; 0 if none.";
    let mut success = page.gauge("nilas_catalog_last_success_timestamp_seconds", help);
    for catalog in catalogs {
        let seconds = catalog.last_success.map_or(0, |at| at.0 / 1000);
        success.sample(&[("catalog", &catalog.name)], seconds);
    }
    write_proxies(page, catalogs);
}

fn write_proxies(page: &mut Exposition, catalogs: &[CatalogSnapshot]) {
    let proxies: Vec<_> =
        catalogs.iter().filter_map(|it| Some((&*it.name, it.proxy.as_ref()?))).collect();
    if proxies.is_empty() {
        return;
    }
    let help = "Requests to the catalog proxy, by outcome.";
    let mut requests = page.counter("nilas_catalog_proxy_requests_total", help);
    for (name, stats) in &proxies {
        for (outcome, count) in ProxyOutcome::LABELS.into_iter().zip(stats.requests) {
            requests.sample(&[("catalog", name), ("outcome", outcome)], count);
        }
    }
    let mut cached = page.gauge("nilas_catalog_proxy_cache_bytes", "Size of cached responses.");
    for (name, stats) in &proxies {
        cached.sample(&[("catalog", name)], stats.cache_bytes);
    }
}

const FAMILIES: &[(CatalogCount, &str, &str)] = &[
    (CatalogCount::Requests, "nilas_catalog_requests_total", "Requests to the catalog."),
    (CatalogCount::TokenRequests, "nilas_catalog_token_requests_total", "Requests for tokens."),
    (CatalogCount::Polls, "nilas_catalog_polls_total", "Table polls."),
    (
        CatalogCount::PollsUnchanged,
        "nilas_catalog_polls_unchanged_total",
        "Table polls that found no change.",
    ),
    (CatalogCount::Failures, "nilas_catalog_failures_total", "Catalog requests that failed."),
    (CatalogCount::Listings, "nilas_catalog_listings_total", "Listings of all tables."),
    (CatalogCount::TablesSeen, "nilas_catalog_tables_seen_total", "Tables seen with new metadata."),
    (
        CatalogCount::TablesGone,
        "nilas_catalog_tables_gone_total",
        "Tables that disappeared from the catalog.",
    ),
    (
        CatalogCount::CredentialsRenewed,
        "nilas_catalog_credentials_renewed_total",
        "Renewals of vended credentials.",
    ),
];
