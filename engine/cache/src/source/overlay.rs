//! The hook for a layer between the cache and its origins, such as write-back. An overlay may hold newer data than the
//! origin, so it sees every request first, and either responds as the origin would or forwards the request.

use std::pin::Pin;
use std::rc::Rc;

use nilas_net::S3Error;
use nilas_origin::{OriginRequest, OriginResult};

/// One shard's overlay. It runs within the tasks of call handlers, so it must not call other shards through `Exchange`.
pub trait Overlay {
    /// Whether the request goes to [`Overlay::ask`] instead of the origin.
    fn wants(&self, request: &OriginRequest) -> bool;

    /// Why clients may not write a key, if it is the overlay's own. It cannot see the key of a POST form itself.
    fn refusal(&self, _bucket: &str, _key: &str) -> Option<S3Error> {
        None
    }

    /// Handles a request; `is_own` is as in [`super::Question`].
    fn ask(
        self: Rc<Self>,
        request: OriginRequest,
        is_own: bool,
    ) -> Pin<Box<dyn Future<Output = OriginResult>>>;
}
