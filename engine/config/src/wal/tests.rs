//! `[[wal]]`: its defaults, and the error for each bad value or combination.
//! No test opens a store or contacts a server.

use nilas_net::postgres::Roots;

use super::*;
use crate::tests::attempt;

const NODE: &str =
    "[origin]\nkind = 's3'\nendpoint = 'http://127.0.0.1:1'\ncredentials = 'anonymous'\n";
const STORE: &str = "[write_back]\npath = 'store'\nbytes = '1GiB'\nlayout = 'lake/layout'\n";
const ENTRY: &str =
    "[[wal]]\nname = 'orders'\nconnection = 'host=localhost user=u'\nlocation = 's3://lake/a/b/'\n";

fn load(arguments: &[&str]) -> Result<Vec<WalConfig>, String> {
    attempt(&format!("{NODE}{STORE}{ENTRY}"), &[], arguments).load().map(|config| config.wal)
}

#[test]
fn an_entry_needs_only_a_name_a_server_and_a_location() {
    let [stream] = &load(&[]).unwrap()[..] else { panic!("one entry") };
    assert_eq!([&stream.slot, &stream.bucket, &stream.prefix], ["orders", "lake", "a/b"]);
    assert_eq!((stream.connection.hosts[0].port, &stream.connection.ssl.roots), (5432, &None));
    assert_eq!(stream.durability, None);
    assert_eq!(load(&["--wal.durability=local"]).unwrap()[0].durability, Some(Durability::Local));
    let remote = load(&["--wal.connection= host=db  port=6 user=u sslrootcert=ca.pem "]);
    let remote = remote.unwrap().remove(0).connection;
    assert_eq!((remote.hosts[0].port, remote.ssl.roots), (6, Some(Roots::File("ca.pem".into()))));
}

#[test]
fn entries_that_cannot_work_are_refused_with_the_remedy() {
    for (argument, expected) in [
        ("--wal.name=Orders", "lower-case letters"),
        ("--wal.slot=a\" LOGICAL b", "lower-case letters"),
        ("--wal.location=s3://lake", "s3://BUCKET/PREFIX"),
        ("--block.location=s3://lake/a", "a prefix of its own"),
        ("--block.location=s3://lake/a/b", "a prefix of its own"),
        ("--wal.durability=quorum", "add [cluster]"),
        ("--wal.connection=postgres://u:a@hunter2@db", "percent-encode"),
        ("--wal.connection=host=db user=u password=a hunter2", "single quotes"),
        ("--wal.connection=host=localhost user=u port=0", "from 1 to 65535"),
        ("--wal.connection=host=db user=u sslmode=verify-ca", "sslrootcert=FILE"),
    ] {
        let error = load(&[argument]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    for (text, expected) in [
        (format!("{NODE}{ENTRY}"), "set write_back.path"),
        (format!("{NODE}{STORE}{ENTRY}{}", ENTRY.replace("orders", "other")), "an earlier entry"),
    ] {
        let error = attempt(&text, &[], &[]).load().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_password_in_the_connection_is_used_and_hidden() {
    let text = format!("{NODE}{STORE}{ENTRY}");
    let connection = "--wal.connection=postgres://u:hunter2@a,b:7";
    let config = attempt(&text, &[], &[connection]).load().unwrap();
    assert!(!format!("{config:?}").contains("hunter2"));
    let string = config.wal[0].connection.clone();
    assert_eq!((string.hosts.len(), string.password), (2, Some(Secret::new("hunter2"))));
    assert!(load(&[connection, "--wal.password=x"]).unwrap_err().contains("two passwords"));
    let separate = load(&["--wal.password=x"]).unwrap().remove(0).connection;
    assert_eq!(separate.password, Some(Secret::new("x")));
}
