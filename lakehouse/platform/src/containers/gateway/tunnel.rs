//! A WebSocket that is passed to a replica. It is a request in flight until it closes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures::future::select;
use http::request::Parts;
use http::{Request, StatusCode};
use http_body_util::Either;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};

use super::headers;
use super::listener::Client;
use super::upstream::{Reply, Target};
use crate::containers::Lease;
use crate::shared::error::{ErrorKind, Result};

/// How long one direction outlasts the other. A server that only sends may never notice that its client has left.
const HALF_CLOSED_TIME_MAX: Duration = Duration::from_secs(3);

/// Passes the handshake on, and then copies bytes.
pub(super) async fn open(
    client: Arc<Client>,
    target: Target,
    lease: Lease,
    mut head: Parts,
) -> Result<Response> {
    let Some(outer) = head.extensions.remove::<OnUpgrade>() else {
        return Err(ErrorKind::InvalidInput.error("a WebSocket needs HTTP/1.1"));
    };
    headers::add_upgrade(&mut head.headers);
    let request = Request::from_parts(head, Either::Right(Default::default()));
    let mut reply = target.send(&client.containers, lease, request).await?;
    if reply.response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return reply.into_response();
    }
    let inner = hyper::upgrade::on(&mut reply.response);
    let Reply { response, lease, .. } = reply;
    tokio::spawn(async move {
        let relay = async {
            if let Ok((outer, inner)) = tokio::try_join!(outer, inner) {
                copy_both(outer, inner).await;
            }
        };
        client.term.run_until_cancelled(relay).await;
        drop(lease);
    });
    Ok(response.map(|_| Body::empty()))
}

async fn copy_both(client: Upgraded, replica: Upgraded) {
    let (from_client, to_client) = split(TokioIo::new(client));
    let (from_replica, to_replica) = split(TokioIo::new(replica));
    let inward = pin!(copy(from_client, to_replica));
    let outward = pin!(copy(from_replica, to_client));
    let ((), remaining) = select(inward, outward).await.into_inner();
    let _ = tokio::time::timeout(HALF_CLOSED_TIME_MAX, remaining).await;
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let _ = tokio::io::copy(&mut from, &mut to).await;
    let _ = to.shutdown().await;
}
