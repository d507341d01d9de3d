//! Tests of who holds a claim after a directory was copied, moved or lost.
//! They cover the second machine that end-to-end tests do not have.

use super::*;

fn place(machine: &str, path: &str) -> Place {
    Place {
        host: "host".into(),
        machine: machine.into(),
        path: path.into(),
        has_shared_postgres: false,
    }
}

fn claim(place: Place) -> Claim {
    Claim { location: "s3://b/p".into(), token: "last".into(), is_contested: false, place }
}

#[test]
fn a_claim_follows_a_move_but_not_a_copy() {
    let claim = claim(place("server", "/lake"));
    for (case, machine, path, token, expected) in [
        ("a backup that was put back", "server", "/lake", "old", true),
        ("a copy beside the original", "server", "/copy", "last", false),
        ("a move to another machine", "laptop", "/other", "last", true),
        ("a copy that has fallen behind", "laptop", "/lake", "old", false),
    ] {
        assert_eq!(claim.is_held_by(&place(machine, path), &[token.into()]), expected, "{case}");
    }
}

#[test]
fn processes_with_an_outside_postgres_are_one_owner() {
    let shared = |machine| Place { has_shared_postgres: true, ..place(machine, "/lake") };
    assert!(claim(shared("a")).is_held_by(&shared("b"), &[]));
    assert!(!claim(shared("a")).is_held_by(&place("b", "/lake"), &[]));
    assert!(!claim(place("a", "/lake")).is_held_by(&shared("b"), &[]));
}

#[test]
fn only_its_own_machine_can_tell_that_a_directory_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let claim = claim(place("server", folder.path().to_str().unwrap()));
    assert!(claim.is_abandoned(&place("server", "/new")));
    assert!(!claim.is_abandoned(&place("laptop", "/new")));
    Directory::new(folder.path()).mark_if_new();
    assert!(!claim.is_abandoned(&place("server", "/new")));
}
