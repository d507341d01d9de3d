//! The status of a catalog and each of its tables: counters, the last success and the last error.
//! The watcher writes it, and the admin pages and metrics read it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nilas_base::UnixMillis;
use nilas_catalog_client::counts::RequestCounts;
use nilas_iceberg::catalog::TableName;

use super::proxy::{ProxyStats, ProxyStatus};
use super::trouble::is_login_failure;

/// The counters of a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogCount {
    /// Requests to the catalog, excluding token requests.
    Requests,
    TokenRequests,
    /// Polls of a table.
    Polls,
    /// Polls that the catalog responded to with 304.
    PollsUnchanged,
    /// Failed listings, polls and credential renewals.
    Failures,
    /// Finished listings, including partial ones.
    Listings,
    /// Tables seen with new metadata.
    TablesSeen,
    /// Tables that have disappeared from the catalog.
    TablesGone,
    /// Renewals that returned different credentials.
    CredentialsRenewed,
    /// Hints that were queued.
    HintsTaken,
    /// Hints for a table that was already queued.
    HintsRepeated,
    /// Hints that were dropped because the queue was full.
    HintsDropped,
}

impl CatalogCount {
    /// All counters, in declaration order.
    pub const ALL: [CatalogCount; 12] = [
        CatalogCount::Requests,
        CatalogCount::TokenRequests,
        CatalogCount::Polls,
        CatalogCount::PollsUnchanged,
        CatalogCount::Failures,
        CatalogCount::Listings,
        CatalogCount::TablesSeen,
        CatalogCount::TablesGone,
        CatalogCount::CredentialsRenewed,
        CatalogCount::HintsTaken,
        CatalogCount::HintsRepeated,
        CatalogCount::HintsDropped,
    ];

    /// The counter's name on the admin pages.
    pub fn label(self) -> &'static str {
        match self {
            CatalogCount::Requests => "requests",
            CatalogCount::TokenRequests => "token_requests",
            CatalogCount::Polls => "polls",
            CatalogCount::PollsUnchanged => "polls_unchanged",
            CatalogCount::Failures => "failures",
            CatalogCount::Listings => "listings",
            CatalogCount::TablesSeen => "tables_seen",
            CatalogCount::TablesGone => "tables_gone",
            CatalogCount::CredentialsRenewed => "credentials_renewed",
            CatalogCount::HintsTaken => "hints_taken",
            CatalogCount::HintsRepeated => "hints_repeated",
            CatalogCount::HintsDropped => "hints_dropped",
        }
    }
}

/// The time and message of the last error.
pub(crate) type LastError = Option<(UnixMillis, String)>;

/// The status of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableStatus {
    /// The time of the last successful request.
    pub last_success: Option<UnixMillis>,
    /// The last error since that success.
    pub last_error: LastError,
    /// The number of consecutive failures.
    pub failures: u64,
}

/// The status of a catalog at one moment.
#[derive(Clone, Debug, Default)]
pub struct CatalogSnapshot {
    pub name: Arc<str>,
    /// The catalog's base URL.
    pub url: Arc<str>,
    /// Counters, in the order of [`CatalogCount::ALL`].
    pub counts: [u64; CatalogCount::ALL.len()],
    /// The time of the last successful request.
    pub last_success: Option<UnixMillis>,
    /// The last error since that success.
    pub last_error: LastError,
    /// The time of the last listing, complete or partial.
    pub listed_at: Option<UnixMillis>,
    /// The number of namespaces in the last listing.
    pub namespaces: usize,
    /// The number of views in the last listing.
    pub views: usize,
    /// The errors of the last listing.
    pub listing_troubles: Vec<String>,
    /// The status of each watched table.
    pub tables: BTreeMap<TableName, TableStatus>,
    /// Its proxy's counters, if it has one.
    pub proxy: Option<ProxyStats>,
}

impl CatalogSnapshot {
    pub fn count(&self, what: CatalogCount) -> u64 {
        self.counts[what as usize]
    }

    /// Whether there has been a listing, and the last one was complete.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed_at.is_some() && self.listing_troubles.is_empty()
    }
}

/// The status of one catalog.
pub(super) struct CatalogStatus {
    counts: [AtomicU64; CatalogCount::ALL.len()],
    shown: Mutex<CatalogSnapshot>,
    pub(super) requests: Arc<RequestCounts>,
    pub(super) proxy: ProxyStatus,
}

impl CatalogStatus {
    pub(super) fn new(name: &str, url: &str) -> CatalogStatus {
        let (name, url) = (name.into(), url.into());
        let shown = CatalogSnapshot { name, url, ..CatalogSnapshot::default() };
        CatalogStatus {
            counts: Default::default(),
            shown: Mutex::new(shown),
            requests: Arc::default(),
            proxy: ProxyStatus::new(),
        }
    }

    pub(super) fn count(&self, what: CatalogCount) {
        self.counts[what as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Locks the status for an update.
    pub(super) fn shown(&self) -> MutexGuard<'_, CatalogSnapshot> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a successful request.
    pub(super) fn succeeded(&self, table: Option<&TableName>, now: UnixMillis) {
        let mut shown = self.shown();
        (shown.last_success, shown.last_error) = (Some(now), None);
        if let Some(status) = table.and_then(|table| shown.tables.get_mut(table)) {
            *status = TableStatus { last_success: Some(now), ..TableStatus::default() };
        }
    }

    /// Records a failed request. True if it is worth a warning: it is the first since a success, or
    /// the first login failure after errors of another kind.
    pub(super) fn failed(&self, table: Option<&TableName>, cause: &str, now: UnixMillis) -> bool {
        self.count(CatalogCount::Failures);
        let mut shown = self.shown();
        let is_news = |last: &LastError| {
            last.as_ref().is_none_or(|(_, last)| is_login_failure(cause) && !is_login_failure(last))
        };
        let mut is_first = is_news(&shown.last_error);
        shown.last_error = Some((now, cause.to_owned()));
        if let Some(status) = table.and_then(|table| shown.tables.get_mut(table)) {
            is_first &= is_news(&status.last_error);
            status.last_error = Some((now, cause.to_owned()));
            status.failures += 1;
        }
        is_first
    }

    /// Returns a copy of the status, with current counters.
    pub(super) fn snapshot(&self) -> CatalogSnapshot {
        let mut snapshot = self.shown().clone();
        snapshot.proxy = self.proxy.stats();
        for (number, count) in self.counts.iter().enumerate() {
            snapshot.counts[number] = count.load(Ordering::Relaxed);
        }
        let RequestCounts { requests, token_requests, .. } = &*self.requests;
        snapshot.counts[CatalogCount::Requests as usize] += requests.load(Ordering::Relaxed);
        snapshot.counts[CatalogCount::TokenRequests as usize] +=
            token_requests.load(Ordering::Relaxed);
        snapshot
    }
}
