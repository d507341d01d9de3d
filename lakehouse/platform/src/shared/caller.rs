//! Extractors that authenticate the sender of a request.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use deadpool_postgres::GenericClient;
use http::request::Parts;
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;

use crate::shared::credentials::{self, ReplicaId, RunId};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::{HasContext, registry};

/// The holder of an access key or of scoped credentials.
pub(crate) struct Caller {
    pub key: NodeKey,
    /// The attempt for which the credentials were issued. It may have ended since.
    pub run: Option<RunId>,
    /// The same for a container's replica.
    pub replica: Option<ReplicaId>,
}

impl Caller {
    /// The deployment of a run or replica.
    pub(crate) fn deployment(&self) -> Option<&str> {
        match (&self.run, &self.replica) {
            (Some(run), _) => Some(&run.deployment),
            (None, Some(replica)) => Some(&replica.deployment),
            (None, None) => None,
        }
    }

    /// Refuses an attempt that has ended, and a replica of a container that is no longer deployed. In a transaction,
    /// an attempt stays the current one until the commit. `action` completes "it cannot".
    pub(crate) async fn require_live(
        &self,
        client: &impl GenericClient,
        action: &str,
    ) -> Result<()> {
        let cause = match (&self.run, &self.replica) {
            (Some(run), _) if !credentials::is_live(client, run).await? => "attempt has ended",
            (_, Some(replica)) if !registry::is_container(client, &replica.deployment).await? => {
                "container is not deployed"
            }
            _ => return Ok(()),
        };
        Err(ErrorKind::Forbidden.error(format!("this token's {cause}, so it cannot {action}")))
    }
}

impl<S: HasContext> FromRequestParts<Arc<S>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<S>) -> Result<Caller> {
        let key = state.context().platform.authenticate(&parts.headers)?;
        let subject = key.subject().unwrap_or_default();
        Ok(Caller { run: RunId::parse(subject), replica: ReplicaId::parse(subject), key })
    }
}

/// The holder of an unrestricted `admin` key. A deployment can grant itself any table, so nothing less may manage one.
pub(crate) struct Admin;

impl<S: HasContext> FromRequestParts<Arc<S>> for Admin {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<S>) -> Result<Admin> {
        Admin::require(&state.context().platform.authenticate(&parts.headers)?)
    }
}

impl Admin {
    pub(crate) fn require(key: &NodeKey) -> Result<Admin> {
        if !key.is_unrestricted() || key.mode() != Mode::Admin {
            return Err(ErrorKind::Forbidden.error(
                "this needs an access key with the mode admin that is not limited to buckets or \
                 prefixes",
            ));
        }
        Ok(Admin)
    }
}
