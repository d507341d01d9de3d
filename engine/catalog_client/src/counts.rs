//! The requests that the clients of one catalog have sent.
//! The node shows these counts; other processes ignore them.

use std::sync::atomic::AtomicU64;

/// Requests to one catalog.
#[derive(Default)]
pub struct RequestCounts {
    /// All requests except token requests.
    pub requests: AtomicU64,
    /// OAuth2 token requests.
    pub token_requests: AtomicU64,
}
