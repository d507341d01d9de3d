//! libpq's connection strings and password files, without I/O. The formats are in the PostgreSQL manual, under "Connection
//! Strings" and "The Password File". `syntax` splits a string into settings, and `settings` gives them their meaning.
//! No error quotes its input: a password with a missing quote or escape can end up in any part of a string.

mod passfile;
mod settings;
mod syntax;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::Secret;

pub use passfile::find_password;

/// A parsed connection string. [`str::parse`] accepts the `keyword=value` form and URIs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionString {
    /// At least one, in the order in which they are tried.
    pub hosts: Vec<Host>,
    /// The role.
    pub user: String,
    pub password: Option<Secret>,
    /// The password file, used if there is no password.
    pub passfile: Option<PathBuf>,
    /// `dbname`, which only selects lines of the password file.
    pub database: Option<String>,
    /// The name under which the server lists the connection.
    pub application_name: Option<String>,
    /// Command-line options for the server process.
    pub options: Option<String>,
    /// The limit on connecting and logging in, for each address.
    pub connect_timeout: Option<Duration>,
    /// `target_session_attrs`; `None` for a single host without it.
    pub target: Option<Target>,
    /// The `ssl` settings.
    pub ssl: Ssl,
    /// Whether SCRAM is bound to the server's certificate.
    pub channel_binding: Requirement,
    /// The login methods that `require_auth` allows; `None` without it.
    pub login_methods: Option<Vec<&'static str>>,
}

/// One server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// A DNS name, an IP address, or the directory of a Unix socket.
    pub name: String,
    /// `hostaddr`, which replaces the lookup of the name.
    pub address: Option<IpAddr>,
    /// The port, which is also part of a socket's name.
    pub port: u16,
}

/// Which servers are acceptable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Any,
    /// A primary without `default_transaction_read_only`.
    ReadWrite,
    /// Any server that is not `ReadWrite`.
    ReadOnly,
    /// A server that is not in recovery.
    Primary,
    /// A server that is in recovery.
    Standby,
    /// A standby if there is one, otherwise any server.
    PreferStandby,
}

/// How TLS is used. Unix sockets never use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ssl {
    /// `sslmode`.
    pub mode: SslMode,
    /// `sslrootcert`. With it, the server's chain is verified in every mode.
    pub roots: Option<Roots>,
    /// `sslcrl`.
    pub crl: Option<PathBuf>,
    /// `sslcert` and `sslkey`.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// `sslsni`.
    pub sends_name: bool,
    /// `sslnegotiation=direct`.
    pub is_direct: bool,
    /// Whether the protocol limits include TLS 1.2.
    pub allows_tls_1_2: bool,
    /// Whether the protocol limits include TLS 1.3.
    pub allows_tls_1_3: bool,
}

/// `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS only if the server refuses the login without it.
    Allow,
    /// TLS unless that fails.
    Prefer,
    /// Only TLS.
    Require,
    /// Only TLS, with a certificate from a trusted CA.
    VerifyCa,
    /// As `VerifyCa`, and the certificate must match the host.
    VerifyFull,
}

/// The trusted CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Roots {
    /// The operating system's CAs.
    System,
    /// The CAs in a PEM file.
    File(PathBuf),
}

/// Whether a feature is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Never.
    Disable,
    /// If the server offers it.
    Prefer,
    /// Always.
    Require,
}

/// Why a string was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    /// What is wrong with the string, such as "an invalid port".
    pub problem: String,
    /// What to change.
    pub cure: String,
}

impl Invalid {
    fn new(problem: impl Into<String>, cure: impl Into<String>) -> Invalid {
        Invalid { problem: problem.into(), cure: cure.into() }
    }
}

impl ConnectionString {
    /// For one server over TCP. With `roots`, TLS is required and fully verified; without, it is not used.
    pub fn single(host: &str, port: u16, user: &str, roots: Option<Roots>) -> ConnectionString {
        let ssl = Ssl {
            mode: if roots.is_some() { SslMode::VerifyFull } else { SslMode::Disable },
            roots,
            crl: None,
            identity: None,
            sends_name: true,
            is_direct: false,
            allows_tls_1_2: true,
            allows_tls_1_3: true,
        };
        ConnectionString {
            hosts: vec![Host { name: host.to_owned(), address: None, port }],
            user: user.to_owned(),
            password: None,
            passfile: None,
            database: None,
            application_name: None,
            options: None,
            connect_timeout: None,
            target: None,
            ssl,
            channel_binding: Requirement::Disable,
            login_methods: None,
        }
    }
}

/// Whether a string may hold a password, so that it must not be shown. That includes every malformed one.
pub fn may_hold_password(text: &str) -> bool {
    let is_free = |pairs: syntax::Pairs| pairs.keywords().all(|name| !name.ends_with("password"));
    text.contains("password=") || !syntax::split(text).is_ok_and(is_free)
}

impl Host {
    /// The path of its Unix socket, if it is reached through one. That of an abstract socket starts with a zero byte.
    pub fn socket_path(&self) -> Option<PathBuf> {
        let directory = match self.name.strip_prefix('@') {
            _ if self.address.is_some() => return None,
            Some(name) => format!("\0{name}"),
            None if self.name.starts_with('/') => self.name.clone(),
            None => return None,
        };
        Some(format!("{directory}/.s.PGSQL.{}", self.port).into())
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Host { name, port, .. } = self;
        match self.socket_path() {
            Some(_) => write!(formatter, "{name}/.s.PGSQL.{port}"),
            None if name.contains(':') => write!(formatter, "[{name}]:{port}"),
            None => write!(formatter, "{name}:{port}"),
        }
    }
}
