//! Interprets the keywords of a connection string. Keywords that cannot affect physical replication
//! are ignored. Keywords that require something unsupported are rejected.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use nilas_base::Secret;

use super::syntax::{self, Pairs};
use super::{ConnectionString, Host, Invalid, Requirement, Roots, Ssl, SslMode, Target};

const DEFAULT_PORT: u16 = 5432;
const USED: &str = "host hostaddr port user password passfile dbname application_name options \
    connect_timeout target_session_attrs channel_binding require_auth gssencmode sslmode \
    sslrootcert sslcrl sslcert sslkey sslcertmode sslsni sslnegotiation ssl_min_protocol_version \
    ssl_max_protocol_version";
const IGNORED: &str = "replication fallback_application_name client_encoding keepalives \
    keepalives_idle keepalives_interval keepalives_count tcp_user_timeout sslcompression \
    sslpassword krbsrvname gsslib gssdelegation load_balance_hosts min_protocol_version \
    max_protocol_version";
const UNSUPPORTED: [(&str, &str); 3] = [
    ("service", "copy the service's settings into the string"),
    ("sslcrldir", "put the revocation lists into one file, and name it in sslcrl"),
    ("requirepeer", "remove it, and protect the socket's directory by its permissions"),
];
const LOGIN_METHODS: [&str; 7] =
    ["password", "md5", "scram-sha-256", "none", "gss", "sspi", "oauth"];
const TARGETS: [(&str, Target); 6] = [
    ("any", Target::Any),
    ("read-write", Target::ReadWrite),
    ("read-only", Target::ReadOnly),
    ("primary", Target::Primary),
    ("standby", Target::Standby),
    ("prefer-standby", Target::PreferStandby),
];
const SSL_MODES: [(&str, SslMode); 6] = [
    ("disable", SslMode::Disable),
    ("allow", SslMode::Allow),
    ("prefer", SslMode::Prefer),
    ("require", SslMode::Require),
    ("verify-ca", SslMode::VerifyCa),
    ("verify-full", SslMode::VerifyFull),
];
const REQUIREMENTS: [(&str, Requirement); 3] = [
    ("disable", Requirement::Disable),
    ("prefer", Requirement::Prefer),
    ("require", Requirement::Require),
];
/// Each name with its minor version.
const TLS_VERSIONS: [(&str, u8); 4] =
    [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];

impl FromStr for ConnectionString {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<ConnectionString, Invalid> {
        let pairs = syntax::split(text)?;
        check_keywords(&pairs)?;
        choose(&pairs, "gssencmode", &[("disable", ()), ("prefer", ())])?;
        let hosts = read_hosts(&pairs)?;
        let owned = |keyword| pairs.get(keyword).map(str::to_owned);
        let no_user = || Invalid::new("no user", "add user=USER, or USER@ in a URI");
        let target = choose(&pairs, "target_session_attrs", &TARGETS)?;
        let binding = if pairs.is_subset { Requirement::Disable } else { Requirement::Prefer };
        Ok(ConnectionString {
            user: owned("user").ok_or_else(no_user)?,
            password: pairs.get("password").map(Secret::new),
            passfile: pairs.get("passfile").map(PathBuf::from),
            database: owned("dbname"),
            application_name: owned("application_name"),
            options: owned("options"),
            connect_timeout: read_timeout(&pairs)?,
            target: target.or((hosts.len() > 1).then_some(Target::Primary)),
            ssl: read_ssl(&pairs, &hosts[0])?,
            channel_binding: choose(&pairs, "channel_binding", &REQUIREMENTS)?.unwrap_or(binding),
            login_methods: pairs.get("require_auth").map(read_login_methods).transpose()?,
            hosts,
        })
    }
}

fn check_keywords(pairs: &Pairs) -> Result<(), Invalid> {
    for (keyword, cure) in UNSUPPORTED {
        if pairs.get(keyword).is_some() {
            return Err(Invalid::new(format!("{keyword}, which is not supported"), cure));
        }
    }
    // Errors name hosts, users and files. After `user= password=x`, the user would be `password=x`.
    let mut others = USED.split(' ').filter(|keyword| *keyword != "password");
    if others.any(|keyword| pairs.get(keyword).is_some_and(|it| it.contains("password="))) {
        let cure = "separate settings by spaces, and write an empty value as ''";
        return Err(Invalid::new("a password within another value", cure));
    }
    let known = USED.split(' ').chain(IGNORED.split(' ')).chain(UNSUPPORTED.map(|it| it.0));
    if pairs.keywords().any(|keyword| known.clone().all(|it| it != keyword)) {
        let cure = format!(
            "put values with spaces in single quotes, and check the spelling of {}",
            USED.replace(' ', ", ")
        );
        return Err(Invalid::new("an unknown keyword", cure));
    }
    Ok(())
}

fn choose<T: Copy>(
    pairs: &Pairs,
    keyword: &str,
    choices: &[(&str, T)],
) -> Result<Option<T>, Invalid> {
    let Some(value) = pairs.get(keyword) else { return Ok(None) };
    match choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value)) {
        Some((_, choice)) => Ok(Some(*choice)),
        None => {
            let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
            let cure = format!("choose one of {}", names.join(", "));
            Err(Invalid::new(format!("an unsupported value of {keyword}"), cure))
        }
    }
}

