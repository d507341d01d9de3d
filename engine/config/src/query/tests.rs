//! `[query]`: its defaults, the node's URL, and that it never disturbs a node.

use nilas_base::{GIB, MIB};

use crate::tests::attempt;
use crate::{Inputs, QueryRole};

#[test]
fn the_defaults_are_the_documented_ones() {
    let query = attempt("", &[], &[]).config().query;
    assert_eq!((query.listen.port(), query.role), (9003, QueryRole::All));
    assert_eq!((query.memory_bytes, query.query_memory_bytes), (2 * GIB, GIB));
    assert_eq!((query.manifest_cache_bytes, query.file_cache_bytes), (256 * MIB, 0));
    assert_eq!((query.table_ttl.as_secs(), query.timeout.as_secs()), (0, 300));
}

#[test]
fn the_node_is_found_at_its_listening_address_unless_it_is_named() {
    let credential = "[[credentials]]\naccess_key = 'a'\nsecret_key = 'b'\n";
    for (arguments, expected) in [
        (&[][..], "http://127.0.0.1:9000"),
        (&["--listen=0.0.0.0:80"], "http://127.0.0.1:80"),
        (&["--listen=[::]:443", "--tls.certificate=c", "--tls.private_key=k"], "https://[::1]:443"),
        (&["--query.node=http://nilas:9000/"], "http://nilas:9000"),
    ] {
        assert_eq!(attempt(credential, &[], arguments).config().query.node, expected);
    }
}

#[test]
fn a_node_may_use_the_default_port_of_the_query_process() {
    let config = attempt("", &[], &["--server.admin=127.0.0.1:9003"]).config();
    assert_eq!(config.server.admin, config.query.listen);
}

#[test]
fn a_change_of_the_section_asks_for_no_restart_of_the_node() {
    let running = attempt("", &[], &[]).config();
    let file = "[query]\nrole = 'write'\nspill_path = '/spill'\n[search]\nindex_rows_min = 5\n";
    let wanted = attempt(file, &[], &[]).config();
    assert_eq!((wanted.search.index_rows_min, wanted.search.cache_bytes), (5, GIB));
    assert_eq!(wanted.query.role, QueryRole::Write);
    let next = running.reloaded(&wanted, &Inputs { cores: 2, ..Inputs::default() }).unwrap();
    assert!(next.differences(&wanted).is_empty() && running.differences(&next).is_empty());
}
