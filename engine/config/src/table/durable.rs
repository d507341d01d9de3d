//! `[cluster]`, and what it stores durably: `[write_back]`, `[[wal]]` and `[block]`.
//! Each struct is read only if its section is in use and valid, so required keys are not optional.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::MIB;
use nilas_ec::Durability;
use nilas_service::tls::TlsSettings;

use super::{DAY, DiskConfig, Kind, SECOND, UnixSocketConfig, key, tls};
use crate::typed::Choice;
use crate::validate::Stores;
use crate::{ClusterSecrets, PeerAddress, Settings};

section! {
    #[derive(Clone, Debug)]
    struct ClusterConfig from cluster(settings: &Settings, stores: Stores<'_>, secrets: ClusterSecrets) {
        listen: SocketAddr = key(Kind::Address, None,
            "Address on which the node accepts connections from other members. Setting it and cluster.secret_file makes \
             the node a member of a cluster.");
        seeds: Vec<PeerAddress> = key(Kind::Hosts, Some(""),
            "Nodes through which to join, at most 256; the list may include this node. The port defaults to that of \
             cluster.listen. All addresses of a DNS name are used, and names are resolved again every 30s.")
            .reloadable();
        secret_file: PathBuf = key(Kind::Path, None,
            "A file whose first line is the secret that all members share: 32 or more random characters. An optional \
             second line is another secret to accept during a rotation.").reloadable();
        name: Option<String> = key(Kind::Text, None,
            "The node's unique name, in printable ASCII without spaces. It decides which keys the node owns, so keep it \
             across restarts. Defaults to the host name and the port of cluster.listen, as host:port.");
        advertise: Option<PeerAddress> = key(Kind::Host, None,
            "Where other members reach this node; a DNS name is resolved once, at startup. Defaults to cluster.listen, \
             with 0.0.0.0 or :: replaced by the local address of the first connection with a member.");
        zone = key(Kind::Text, Some(""),
            "The node's availability zone or rack: up to 63 letters, digits, dots, hyphens and underscores. Reads stay \
             within a zone, and durable data is spread over the zones. Empty: no zone.");
        weight = key(Kind::Size { min: 0, max: 1 << 50 }, None,
            "The node's share of the keys, relative to the other members' weights. Defaults to disk.data_bytes, or to \
             cache.data_bytes without a cache device. 0: the node uses the cluster but owns no keys.");
        peer_timeout: Duration = key(Kind::Duration { min_ns: SECOND / 100, max_ns: 60 * SECOND }, Some("500ms"),
            "How long a member may be silent before a read goes to the origin instead, or a write proceeds without its \
             acknowledgement.");
        warm_window: Duration = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("10m"),
            "How long a node that has gained keys asks their previous owner before the origin, and how long a drained \
             node keeps running to serve such requests.");
    }
    computed {
        /// The content of `secret_file`.
        secrets: ClusterSecrets = secrets;
        zone: Option<String> = Some(settings.read::<String>(cluster::zone)).filter(|zone| !zone.is_empty());
        /// The node's weight in placement, in bytes.
        weight: u64 = settings.read::<Option<u64>>(cluster::weight)
            .unwrap_or(stores.disk.map_or(stores.cache.data_bytes, DiskConfig::all_data_bytes));
    }
}

section! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct WriteBackConfig from write_back(settings: &Settings, layout_bucket: &str, layout_key: &str) {
        path: PathBuf = key(Kind::Path, None,
            "The store for writes that have not reached the origin: a file, a block device, or an existing directory in \
             which the file nilas.store is created. Once used, it is never reformatted. Write-back needs path, bytes \
             and layout, and starts with nilas write-back enable.");
        bytes: u64 = key(Kind::Size { min: 256 * MIB, max: 1 << 50 }, None,
            "The size of a new store, which is allocated at once. A store that has been used keeps its size.");
        layout = key(Kind::Text, None,
            "BUCKET/KEY or s3://BUCKET/KEY of the layout object, which records the policies and where their data is. It \
             must be the same on all nodes, and only Nilas may write it. Policies need it at an S3 origin.");
        stop_timeout = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("50s"),
            "How long after the signal a stopping node goes on uploading and handing over, until nothing depends on its \
             store. Raise it if a stop erases the disk, and give the process 30 s more before it is killed.");
    }
    computed {
        /// The bucket of the layout object. Its origin is S3.
        layout_bucket: String = layout_bucket.to_owned();
        layout_key: String = layout_key.to_owned();
    }
}