fn read_hosts(pairs: &Pairs) -> Result<Vec<Host>, Invalid> {
    let list = |keyword| pairs.get(keyword).map_or(Vec::new(), |it| it.split(',').collect());
    let (names, addresses, ports) = (list("host"), list("hostaddr"), list("port"));
    let count = names.len().max(addresses.len()).max(1);
    let fits = |list: &[&str]| list.is_empty() || list.len() == count;
    if !fits(&names) || !fits(&addresses) || !(fits(&ports) || ports.len() == 1) {
        let cure = "give one hostaddr for each host, and one port for each or for all";
        return Err(Invalid::new("lists of different lengths", cure));
    }
    let read = |index: usize| {
        let [name, address, port] =
            [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|item| item.map(|it| it.trim()).filter(|it| !it.is_empty()));
        let cure = "add host=HOST, or the directory of a socket, such as host=/run/postgresql";
        let name = name.or(address).ok_or_else(|| Invalid::new("no host", cure))?.to_owned();
        let address = address.map(str::parse::<IpAddr>).transpose();
        let address =
            address.map_err(|_| Invalid::new("an invalid hostaddr", "give an IP address"))?;
        let port = port.map_or(Some(DEFAULT_PORT), |it| it.parse().ok()).filter(|it| *it != 0);
        let port =
            port.ok_or_else(|| Invalid::new("an invalid port", "give one from 1 to 65535"))?;
        Ok(Host { name, address, port })
    };
    (0..count).map(read).collect()
}

fn read_timeout(pairs: &Pairs) -> Result<Option<Duration>, Invalid> {
    let seconds = pairs.get("connect_timeout").map_or(Ok(0), |it| it.trim().parse::<i32>());
    let seconds =
        seconds.map_err(|_| Invalid::new("an invalid connect_timeout", "give whole seconds"))?;
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs().into())))
}

fn read_login_methods(list: &str) -> Result<Vec<&'static str>, Invalid> {
    let prefix = if list.starts_with('!') { "!" } else { "" };
    let named =
        list.split(',').map(|it| it.strip_prefix(prefix).filter(|it| LOGIN_METHODS.contains(it)));
    let named: Vec<&str> = named.collect::<Option<_>>().ok_or_else(|| {
        let cure = "list some of password, md5, scram-sha-256 and none, all with ! or all without";
        Invalid::new("an invalid require_auth", cure)
    })?;
    Ok(LOGIN_METHODS.into_iter().filter(|it| named.contains(it) == prefix.is_empty()).collect())
}

fn read_ssl(pairs: &Pairs, first: &Host) -> Result<Ssl, Invalid> {
    let roots = pairs.get("sslrootcert").map(|name| match name {
        "system" => Roots::System,
        path => Roots::File(path.into()),
    });
    let is_loopback =
        first.name == "localhost" || first.name.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let mode = match choose(pairs, "sslmode", &SSL_MODES)? {
        Some(mode) => mode,
        None if roots.is_some() => SslMode::VerifyFull,
        None if pairs.is_subset && is_loopback => SslMode::Disable,
        None => SslMode::Prefer,
    };
    if mode >= SslMode::VerifyCa && roots.is_none() {
        let cure = "give sslrootcert=FILE, or sslrootcert=system for a public CA";
        return Err(Invalid::new("an sslmode that verifies the server, but no CA", cure));
    }
    // Anyone can get a certificate from a public CA, so only the name identifies the server.
    if roots == Some(Roots::System) && !matches!(mode, SslMode::Disable | SslMode::VerifyFull) {
        return Err(Invalid::new("sslrootcert=system with a weak sslmode", "use verify-full"));
    }
    let is_direct = choose(pairs, "sslnegotiation", &[("postgres", false), ("direct", true)])?;
    if is_direct == Some(true) && mode < SslMode::Require {
        let cure = "use require, verify-ca or verify-full";
        return Err(Invalid::new("sslnegotiation=direct with a weak sslmode", cure));
    }
    let versions = choose(pairs, "ssl_min_protocol_version", &TLS_VERSIONS)?.unwrap_or(2).max(2)
        ..=choose(pairs, "ssl_max_protocol_version", &TLS_VERSIONS)?.unwrap_or(3);
    if versions.is_empty() {
        return Err(Invalid::new("limits that exclude TLS 1.2 and 1.3", "allow one of them"));
    }
    Ok(Ssl {
        mode,
        roots,
        crl: pairs.get("sslcrl").map(PathBuf::from),
        identity: read_identity(pairs)?,
        sends_name: pairs.get("sslsni").is_none_or(|it| it.starts_with('1')),
        is_direct: is_direct.unwrap_or(false),
        allows_tls_1_2: versions.contains(&2),
        allows_tls_1_3: versions.contains(&3),
    })
}

fn read_identity(pairs: &Pairs) -> Result<Option<(PathBuf, PathBuf)>, Invalid> {
    let is_allowed = choose(pairs, "sslcertmode", &[("allow", true), ("disable", false)])?;
    match (pairs.get("sslcert").filter(|_| is_allowed != Some(false)), pairs.get("sslkey")) {
        (None, _) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some((certificate.into(), key.into()))),
        (Some(_), None) => Err(Invalid::new("sslcert without sslkey", "add sslkey=FILE")),
    }
}
