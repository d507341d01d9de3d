//! The keys of `[block]`.
//! Block devices are off unless `block.location` is set.

use super::{DAY, Key, Kind, MIB, SECOND, key};

#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    key("block", "location", Kind::Text, None,
        "s3://BUCKET/PREFIX under which block devices are stored. It must be the same on all nodes and at the \
         layout's origin, and only Nilas may write there. Needs [write_back]."),
    key("block", "listen", Kind::Address, None,
        "Address on which the devices are served over NBD, such as 127.0.0.1:10809. A non-loopback address requires \
         client certificates: block.client_ca_bundle, or those of [tls]."),
    key("block", "client_ca_bundle", Kind::Path, None,
        "A PEM file with the CAs of NBD clients, used instead of tls.client_ca_bundle. Each client of block.listen \
         then needs a certificate, and can use only the devices that it names. Needs tls.certificate."),
    key("block", "client_crl", Kind::Path, None,
        "A PEM file with the revocation lists of the CAs in block.client_ca_bundle."),
    key("block", "unix_socket", Kind::UnixPath, None,
        "Path of a Unix socket on which the devices are served over NBD, to the node's user and group."),
    key("block", "dirty_bytes", Kind::Size { min: 8 * MIB, max: 1 << 40 }, Some("256MiB"),
        "Memory for writes that have not reached the bucket and for their upload, shared by all devices of the node. \
         When it is full, writes wait."),
    key("block", "delete_delay", Kind::Duration { min_ns: SECOND, max_ns: 30 * DAY }, Some("10m"),
        "How long an object is kept after neither its device nor a snapshot needs it. Reads in progress and nilas \
         block export must finish within this time."),
];
