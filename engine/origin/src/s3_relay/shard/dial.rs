//! Opens a shard's connection: TCP to one of the host's addresses, the proxy's tunnel where the environment names
//! a proxy, and TLS.

use std::sync::Arc;

use http::header::HOST;
use http::{HeaderMap, HeaderValue, Method};
use nilas_net::tls::Session;
use nilas_shards::Reactor;

use super::stream::Stream;
use super::{Connection, encode, round_trip};
use crate::s3_relay::connector::CONNECT_TIME_MAX;
use crate::s3_relay::dialer::connect_any;
use crate::s3_relay::environment;
use crate::s3_relay::proxy::Proxy;
use crate::s3_relay::trust::ClientTrust;
use crate::{Endpoint, OriginError, S3Relay};

pub(super) async fn open(
    reactor: &Reactor,
    relay: &S3Relay,
    endpoint: &Endpoint,
) -> Result<Connection, OriginError> {
    let proxy = environment::proxy_for(endpoint)?;
    let opening = async {
        let mut stream = match proxy {
            Some(proxy) => through_proxy(reactor, relay, proxy, endpoint).await?,
            None => dial(reactor, relay, endpoint).await?,
        };
        if endpoint.is_tls {
            secure(&mut stream, endpoint, relay.pool.connector.trust()).await?;
        }
        Ok(stream)
    };
    let opened = reactor.timeout(CONNECT_TIME_MAX, opening).await;
    let opened = opened.map_err(|_| endpoint.connect_timed_out(proxy, CONNECT_TIME_MAX))?;
    let stream = opened.map_err(|cause| endpoint.unreachable(cause))?;
    Ok(Connection {
        stream,
        endpoint: endpoint.clone(),
        forwarder: proxy.filter(|_| !endpoint.is_tls),
    })
}

async fn dial(reactor: &Reactor, relay: &S3Relay, endpoint: &Endpoint) -> Result<Stream, String> {
    let addresses = relay.pool.connector.resolver.addresses(endpoint).await?;
    let socket = connect_any(&addresses, |it| reactor.connect(it), |it| reactor.sleep(it)).await;
    socket.map(Stream::new).map_err(|error| error.to_string())
}

/// A tunnel to a TLS endpoint; for a plain one, the connection to the proxy itself.
async fn through_proxy(
    reactor: &Reactor,
    relay: &S3Relay,
    proxy: &Proxy,
    endpoint: &Endpoint,
) -> Result<Stream, String> {
    let mut stream =
        dial(reactor, relay, &proxy.endpoint).await.map_err(|it| proxy.failure(&it))?;
    if proxy.endpoint.is_tls {
        let secured = secure(&mut stream, &proxy.endpoint, ClientTrust::of_proxies()).await;
        secured.map_err(|cause| proxy.failure(&cause))?;
    }
    if !endpoint.is_tls {
        return Ok(stream);
    }
    let authority = endpoint.host_and_port();
    let host = HeaderValue::from_str(&authority).map_err(|error| proxy.failure(&error))?;
    let mut headers = HeaderMap::from_iter([(HOST, host)]);
    proxy.add_headers(&mut headers, false);
    let request = encode(&Method::CONNECT, &authority, &headers);
    let response = round_trip(&mut stream, request, false).await;
    let status = response.map_err(|error| proxy.failure(&error))?.status();
    if !status.is_success() {
        return Err(proxy.refusal(status));
    }
    // Such bytes would be treated as the origin's, although TLS has not authenticated them.
    if !stream.input().is_empty() {
        return Err(proxy.failure(&"it sent bytes into the tunnel before the TLS handshake"));
    }
    Ok(stream)
}

async fn secure(
    stream: &mut Stream,
    endpoint: &Endpoint,
    trust: ClientTrust<'_>,
) -> Result<(), String> {
    let session = Session::connect_to_host(Arc::clone(trust.config), &endpoint.host);
    let session = session.map_err(|error| error.to_string())?;
    stream.secure(session).await.map_err(|error| trust.explain(&error))
}
