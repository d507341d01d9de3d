//! Requests vended keys on behalf of clients that did not ask for them, so that they read through
//! the node. If the catalog vends no key, the client gets the response to its original request, so
//! whatever works without the proxy still works.
//!
//! Making clients ask for keys would break them on catalogs that cannot vend any. Never asking
//! would break the clients that have no key of their own.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use nilas_iceberg::catalog::{Envelope, Resource};
use nilas_net::percent::encode_query;
use serde_json::value::RawValue;

use super::Proxy;
use super::message::{ProxyError, Reply};
use crate::catalog::transport::Call;

const DELEGATION_HEADER: &str = "x-iceberg-access-delegation";
const VENDED: &str = "vended-credentials";
/// The proxy sets it as a default in `/v1/config`. Iceberg's Java library follows such defaults, and asks for no
/// delegation by itself. A client such as DuckDB does neither, so if it asks for none, it means that.
pub(super) const DEFAULT_HEADER: &str = "X-Nilas-Access-Delegation";
pub(super) const DEFAULT_VALUE: &str = "prefer-vended-credentials";

impl Proxy {
    /// Forwards a client's request. A request that changes the catalog is sent once, unmodified.
    pub(super) async fn send_preferring_keys(
        &self,
        call: &Call,
        resource: &Resource,
    ) -> Result<Reply, ProxyError> {
        if self.rewriter.is_none() || !accepts_keys(&call.headers) {
            return self.send(call).await;
        }
        match (resource, &call.method) {
            (Resource::Table(_) | Resource::TableAccess { .. }, &Method::GET)
            | (Resource::TableAccess { .. }, &Method::POST) => self.send_twice(call).await,
            (Resource::Tables(_), &Method::POST) if is_staged(&call.body) => {
                self.send_twice(call).await
            }
            (Resource::Tables(_), &Method::POST) => {
                let mut reply = self.send(call).await?;
                if reply.status().is_success()
                    && let Some(body) = self.add_keys(call, reply.body()).await
                {
                    *reply.body_mut() = body;
                }
                Ok(reply)
            }
            _ => self.send(call).await,
        }
    }

    /// Requests vended keys, and resends the original request if the response has none.
    async fn send_twice(&self, call: &Call) -> Result<Reply, ProxyError> {
        let first = match self.ask_for_keys(call.clone()).await {
            Some(reply)
                if reply.status() == StatusCode::NOT_MODIFIED || self.has_keys(reply.body()) =>
            {
                return Ok(reply);
            }
            first => first,
        };
        let second = self.send(call).await?;
        // Unity reserves the name of a staged table, so the first request may be the cause of a conflict.
        Ok(first.filter(|_| second.status() == StatusCode::CONFLICT).unwrap_or(second))
    }

    /// The response to a request for vended keys, unless it is an error.
    async fn ask_for_keys(&self, mut call: Call) -> Option<Reply> {
        call.headers.insert(DELEGATION_HEADER, HeaderValue::from_static(VENDED));
        self.send(&call).await.ok().filter(|reply| reply.status().as_u16() < 400)
    }

    fn has_keys(&self, body: &[u8]) -> bool {
        let (Some(rewriter), Ok(envelope)) = (&self.rewriter, Envelope::parse(body)) else {
            return false;
        };
        rewriter.applies(&envelope, envelope.table_folders().as_ref())
    }

    /// The response to a create or register, with the storage settings from a load of the new table.
    async fn add_keys(&self, call: &Call, created: &[u8]) -> Option<Bytes> {
        if self.has_keys(created) {
            return None;
        }
        let name: String = Envelope::parse(&call.body).ok()?.get("name").ok()?;
        let path = call.target.split('?').next()?.trim_end_matches('/');
        let mut target = format!("{}/tables/", path.rsplit_once('/')?.0).into_bytes();
        encode_query(name.as_bytes(), &mut target);
        let (target, body) = (String::from_utf8(target).ok()?, Bytes::new());
        let mut load = Call { method: Method::GET, target, body, ..call.clone() };
        load.headers.remove(CONTENT_TYPE);
        load.headers.remove("idempotency-key");
        let loaded = self.ask_for_keys(load).await.filter(|it| self.has_keys(it.body()))?;
        let loaded = Envelope::parse(loaded.body()).ok()?;
        let mut created = Envelope::parse(created).ok()?;
        if loaded.table_location()? != created.table_location()? {
            return None;
        }
        created.set("config", &loaded.properties("config").ok()?);
        let credentials: Vec<Box<RawValue>> = loaded.get("storage-credentials").ok()?;
        created.set("storage-credentials", &credentials);
        self.budget.adopt(created.encode()).ok()
    }
}

/// Whether a client would take vended keys, although it has not asked for those alone.
fn accepts_keys(headers: &HeaderMap) -> bool {
    match headers.get(DELEGATION_HEADER) {
        Some(modes) => modes.to_str().is_ok_and(|modes| modes.contains("remote-signing")),
        None => headers.contains_key(DEFAULT_HEADER),
    }
}

/// Whether a create only returns metadata, which a later commit makes a table.
fn is_staged(body: &[u8]) -> bool {
    Envelope::parse(body).and_then(|it| it.get("stage-create")).unwrap_or(false)
}
