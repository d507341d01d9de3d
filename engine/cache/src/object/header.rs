//! The origin's response headers that this node generates itself instead of forwarding them.

/// Headers that the responding server sets, or that depend on the request.
const REGENERATED: [&str; 7] = [
    "content-length",
    "content-range",
    "date",
    "server",
    "x-amz-request-id",
    "x-amz-id-2",
    "alt-svc",
];

/// Whether the node must not forward a header of an origin response. `name` is in lower case.
pub(crate) fn is_told_anew(name: &str) -> bool {
    REGENERATED.contains(&name) || nilas_net::hop::is_hop_by_hop(name)
}
