//! The keys of `[[wal]]`.
//! Each entry receives the WAL of one Postgres system.

use super::{Key, Kind, file_key, key};

#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    key("wal", "name", Kind::Text, None,
        "The stream's name, and its name in synchronous_standby_names: up to 63 lower-case letters, digits and \
         underscores. Needs [write_back]."),
    key("wal", "connection", Kind::Text, None,
        "A libpq connection string or URI, such as host=db1,db2 user=nilas sslrootcert=/etc/nilas/ca.pem. With \
         several hosts, the stream follows the primary. A string with a password is hidden like a secret."),
    key("wal", "password", Kind::Secret, None,
        "The user's password."),
    file_key("wal", "password_file"),
    key("wal", "slot", Kind::Text, None,
        "The physical replication slot, which is created if needed. Defaults to wal.name."),
    key("wal", "location", Kind::Text, None,
        "s3://BUCKET/PREFIX of the archive, at the layout's origin. Each database system needs one of its own."),
    key("wal", "durability", Kind::Choice(&["local", "quorum"]), Some("local"),
        "What an acknowledged commit survives. local: a crash or power loss. quorum: also the lost nodes that the \
         cluster tolerates. If it is not set: quorum in a cluster, and local while there is a single member.")
        .different_when_unset(),
];
