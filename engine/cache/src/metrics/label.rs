//! The labels of metrics. Each is a small closed set, so a table of cells is an array, and no client can increase the
//! number of series.

macro_rules! labels {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $label:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$variant_doc])* $variant,)+ }

        impl $name {
            /// Every variant, in the order of its index.
            pub const ALL: &[$name] = &[$($name::$variant,)+];
            /// How many variants there are.
            pub const COUNT: usize = $name::ALL.len();

            /// The label's value in Prometheus text and JSON.
            pub fn label(self) -> &'static str {
                match self { $($name::$variant => $label,)+ }
            }

            /// The variant's index in a table with one cell per variant.
            #[inline]
            pub fn index(self) -> usize {
                self as usize
            }
        }
    };
}

labels! {
    /// The source of a response or of its bytes.
    Tier {
        /// The data store.
        Data = "data",
        /// The metadata store.
        Metadata = "metadata",
        /// The mapping alone: HEAD, 304, 412 and 416 responses, which need no object bytes.
        Mapping = "mapping",
        /// The cache device, for bytes that were not in memory.
        Disk = "disk",
        /// The origin: a fill's bytes as they arrive, and everything relayed.
        Origin = "origin",
        /// The node itself: refusals and errors.
        Node = "node",
        /// Another node's cache. What that node had to fetch counts as the origin's.
        Peer = "peer",
    }
}

labels! {
    /// The S3 operation, grouped coarsely enough that each group can have a histogram.
    Operation {
        /// GetObject.
        GetObject = "get_object",
        /// HeadObject.
        HeadObject = "head_object",
        /// PutObject and CopyObject.
        PutObject = "put_object",
        /// DeleteObject and DeleteObjects.
        DeleteObject = "delete_object",
        /// ListObjects, ListObjectsV2, ListObjectVersions.
        ListObjects = "list_objects",
        /// Every request of a multipart upload.
        MultipartUpload = "multipart_upload",
        /// Buckets: list, create, head, delete, sub-resources.
        Bucket = "bucket",
        /// Everything else, including malformed requests.
        Other = "other",
    }
}

labels! {
    /// The class of a status code.
    StatusClass {
        /// 1xx and numbers outside 200–599.
        Informational = "1xx",
        /// 2xx.
        Success = "2xx",
        /// 3xx.
        Redirection = "3xx",
        /// 4xx.
        ClientError = "4xx",
        /// 5xx.
        ServerError = "5xx",
    }
}

impl StatusClass {
    /// The class of `status`.
    #[inline]
    pub fn of(status: u16) -> StatusClass {
        match status / 100 {
            2 => StatusClass::Success,
            3 => StatusClass::Redirection,
            4 => StatusClass::ClientError,
            5 => StatusClass::ServerError,
            _ => StatusClass::Informational,
        }
    }
}

labels! {
    /// The cause of a failure. It is counted once, where the failure is handled.
    Failure {
        /// A request that is not HTTP or not S3, or over a limit.
        Malformed = "malformed",
        /// A signature, key or clock that was refused.
        Refused = "refused",
        /// A connection that lacked the required PROXY header, or came from an untrusted address.
        ProxyHeader = "proxy_header",
        /// A failed TLS handshake, an invalid record, or a client certificate that is no longer accepted.
        Tls = "tls",
        /// A body whose digest, checksum or chunk signature did not match.
        BodyCheck = "body_check",
        /// The client was too slow: PROXY header, head, body or keep-alive time-out.
        ClientTimeout = "client_timeout",
        /// A client that had stopped reading a response was disconnected, because other requests waited for its memory.
        ClientStalled = "client_stalled",
        /// The client disconnected before its response was complete.
        ClientGone = "client_gone",
        /// A relayed write whose outcome is unknown.
        WriteUnknown = "write_unknown",
        /// The origin could not be reached.
        OriginUnreachable = "origin_unreachable",
        /// The origin took too long.
        OriginTimeout = "origin_timeout",
        /// The origin aborted its response, or sent something other than it announced.
        OriginBroken = "origin_broken",
        /// A request that was rejected because a hard limit was reached.
        Overloaded = "overloaded",
        /// An internal error of the node.
        Internal = "internal",
    }
}

