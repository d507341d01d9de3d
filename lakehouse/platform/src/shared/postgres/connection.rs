//! Turns a connection string into the settings of `tokio-postgres`. Its own parser cannot verify a server, so the string
//! and the TLS settings mean what they do for WAL streaming.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use nilas_net::postgres::{ConnectionString, Requirement, Roots, Ssl, SslMode};
use nilas_net::tls::ClientConfig;
use nilas_net::tls::libpq::{Authorities, Identity, client_config, end_point_hash};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{Config, Socket, config};
use tokio_rustls::TlsConnector;

/// The job queue relies on each statement seeing the latest commits. The timeout frees the locks of a frozen process.
const SESSION: &str = "-c search_path=nilas -c default_transaction_isolation=read\\ committed \
    -c idle_in_transaction_session_timeout=30s -c client_min_messages=warning";
/// With a server's `off`, a crash would lose accepted events unnoticed. The string's own options can override this.
const DURABLE: &str = "-c synchronous_commit=on";
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// An idle process sends no statement, so only TCP can notice that the server is gone.
const KEEPALIVE: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Where and how to connect.
pub(super) struct Target {
    pub config: Config,
    pub tls: Tls,
}

impl Target {
    /// Reads the certificates that the string names. No error quotes the string.
    pub(crate) fn parse(text: &str) -> Result<Target, String> {
        let parsed = text.parse::<ConnectionString>();
        let string =
            parsed.map_err(|it| format!("platform.postgres has {}; {}", it.problem, it.cure))?;
        if string.passfile.is_some() || string.login_methods.is_some() {
            return Err("platform.postgres supports neither passfile nor require_auth; remove \
                        them, and put the password into the URL"
                .to_owned());
        }
        let tls = tls_config(&string.ssl).map_err(|cause| format!("platform.postgres: {cause}"))?;
        Ok(Target { config: settings(&string), tls: Tls { config: tls, host: String::new() } })
    }
}

fn settings(string: &ConnectionString) -> Config {
    let mut settings = Config::new();
    for host in &string.hosts {
        settings.host(&host.name).port(host.port);
        if let Some(address) = host.address {
            settings.hostaddr(address);
        }
    }
    if let Some(password) = &string.password {
        settings.password(password.expose());
    }
    if string.hosts.len() > 1 {
        settings.target_session_attrs(config::TargetSessionAttrs::ReadWrite);
    }
    if string.ssl.is_direct {
        settings.ssl_negotiation(config::SslNegotiation::Direct);
    }
    let is_local = string.hosts.iter().all(|host| host.socket_path().is_some());
    settings
        .user(&string.user)
        .dbname(string.database.as_ref().unwrap_or(&string.user))
        .application_name(string.application_name.as_deref().unwrap_or("nilas-platform"))
        .options(format!("{DURABLE} {} {SESSION}", string.options.as_deref().unwrap_or_default()))
        .connect_timeout(string.connect_timeout.unwrap_or(CONNECT_TIME_MAX))
        .keepalives_idle(KEEPALIVE)
        .keepalives_interval(KEEPALIVE)
        .tcp_user_timeout(SILENCE_MAX)
        .ssl_mode(match string.ssl.mode {
            _ if is_local => config::SslMode::Disable,
            SslMode::Disable => config::SslMode::Disable,
            SslMode::Allow | SslMode::Prefer => config::SslMode::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => config::SslMode::Require,
        })
        .channel_binding(match string.channel_binding {
            Requirement::Disable => config::ChannelBinding::Disable,
            Requirement::Prefer => config::ChannelBinding::Prefer,
            Requirement::Require => config::ChannelBinding::Require,
        });
    settings
}

fn tls_config(ssl: &Ssl) -> Result<Arc<ClientConfig>, String> {
    let read = |path: &Path| {
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
    };
    let revoked = ssl.crl.as_deref().map(read).transpose()?;
    let authorities = ssl.roots.as_ref().map(|roots| match roots {
        Roots::File(path) => Authorities::from_pem(&read(path)?, revoked.as_deref()),
        Roots::System => Authorities::from_store(
            rustls_native_certs::load_native_certs().certs,
            revoked.as_deref(),
        ),
    });
    let identity = ssl.identity.as_ref();
    let identity = identity.map(|(chain, key)| Identity::from_pem(&read(chain)?, &read(key)?));
    client_config(ssl, authorities.transpose()?, identity.transpose()?)
}

/// Connects `tokio-postgres` to rustls.
#[derive(Clone)]
pub(super) struct Tls {
    config: Arc<ClientConfig>,
    host: String,
}

impl MakeTlsConnect<Socket> for Tls {
    type Stream = Encrypted;
    type TlsConnect = Tls;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Tls> {
        Ok(Tls { config: Arc::clone(&self.config), host: host.to_owned() })
    }
}

impl TlsConnect<Socket> for Tls {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Encrypted>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let name = self.host.try_into().map_err(io::Error::other)?;
            TlsConnector::from(self.config).connect(name, socket).await.map(Encrypted)
        })
    }
}

pub(super) struct Encrypted(tokio_rustls::client::TlsStream<Socket>);

impl TlsStream for Encrypted {
    fn channel_binding(&self) -> ChannelBinding {
        let chain = self.0.get_ref().1.peer_certificates().unwrap_or_default();
        let hash = chain.first().and_then(|certificate| end_point_hash(certificate));
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
