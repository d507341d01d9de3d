//! The defaults and refusals of connection strings. `test_wal_connection.py` compares whole logins with `psql`, and the fuzz
//! target `postgres` covers quoting.

use super::*;

fn parse(text: &str) -> ConnectionString {
    text.parse().unwrap()
}

#[test]
fn strings_of_release_28b3ed13_keep_their_meaning() {
    let plain = ConnectionString::single("localhost", 5432, "a\\b", None);
    assert_eq!(parse("host=localhost user=a\\b"), plain);
    let verified = ConnectionString::single("db", 6, "u", Some(Roots::File("ca".into())));
    assert_eq!(parse("host=other host=db port=6 user=u sslrootcert=ca"), verified);
}

#[test]
fn other_strings_have_the_defaults_of_libpq_and_follow_the_primary() {
    assert_eq!(parse("host=db user=u").ssl.mode, SslMode::Prefer);
    assert_eq!(parse("postgres://u@localhost").ssl.mode, SslMode::Prefer);
    let several = parse("postgresql://u@a:1,[::1],%2Frun:3/db?ssl=true");
    let hosts: Vec<String> = several.hosts.iter().map(Host::to_string).collect();
    assert_eq!(hosts, ["a:1", "[::1]:5432", "/run/.s.PGSQL.3"]);
    assert_eq!((several.target, several.ssl.mode), (Some(Target::Primary), SslMode::Require));
    assert_eq!(parse("host=a,b port=7 user=u").hosts[1].port, 7);
}

#[test]
fn a_refusal_says_what_is_wrong_and_quotes_no_password() {
    for (text, problem) in [
        ("user=u password=hunter2", "no host"),
        ("host=db password=hunter2", "no user"),
        ("host=db user=u password='hunter2", "an open quote"),
        ("host=db user=u password=a hunter2=b", "an unknown keyword"),
        ("host=db user= password=hunter2", "a password within another value"),
        ("postgres://u:1/hunter2@db", "a malformed URI"),
        ("postgres://u:hunter2%@db", "a malformed URI"),
        ("host=a,b,c port=1,2 user=u", "lists of different lengths"),
        ("host=db user=u gssencmode=require", "gssencmode"),
        ("host=db user=u service=x", "service"),
        ("host=db user=u sslmode=require sslrootcert=system", "a weak sslmode"),
        ("host=db user=u require_auth=md5,!none", "require_auth"),
    ] {
        let error = text.parse::<ConnectionString>().unwrap_err();
        assert!(error.problem.contains(problem), "{text}: {error:?}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
}
