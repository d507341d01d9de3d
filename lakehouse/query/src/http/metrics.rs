//! `/metrics`: queries, their memory and spill space, searches and the caches, in the Prometheus text format.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, header};
use nilas_http::{AdminToken, metrics_refusal};
use nilas_service::exposition::{CONTENT_TYPE, Exposition};

use crate::lakehouse::CacheStatistics;
use crate::service::Service;

pub(super) async fn page(
    State(service): State<Arc<Service>>,
    Extension(admin_token): Extension<AdminToken>,
    headers: HeaderMap,
) -> Response {
    let listen = service.config.listen;
    if let Some(refusal) = metrics_refusal(&headers, &admin_token, "query.listen", listen) {
        return refusal;
    }
    let mut page = Exposition::default();
    write_queries(&mut page, &service);
    write_searches(&mut page, &service);
    write_caches(&mut page, &service.lakehouse.cache_statistics());
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page.into_text()).into_response()
}

fn write_queries(page: &mut Exposition, service: &Service) {
    let counts = service.admission.counts();
    page.counter("nilas_query_queries_total", "Queries, writes and uploads that were admitted.")
        .sample(&[], counts.admitted);
    page.gauge("nilas_query_running", "Queries that are running.").sample(&[], counts.running);
    page.gauge("nilas_query_queued", "Queries that wait for their turn.")
        .sample(&[], counts.queued);
    page.gauge("nilas_query_memory_bytes", "Memory in use, of query.memory_bytes.")
        .sample(&[], service.sessions.memory_bytes());
    page.gauge("nilas_query_spill_bytes", "Disk space in use, of query.spill_bytes.")
        .sample(&[], service.sessions.spill_bytes());
}

fn write_searches(page: &mut Exposition, service: &Service) {
    let counts = &service.searches.counters;
    let mut queries = page.counter("nilas_search_queries_total", "Vector searches, by method.");
    for (method, count) in
        [("index", &counts.indexed), ("exact", &counts.exact), ("streaming", &counts.streaming)]
    {
        queries.sample(&[("method", method)], count.load(Relaxed));
    }
    let help = "Index builds that made a new graph, extended one, or failed in the background.";
    let mut builds = page.counter("nilas_search_index_builds_total", help);
    for (outcome, count) in [
        ("full", &counts.full_builds),
        ("extended", &counts.extensions),
        ("failed", &counts.failed_builds),
    ] {
        builds.sample(&[("outcome", outcome)], count.load(Relaxed));
    }
    page.counter(
        "nilas_search_damaged_indexes_total",
        "Stored indexes that were damaged or missing.",
    )
    .sample(&[], counts.damaged_indexes.load(Relaxed));
}

fn write_caches(page: &mut Exposition, caches: &[CacheStatistics]) {
    let mut counter = |name: &'static str, help: &str, value: fn(&CacheStatistics) -> u64| {
        let mut family = page.counter(name, help);
        caches.iter().for_each(|cache| family.sample(&[("cache", cache.name)], value(cache)));
    };
    counter("nilas_query_cache_hits_total", "Lookups that needed no load.", |it| it.hits);
    counter("nilas_query_cache_misses_total", "Lookups that needed a load.", |it| it.misses);
    let help = "Entries that were removed for lack of space or because of their age.";
    counter("nilas_query_cache_evictions_total", help, |it| it.evictions);
    let help = "Conditional requests for entries that were no longer fresh.";
    counter("nilas_query_cache_revalidations_total", help, |it| it.revalidations);
    let mut sizes = page.gauge("nilas_query_cache_size_bytes", "Memory that the entries take.");
    caches.iter().for_each(|cache| sizes.sample(&[("cache", cache.name)], cache.size_bytes));
}
