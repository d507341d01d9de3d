//! The settings and the status of one stream, which all threads share.
//! An entry exists whether or not its log is open on this node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nilas_ec::LogName;
use nilas_net::postgres::Host;

use super::log_name;
use crate::StreamSettings;
use crate::status::{Report, State, Status};

const STANDBY_WARNING: &str = "the server is a standby, so a primary that names this stream as \
    its synchronous standby cannot commit; list the primary among the hosts, or set \
    target_session_attrs=any if this is intended";

/// A `[[wal]]` entry or an attached stream.
pub(crate) struct Entry {
    pub(crate) settings: StreamSettings,
    pub(crate) log: LogName,
    /// Whether a request has added it, and not the configuration.
    pub(super) is_attached: bool,
    /// Used only on the home shard of the log, and never cleared.
    is_detaching: AtomicBool,
    status: Mutex<Status>,
    /// The server of the latest connection, and whether it is a standby.
    source: Mutex<Option<(String, bool)>>,
}

impl Entry {
    pub(super) fn new(settings: StreamSettings) -> Entry {
        Entry {
            log: log_name(&settings.location),
            is_attached: false,
            is_detaching: AtomicBool::new(false),
            status: Mutex::new(idle_status(&settings)),
            source: Mutex::default(),
            settings,
        }
    }

    pub(super) fn attached(settings: StreamSettings) -> Entry {
        Entry { is_attached: true, ..Entry::new(settings) }
    }

    /// Whether its stream only uploads.
    pub(crate) fn is_detaching(&self) -> bool {
        self.is_detaching.load(Relaxed)
    }

    pub(super) fn begin_detaching(&self) {
        self.is_detaching.store(true, Relaxed);
    }

    /// Whether it receives in the same way as another entry of its location.
    pub(super) fn is_like(&self, other: &Entry) -> bool {
        self.settings.name == other.settings.name
            && self.settings.slot == other.settings.slot
            && self.settings.durability == other.settings.durability
            && self.settings.connector.string == other.settings.connector.string
            && self.is_detaching() == other.is_detaching()
    }

    /// Logs each change of the server.
    pub(crate) fn set_source(&self, host: &Host, is_standby: bool) {
        let (source, stream) = (Some((host.to_string(), is_standby)), &self.settings.name);
        let mut known = self.source.lock().unwrap_or_else(PoisonError::into_inner);
        if *known != source {
            *known = source;
            match self.warning(is_standby) {
                Some(warning) => tracing::warn!(stream, "connected to {host}, but {warning}"),
                None => tracing::info!(stream, "connected to the {} {host}", role(is_standby)),
            }
        }
    }

    fn warning(&self, is_standby: bool) -> Option<&'static str> {
        (is_standby && self.settings.connector.string.target.is_none()).then_some(STANDBY_WARNING)
    }

    pub(super) fn report(&self) -> Report {
        let status = self.status().clone();
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (server, is_standby) = source.filter(|_| status.state == State::Streaming).unzip();
        let warning = self.warning(is_standby == Some(true));
        Report { status, server, server_role: is_standby.map(role), warning }
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs each new error once, and the return to streaming.
    pub(crate) fn set_state(&self, state: State, error: Option<&str>) {
        let (mut status, stream) = (self.status(), &self.settings.name);
        let before = std::mem::replace(&mut status.state, state);
        let is_new = status.error.as_deref() != error;
        match (error, state) {
            (Some(error), State::Stopped) if is_new => {
                tracing::error!(stream, "the WAL stream is stopped: {error}");
            }
            // The server of an attached stream is expected to stop.
            (Some(error), State::Connecting) if is_new && self.is_attached => {
                tracing::info!(stream, "no WAL is received: {error}");
            }
            (Some(error), _) if is_new => tracing::warn!(stream, "no WAL is received: {error}"),
            (None, State::Streaming)
                if is_new || !matches!(before, State::Streaming | State::Full) =>
            {
                tracing::info!(stream, "receiving WAL on timeline {}", status.timeline);
            }
            _ => {}
        }
        if is_new {
            status.error = error.map(str::to_owned);
        }
    }
}

fn role(is_standby: bool) -> &'static str {
    if is_standby { "standby" } else { "primary" }
}

pub(super) fn idle_status(settings: &StreamSettings) -> Status {
    let (name, location) = (settings.name.clone(), settings.location.to_string());
    Status { name, location, ..Status::default() }
}