labels! {
    /// The scope of a purge.
    PurgeKind {
        /// One object.
        Key = "key",
        /// The objects under a key prefix.
        Prefix = "prefix",
        /// A bucket.
        Bucket = "bucket",
    }
}

labels! {
    /// How a fill ended.
    FillEnd {
        /// All requested bytes are cached.
        Complete = "complete",
        /// The origin failed, or the version could not be verified.
        Failed = "failed",
        /// No reader waited for the fill any more, or a write superseded it.
        Abandoned = "abandoned",
    }
}

labels! {
    /// The outcome of caching an upload.
    WriteAllocation {
        /// The upload was cached, as far as there was memory for it.
        Kept = "kept",
        /// The upload was too large, or there was no capacity for it or for the origin request that caching it needs.
        NoRoom = "no_room",
        /// The origin rejected the upload, or did not identify the resulting version.
        Refused = "refused",
        /// Another write to the key, or a purge, intervened.
        Overtaken = "overtaken",
        /// The origin did not confirm the version afterwards, or reported another one.
        Unproven = "unproven",
    }
}

labels! {
    /// The counters of the cache device.
    DiskCount {
        /// Reads that the device served.
        Hits = "hits",
        /// Bytes read.
        ReadBytes = "read_bytes",
        /// Bytes written.
        WrittenBytes = "written_bytes",
        /// Runs of bytes that were not stored, for lack of a buffer, a segment or memory.
        Refused = "refused",
        /// Runs of bytes that the admission policy declined.
        Unadmitted = "unadmitted",
        /// Bytes of objects under SSE-KMS that were not stored, because the device is not stated to be encrypted.
        WithheldBytes = "withheld_bytes",
        /// Bytes that the admission policy accepted.
        AdmittedBytes = "admitted_bytes",
        /// Records that were evicted.
        Evictions = "evictions",
        /// Segments that were emptied.
        Reclaimed = "reclaimed",
        /// Bytes that were copied out of reclaimed segments.
        CarriedBytes = "carried_bytes",
        /// Records that were damaged, and were dropped.
        Damaged = "damaged",
        /// Segments whose head or summary was damaged, or could not be read at the start.
        DamagedSegments = "damaged_segments",
        /// Reads that failed.
        ReadFailures = "read_failures",
        /// Reads that timed out.
        ReadTimeouts = "read_timeouts",
        /// Writes that failed.
        WriteFailures = "write_failures",
        /// Operations on the journal of mappings that timed out.
        JournalTimeouts = "journal_timeouts",
        /// Shards whose journal of mappings could not be written any more.
        JournalFailures = "journal_failures",
        /// Shards whose journal of mappings was full.
        JournalsFull = "journals_full",
        /// Segments that recovery has examined.
        RecoverySegments = "recovery_segments",
        /// Examined segments that were not sealed, and had to be scanned.
        RecoveryUnsealed = "recovery_unsealed",
        /// Examined segments that were damaged.
        RecoveryDamaged = "recovery_damaged",
        /// Records that recovery has found.
        RecoveryRecords = "recovery_records",
        /// The duration of recovery in microseconds; zero until it has ended.
        RecoveryMicros = "recovery_micros",
    }
}

labels! {
    /// The counters of the journal of mappings.
    JournalCount {
        /// Entries that were replayed at startup.
        Replayed = "replayed",
        /// Entries appended.
        Entries = "entries",
        /// Entries that were dropped because the journal's queue was full.
        Dropped = "dropped",
        /// Batches written.
        Batches = "batches",
        /// Syncs of the device.
        Syncs = "syncs",
        /// Completed checkpoints.
        Checkpoints = "checkpoints",
        /// Journals that have failed.
        Failed = "failed",
        /// Journals that were discarded as damaged at startup.
        Damaged = "damaged",
    }
}

labels! {
    /// Retries, hedges and circuit breaker transitions in requests to the origin.
    OriginEvent {
        /// A read was retried after a failure.
        Retry = "retry",
        /// A read was not retried, because the retry budget was exhausted.
        RetryRefused = "retry_refused",
        /// A read was sent a second time, because its first byte was slow.
        Hedge = "hedge",
        /// The second request got its response first.
        HedgeWon = "hedge_won",
        /// A body was interrupted, and its remainder was requested.
        Resume = "resume",
        /// The circuit breaker opened, because the origin kept failing.
        BreakerOpened = "breaker_opened",
        /// The circuit breaker closed, because the origin responds again.
        BreakerClosed = "breaker_closed",
    }
}

