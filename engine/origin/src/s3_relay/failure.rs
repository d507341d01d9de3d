//! The errors of an exchange with an endpoint. They read the same whether the control runtime or a shard has
//! the connection.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use nilas_net::incoming::ResponseError;

use super::endpoint::Endpoint;
use super::proxy::Proxy;
use crate::OriginError;

impl Endpoint {
    pub(super) fn unreachable(&self, cause: String) -> OriginError {
        OriginError::Unreachable { origin: self.to_string(), cause }
    }

    pub(super) fn no_response(&self, cause: &dyn Display) -> OriginError {
        OriginError::broken(format!(
            "the connection to {self} failed before a response arrived: {cause}"
        ))
    }

    /// The failure to receive a response head. After a valid status line, it is a fault of that response alone.
    pub(super) fn no_usable_head(&self, error: &io::Error) -> OriginError {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<ResponseError>()) {
            None | Some(ResponseError::BadStatusLine) => self.no_response(error),
            Some(error) => OriginError::malformed(format_args!("{error} (from {self})")),
        }
    }

    pub(super) fn interrupted(&self, cause: &dyn Display) -> OriginError {
        OriginError::broken(format!("the response from {self} was interrupted: {cause}"))
    }

    pub(super) fn connect_timed_out(&self, proxy: Option<&Proxy>, waited: Duration) -> OriginError {
        self.timed_out(proxy.map_or("connecting", |_| "connecting through the proxy"), waited)
    }

    pub(super) fn response_timed_out(&self, waited: Duration) -> OriginError {
        self.timed_out("waiting for the response", waited)
    }

    pub(super) fn body_timed_out(&self, waited: Duration) -> OriginError {
        self.timed_out("reading the response body", waited)
    }

    fn timed_out(&self, step: &'static str, waited: Duration) -> OriginError {
        OriginError::TimedOut { origin: self.to_string(), step, waited }
    }
}