section! {
    wal {
        name = key(Kind::Text, None,
            "The stream's name, and its name in synchronous_standby_names: up to 63 lower-case letters, digits and \
             underscores. Needs [write_back].");
        connection = key(Kind::Text, None,
            "A libpq connection string or URI, such as host=db1,db2 user=nilas sslrootcert=/etc/nilas/ca.pem. With \
             several hosts, the stream follows the primary. A string with a password is hidden like a secret.");
        password | password_file = key(Kind::Secret, None,
            "The user's password.");
        slot = key(Kind::Text, None,
            "The physical replication slot, which is created if needed. Defaults to wal.name.");
        location = key(Kind::Text, None,
            "s3://BUCKET/PREFIX of the archive, at the layout's origin. Each database system needs one of its own.");
        durability = key(Durability::KIND, Some("local"),
            "What an acknowledged commit survives. local: a crash or power loss. quorum: also the lost nodes that the \
             cluster tolerates. If it is not set: quorum in a cluster, and local while there is a single member.")
            .different_when_unset();
    }
}

section! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct BlockConfig from block(settings: &Settings, bucket: &str, prefix: &str) {
        location = key(Kind::Text, None,
            "s3://BUCKET/PREFIX under which block devices are stored. It must be the same on all nodes and at the \
             layout's origin, and only Nilas may write there. Needs [write_back].");
        listen: Option<SocketAddr> = key(Kind::Address, None,
            "Address on which the devices are served over NBD, such as 127.0.0.1:10809. A non-loopback address requires \
             client certificates: block.client_ca_bundle, or those of [tls].");
        client_ca_bundle = key(Kind::Path, None,
            "A PEM file with the CAs of NBD clients, used instead of tls.client_ca_bundle. Each client of block.listen \
             then needs a certificate, and can use only the devices that it names. Needs tls.certificate.");
        client_crl = key(Kind::Path, None,
            "A PEM file with the revocation lists of the CAs in block.client_ca_bundle.");
        unix_socket = key(Kind::UnixPath, None,
            "Path of a Unix socket on which the devices are served over NBD, to the node's user and group.");
        dirty_bytes: u64 = key(Kind::Size { min: 8 * MIB, max: 1 << 40 }, Some("256MiB"),
            "Memory for writes that have not reached the bucket and for their upload, shared by all devices of the node. \
             When it is full, writes wait.");
        delete_delay: Duration = key(Kind::Duration { min_ns: SECOND, max_ns: 30 * DAY }, Some("10m"),
            "How long an object is kept after neither its device nor a snapshot needs it. Reads in progress and nilas \
             block export must finish within this time.");
    }
    computed {
        /// The bucket of the devices. Its origin is S3.
        bucket: String = bucket.to_owned();
        /// Their common prefix, which ends in a slash.
        prefix: String = format!("{prefix}/");
        unix_socket: Option<UnixSocketConfig> = settings.read::<Option<PathBuf>>(block::unix_socket)
            .map(|path| UnixSocketConfig { path, mode: 0o660 });
        /// The TLS settings of `listen`, if they differ from those of the S3 port.
        tls: Option<TlsSettings> = settings.is_set(block::client_ca_bundle).then(|| TlsSettings {
            client_ca_bundle: settings.read(block::client_ca_bundle),
            client_crl: settings.read(block::client_crl),
            requires_client_certificate: true,
            ..tls(settings)
        });
    }
}
