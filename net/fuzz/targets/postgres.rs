//! libpq's connection strings and password files, and the certificate of a Postgres server. Any text must survive quoting
//! in each form, and a password that follows any text must show neither in an error nor in the parsed settings.

use nilas_net::postgres::{ConnectionString, find_password, may_hold_password};
use nilas_net::tls::libpq::end_point_hash;

const PASSWORD: &str = "Zq8xW3vK";

pub(crate) fn run(data: &[u8]) {
    let _ = end_point_hash(data);
    let text = String::from_utf8_lossy(data);
    if let Ok(string) = text.parse::<ConnectionString>() {
        assert!(!string.hosts.is_empty() && !string.user.is_empty());
        assert!(string.password.is_none() || may_hold_password(&text));
    }
    let known = ConnectionString::single("db", 5432, "u", None);
    let _ = find_password(&text, &known, &known.hosts[0]);
    if !text.contains(PASSWORD) && !text.contains("://") {
        let extended = format!("{text} password={PASSWORD}");
        assert!(may_hold_password(&extended));
        assert!(!format!("{:?}", extended.parse::<ConnectionString>()).contains(PASSWORD));
    }
    if !text.is_empty() && !text.contains('\0') {
        check_quoting(&text, &known);
    }
}

fn check_quoting(password: &str, known: &ConnectionString) {
    let escaped: String = password.chars().flat_map(|character| ['\\', character]).collect();
    let encoded: String = password.bytes().map(|byte| format!("%{byte:02x}")).collect();
    for text in [
        format!("host=db password = '{escaped}' user=u"),
        format!("host=db password={escaped} user=u"),
        format!("postgresql://u:{encoded}@db"),
        format!("postgres://db/?password={encoded}&user=u"),
    ] {
        let string: ConnectionString = text.parse().expect("it is quoted correctly");
        assert_eq!(string.password.as_ref().map(|it| it.expose()), Some(password));
        assert_eq!((&string.hosts, &string.user), (&known.hosts, &known.user));
    }
    if !password.contains(['\n', '\r']) {
        let file = format!("db:1:*:u:other\n*:5432:replication:u:{escaped}\n");
        let found = find_password(&file, known, &known.hosts[0]);
        assert_eq!(found.as_ref().map(|it| it.expose()), Some(password));
    }
}
