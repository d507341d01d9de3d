//! The types that a setting can be read as. `kind` has already parsed and bounded each value, so a type that does not
//! fit its key is a bug.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, Network, Secret};
use nilas_catalog_client::RequestHeaders;
use nilas_ec::Durability;
use nilas_origin::Addressing;
use nilas_service::access::{Mode, TableChecks, Unproven};
use nilas_service::settings::{Prefetch, WriteAllocate};
use nilas_shards::RingChoice;
use nilas_shards::admission::AdmissionKind;
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::eviction::EvictionKind;
use tracing::level_filters::LevelFilter;

use crate::kind::{DECIMAL_SCALE, Kind, Value};
use crate::{DiskDevice, LogFormat, PeerAddress, QueryRole, SandboxMode, device};

pub(crate) trait FromValue: Sized {
    /// `None` if the value is of another kind, or is missing and this is not an `Option`.
    fn from_value(value: Option<&Value>) -> Option<Self>;
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Option<&Value>) -> Option<Self> {
        if value.is_none() { Some(None) } else { T::from_value(value).map(Some) }
    }
}

macro_rules! from_value {
    ($($type:ty: $pattern:pat => $typed:expr;)*) => {$(
        impl FromValue for $type {
            fn from_value(value: Option<&Value>) -> Option<Self> {
                if let $pattern = value? { $typed } else { None }
            }
        }
    )*};
}

from_value! {
    bool: Value::Boolean(boolean) => Some(*boolean);
    u64: Value::Count(number) | Value::Size(number) => Some(*number);
    usize: Value::Count(number) | Value::Size(number) => usize::try_from(*number).ok();
    u32: Value::Count(count) => u32::try_from(*count).ok();
    f64: Value::Decimal(scaled) => Some(*scaled as f64 / DECIMAL_SCALE);
    Duration: Value::Duration(duration) => Some(*duration);
    SocketAddr: Value::Address(address) => Some(*address);
    String: Value::Text(text) => Some(text.clone());
    Secret: Value::Secret(secret) => Some(secret.clone());
    PathBuf: Value::Path(path) => Some(path.clone());
    RequestHeaders: Value::Headers(headers) => Some(headers.clone());
    PeerAddress: Value::Text(text) => PeerAddress::parse(text);
    EvictionKind: Value::Text(name) => EvictionKind::named(name);
    AdmissionKind: Value::Text(name) => AdmissionKind::named(name);
    CarryOverKind: Value::Text(name) => CarryOverKind::named(name);
    Vec<String>: Value::Names(names) => Some(names.clone());
    Vec<Glob>: Value::Globs(globs) => Some(globs.clone());
    Vec<Network>: Value::Networks(networks) => Some(networks.clone());
    Vec<PeerAddress>: Value::Names(names) => names.iter().map(|name| PeerAddress::parse(name)).collect();
    Vec<DiskDevice>: Value::Names(items) => Some(items.iter().filter_map(|item| device::parse(item)).collect());
}

/// A type whose values are chosen by a word.
pub(crate) trait Choice {
    const KIND: Kind;
}

macro_rules! choices {
    ($($type:ident { $($word:literal => $variant:ident),* })*) => {$(
        impl Choice for $type {
            const KIND: Kind = Kind::Choice(&[$($word),*]);
        }

        from_value! {
            $type: Value::Text(word) => match word.as_str() {
                $($word => Some($type::$variant),)*
                _ => None,
            };
        }
    )*};
}

choices! {
    Addressing { "path" => Path, "virtual_host" => VirtualHost }
    Durability { "local" => Local, "quorum" => Quorum }
    LevelFilter { "error" => ERROR, "warn" => WARN, "info" => INFO, "debug" => DEBUG, "trace" => TRACE }
    LogFormat { "human" => Human, "json" => Json }
    Mode { "read_only" => ReadOnly, "read_write" => ReadWrite, "admin" => Admin }
    Prefetch { "off" => Off, "on" => On, "compactions" => On, "compactions-and-appends" => On }
    QueryRole { "all" => All, "query" => Query, "write" => Write }
    RingChoice { "auto" => Auto, "io_uring" => IoUring, "epoll" => Epoll }
    SandboxMode { "required" => Required, "auto" => Auto, "off" => Off }
    TableChecks { "none" => None, "vended" => Vended, "all" => All }
    Unproven { "deny" => Deny, "relay" => Relay }
    WriteAllocate { "off" => Off, "metadata" => Metadata, "all" => All }
}
