//! Extractors that authenticate the sender of a request.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;

use super::Workers;
use crate::error::{ApiError, ErrorKind, Result};
use crate::jobs::RunId;

/// The holder of an access key or of scoped credentials.
pub(crate) struct Caller {
    pub key: NodeKey,
    /// The attempt for which the credentials were issued. It may have ended since.
    pub run: Option<RunId>,
}

impl FromRequestParts<Arc<Workers>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, workers: &Arc<Workers>) -> Result<Caller> {
        let key = workers.platform.authenticate(&parts.headers)?;
        Ok(Caller { run: key.subject().and_then(RunId::parse), key })
    }
}

/// The holder of an unrestricted `admin` key. A deployment can grant itself any table, so nothing less may manage one.
pub(crate) struct Admin;

impl FromRequestParts<Arc<Workers>> for Admin {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, workers: &Arc<Workers>) -> Result<Admin> {
        let key = workers.platform.authenticate(&parts.headers)?;
        if !key.is_unrestricted() || key.mode() != Mode::Admin {
            return Err(ErrorKind::Forbidden.error(
                "this needs an access key with the mode admin that is not limited to buckets or \
                 prefixes",
            ));
        }
        Ok(Admin)
    }
}
