//! The settings that `nilas-config` makes for the parts of the node. They are here, and not in those
//! parts, so that a process can read the configuration without being built with the node.

mod listener;
mod prices;
mod shares;
mod tables;
mod telemetry;

pub use listener::{ClientLimits, ProxyTrust, WriteAllocate};
pub use prices::{Prices, ServedReads};
pub use shares::{SHARE_RULES_MAX, ShareRule};
pub use tables::{HeatSettings, Prefetch, SAMPLE_BYTES, TablesSettings, WarmRule};
pub use telemetry::{
    QUEUED_RECORDS_MAX, QUEUED_SPANS_MAX, RECORD_BYTES, TelemetrySettings, TracingSettings,
    parse_headers,
};
