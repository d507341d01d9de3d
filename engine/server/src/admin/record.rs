//! Audit records of the admin port: refused requests, and purges, publications, drains and commands on stored
//! data with their callers. Reading leaves no record.

use axum::extract::ConnectInfo;
use axum::http::{Extensions, StatusCode};
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_cache::telemetry::audit::{Outcome, Record};

use super::listener::Peer;
use super::{AdminState, NodeView};

/// Records a request without the token or a session, or a failed sign-in.
pub(super) fn note_refused(state: &AdminState, peer: String, method: &str, path: &str) {
    let Some(node) = state.node.get() else { return };
    let record = Record::new("AdminPage", method, Outcome::Refused)
        .from(peer, "")
        .about(None, Some(path))
        .answered(StatusCode::UNAUTHORIZED.as_u16(), "");
    node.audit.write(record);
}

/// Records an order to purge, `what` where it was understood.
pub(super) fn note_purge(
    state: &AdminState,
    peer: String,
    what: Option<&Purge>,
    status: StatusCode,
) {
    let Some(node) = state.node.get() else { return };
    let (key, prefix) = match what.map(|what| &what.scope) {
        Some(PurgeScope::Key(key)) => (Some(key.as_str()), None),
        Some(PurgeScope::Prefix(prefix)) => (None, Some(prefix.as_str())),
        Some(PurgeScope::Bucket) | None => (None, None),
    };
    let outcome = match status {
        // Nothing was given to the shards.
        StatusCode::SERVICE_UNAVAILABLE => Outcome::Failed,
        status => Outcome::of(status.as_u16()),
    };
    let record = Record::new("Purge", "POST", outcome)
        .from(peer, "")
        .about(what.map(|what| what.bucket.as_str()), key)
        .under(prefix)
        .answered(status.as_u16(), "");
    node.audit.write(record);
}

/// Records an order to publish a table's heat.
pub(super) fn note_publish(node: &NodeView, peer: String, table: &str, status: StatusCode) {
    let record = Record::new("PublishHeat", "POST", Outcome::of(status.as_u16()))
        .from(peer, "")
        .about(None, Some(table))
        .answered(status.as_u16(), "");
    node.audit.write(record);
}

/// Records a request to drain this node.
pub(super) fn note_drain(state: &AdminState, peer: String, status: StatusCode) {
    let Some(node) = state.node.get() else { return };
    let outcome = if status.is_success() { Outcome::Done } else { Outcome::Failed };
    let record = Record::new("Drain", "POST", outcome).from(peer, "").answered(status.as_u16(), "");
    node.audit.write(record);
}

/// What a command on stored data is about.
#[derive(Default)]
pub(super) struct Subject {
    pub(super) bucket: Option<String>,
    pub(super) key: Option<String>,
    pub(super) prefix: Option<String>,
}

/// Records a command on stored data.
pub(super) fn note_command(
    state: &AdminState,
    peer: String,
    operation: &'static str,
    subject: &Subject,
    status: StatusCode,
) {
    note_request(state, peer, (operation, "POST"), subject, status);
}

/// The same for a request with any method.
pub(super) fn note_request(
    state: &AdminState,
    peer: String,
    (operation, method): (&'static str, &'static str),
    subject: &Subject,
    status: StatusCode,
) {
    let Some(node) = state.node.get() else { return };
    let record = Record::new(operation, method, Outcome::of(status.as_u16()))
        .from(peer, "")
        .about(subject.bucket.as_deref(), subject.key.as_deref())
        .under(subject.prefix.as_deref())
        .answered(status.as_u16(), "");
    node.audit.write(record);
}

/// Where a request comes from.
pub(super) fn peer_text(extensions: &Extensions) -> String {
    extensions.get::<ConnectInfo<Peer>>().map(|peer| peer.0.0.to_string()).unwrap_or_default()
}