labels! {
    /// A resource with a hard limit. Those named `*_bytes` are measured in bytes, and the others are counts.
    Resource {
        /// The data store's arena.
        DataBytes = "data_bytes",
        /// The metadata store's arena.
        MetadataBytes = "metadata_bytes",
        /// The stores' tables: part of the two budgets above.
        IndexBytes = "index_bytes",
        /// The mappings' table.
        MappingBytes = "mapping_bytes",
        /// Areas of the cache device for data.
        DiskDataBytes = "disk_data_bytes",
        /// Areas of the cache device for metadata.
        DiskMetadataBytes = "disk_metadata_bytes",
        /// Areas of the cache device for mappings.
        DiskMappingBytes = "disk_mapping_bytes",
        /// Arena memory that is leased to sends.
        LeasedBytes = "leased_bytes",
        /// Arena memory that is reserved for fills in flight.
        FillBytes = "fill_bytes",
        /// Memory reserved for bodies in transit that are in no store.
        BufferBytes = "buffer_bytes",
        /// Slabs that hold TLS records being sent.
        TlsBytes = "tls_bytes",
        /// Memory reserved for origin responses in transit to the stores. Shard 0 reports it.
        OriginBytes = "origin_bytes",
        /// The device's tables and buffers in memory: part of the budgets of data and metadata.
        DiskTableBytes = "disk_table_bytes",
        /// Mappings held.
        Mappings = "mappings",
        /// Blocks that are at least partly on the cache device.
        DiskBlocks = "disk_blocks",
        /// Client connections.
        Connections = "connections",
        /// Calls between shards that await their reply.
        ExchangeCalls = "exchange_calls",
        /// Reads that wait for bytes in flight or for memory.
        WaitingReads = "waiting_reads",
        /// Origin requests in flight that look up versions.
        Flights = "flights",
    }
}

impl Resource {
    /// Whether the resource is measured in bytes.
    pub fn is_bytes(self) -> bool {
        self.label().ends_with("_bytes")
    }
}

labels! {
    /// The outcome of a request to a peer. After all but the first two, the read falls back to the origin.
    PeerOutcome {
        /// The peer served it.
        Served = "served",
        /// The peer passed on the origin's 403 or 404.
        Refused = "refused",
        /// The peer is not the owner and has not cached it, or has another version.
        Miss = "miss",
        /// The peer was at a limit.
        Busy = "busy",
        /// The peer could not get it from the origin.
        Failed = "failed",
        /// The connection failed.
        Unreachable = "unreachable",
        /// The peer was silent or took too long.
        Timeout = "timeout",
        /// It was not sent, because the peer's circuit breaker is open.
        Skipped = "skipped",
    }
}

labels! {
    /// Why a peer connection was refused.
    PeerRefusal {
        /// The nodes have different secrets.
        Secret = "secret",
        /// They speak different versions of the protocol.
        Version = "version",
        /// They have different origins.
        Origin = "origin",
        /// Another node was expected at the address.
        Name = "name",
        /// Two running nodes have the same name.
        Duplicate = "duplicate",
        /// The cluster has reached its maximum size.
        Full = "full",
        /// The other side sent plaintext or a malformed frame.
        Malformed = "malformed",
    }
}

labels! {
    /// The counters of the traffic between nodes.
    PeerCount {
        /// Object bytes received from peers.
        ReceivedBytes = "received_bytes",
        /// Object bytes sent to peers.
        SentBytes = "sent_bytes",
        /// Gossip messages sent.
        GossipSent = "gossip_sent",
        /// Starts and ends of writes and purges sent, once for each member.
        InvalidationsSent = "invalidations_sent",
        /// Writes that were relayed without a live member's acknowledgement, once for each such member.
        Unacknowledged = "unacknowledged",
        /// Times that missed invalidations could not be replayed.
        Gaps = "gaps",
    }
}
