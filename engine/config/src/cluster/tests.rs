//! `[cluster]`: its defaults, the error for each bad value, the forms of the secret file, and reloads.
//! No test opens a port or resolves a name.

use std::io::Write;
use std::time::Duration;

use nilas_base::{GIB, Secret};
use tempfile::NamedTempFile;

use super::*;
use crate::tests::attempt;
use crate::{ClusterConfig, Config, Inputs};

const OLD: &str = "0123456789abcdef0123456789abcdef";
const NEW: &str = "fedcba9876543210fedcba9876543210";

fn secret_file(content: impl AsRef<[u8]>) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(content.as_ref()).unwrap();
    file
}

/// A member with `rest` appended to its `[cluster]` section.
fn load(secret: &NamedTempFile, rest: &str, arguments: &[&str]) -> Result<Config, String> {
    let path = secret.path();
    let file = format!("[cluster]\nlisten = '0.0.0.0:9002'\nsecret_file = {path:?}\n{rest}");
    attempt(&file, &[], arguments).load()
}

fn member(rest: &str) -> ClusterConfig {
    load(&secret_file(OLD), rest, &[]).unwrap().cluster.unwrap()
}

#[test]
fn defaults_need_only_an_address_and_a_secret() {
    assert!(attempt("", &[], &[]).config().cluster.is_none());
    let cluster = member("");
    assert!(cluster.seeds.is_empty() && cluster.name.is_none() && cluster.advertise.is_none());
    assert_eq!(cluster.peer_timeout, Duration::from_millis(500));
    assert_eq!(cluster.warm_window, Duration::from_secs(600));
    assert!(!format!("{cluster:?}").contains(OLD));
}

#[test]
fn the_weight_defaults_to_the_data_capacity() {
    assert_eq!(member("").weight, GIB);
    assert_eq!(member("[disk]\npath = 'cache'\ndata_bytes = '30GiB'").weight, 30 * GIB);
    for (weight, bytes, warnings) in [("'2TiB'", 2048 * GIB, 0), ("0", 0, 0), ("2", 2, 1)] {
        let config = load(&secret_file(OLD), &format!("weight = {weight}"), &[]).unwrap();
        assert_eq!((config.cluster.unwrap().weight, config.warnings.len()), (bytes, warnings));
    }
}

#[test]
fn an_empty_zone_is_no_zone() {
    let secret = secret_file(OLD);
    assert_eq!(
        load(&secret, "zone = 'us-east-1a'", &[]).unwrap().cluster.unwrap().zone.as_deref(),
        Some("us-east-1a")
    );
    assert_eq!(load(&secret, "", &[]).unwrap().cluster.unwrap().zone.as_deref(), None);
    assert_eq!(load(&secret, "zone = ''", &[]).unwrap().cluster.unwrap().zone.as_deref(), None);
    assert_eq!(
        load(&secret, "zone = 'a'", &["--cluster.zone="]).unwrap().cluster.unwrap().zone.as_deref(),
        None
    );
    assert!(attempt("", &[("NILAS_CLUSTER_ZONE", "")], &[]).config().cluster.is_none());
}

#[test]
fn any_key_needs_the_address_and_the_secret() {
    let secret = secret_file(OLD);
    for (variable, value, missing) in [
        ("NILAS_CLUSTER_SEEDS", "a", "cluster.listen and cluster.secret_file;"),
        ("NILAS_CLUSTER_WARM_WINDOW", "1m", "cluster.listen and cluster.secret_file;"),
        ("NILAS_CLUSTER_LISTEN", "0.0.0.0:9002", "cluster.secret_file;"),
        ("NILAS_CLUSTER_SECRET_FILE", secret.path().to_str().unwrap(), "cluster.listen;"),
    ] {
        let error = attempt("", &[(variable, value)], &[]).load().unwrap_err();
        assert!(error.contains(variable) && error.contains(&format!("needs {missing}")), "{error}");
    }
}

#[test]
fn seeds_are_names_or_addresses_with_an_optional_port() {
    let seeds = "[::1]:1, [::1], fd00::5, 10.0.0.5, 10.0.0.5:2, Nilas_1, nilas.svc.:3";
    let config = load(&secret_file(OLD), "", &["--cluster.seeds", seeds]).unwrap();
    let seeds = config.cluster.unwrap().seeds;
    let shown: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    let expected =
        ["[::1]:1", "::1", "fd00::5", "10.0.0.5", "10.0.0.5:2", "nilas_1", "nilas.svc.:3"];
    assert_eq!(shown, expected);
    assert_eq!(seeds[1].literal(9002), "[::1]:9002".parse().ok());
    assert_eq!(seeds[4].literal(9002), "10.0.0.5:2".parse().ok());
    assert_eq!(seeds[5].literal(9002), None);
}

#[test]
fn addresses_that_cannot_be_dialled_are_refused() {
    let urls_and_lists = ["http://a:9002", "a:9002/", "a b", "a;b", "", ":9002", "9002", "a..b"];
    let ports = ["a:", "a:0", "a:65536", "a:http", "a:1:2", "[::1]:", "1:2:3:4:5:6:7:8:9002"];
    let addresses = ["10.0.0.256", "10.0.0", "0.0.0.0", "0.0.0.0:1", "::", "[::]:1", "[::1", "[a]"];
    for bad in [&urls_and_lists[..], &ports, &addresses].concat() {
        for (key, value) in
            [("seeds", format!("['a', '{bad}']")), ("advertise", format!("'{bad}'"))]
        {
            let error = load(&secret_file(OLD), &format!("{key} = {value}"), &[]).unwrap_err();
            assert!(error.contains(&format!("cluster.{key}: found {bad:?}, expected")), "{error}");
        }
    }
}

#[test]
fn each_bad_setting_is_named_in_its_error() {
    let many = format!("seeds = {:?}", vec!["a"; 257]);
    let long = format!("name = '{}'", "n".repeat(254));
    let proxy = "[[catalog]]\nname = 'c'\nurl = 'http://c'\nproxy_listen = '127.0.0.1:9002'";
    for (rest, arguments, expected) in [
        (many.as_str(), &[][..], "cluster.seeds has 257 entries"),
        ("seeds = ['a']", &["--cluster.listen", "0.0.0.0:0"], "a in cluster.seeds has no port"),
        (&long, &[], "1 to 253 printable ASCII"),
        ("name = 'node 1'", &[], "cluster.name (nilas.toml:4): found \"node 1\""),
        ("name = 'nöde'", &[], "printable ASCII"),
        ("name = ''", &[], "cluster.name: found \"\""),
        ("zone = '$(ZONE)'", &[], "cluster.zone (nilas.toml:4): found \"$(ZONE)\""),
        ("", &["--cluster.zone", "z".repeat(64).as_str()], "up to 63 letters"),
        ("peer_timeout = '9ms'", &[], "cluster.peer_timeout: found"),
        ("peer_timeout = '61s'", &[], "cluster.peer_timeout: found"),
        ("", &["--cluster.listen", "0.0.0.0:9000"], "server.listen (default) share a port"),
        ("", &["--cluster.listen", "127.0.0.1:9001"], "server.admin (default) share a port"),
        (proxy, &[], "catalog.0.proxy_listen (nilas.toml:7) share a port"),
    ] {
        let error = load(&secret_file(OLD), rest, arguments).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_secrets_do_not_depend_on_how_the_file_was_saved() {
    let expected =
        ClusterSecrets { in_use: Secret::new(OLD), also_accepted: Some(Secret::new(NEW)) };
    for content in [
        format!("{OLD}\n{NEW}"),
        format!("\u{feff}{OLD}\r\n\u{feff}{NEW}\r\n"),
        format!("{OLD}\r{NEW}\r"),
        format!("\n  {OLD} \t\n\n{NEW}  \n\n"),
    ] {
        let config = load(&secret_file(&content), "", &[]).unwrap();
        assert_eq!(config.cluster.unwrap().secrets, expected, "{content:?}");
    }
}

#[test]
fn a_bad_secret_file_is_refused_without_quoting_it() {
    let short = &OLD[..31];
    for (content, expected) in [
        (Vec::from(" \n"), "which is empty"),
        (short.into(), "line 1 is shorter than 32 bytes"),
        (format!("{NEW}\n\n{short}").into(), "line 3 is shorter than 32 bytes"),
        (format!("{OLD}\n{NEW}\n{OLD}").into(), "has 3 lines"),
        (format!("# {NEW}\n{OLD}").into(), "line 1 is a comment"),
        (format!("${{{OLD}}}").into(), "variable reference"),
        (OLD.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
        (vec![0x80; 32], "not valid UTF-8"),
    ] {
        let error = load(&secret_file(content), "", &[]).unwrap_err();
        assert!(error.contains("cluster.secret_file") && error.contains(expected), "{error}");
        assert!(!error.contains(short), "{error}");
    }
    let error = load(&secret_file(OLD), "", &["--cluster.secret_file", "/missing"]).unwrap_err();
    assert!(error.contains("cannot be read: /missing"), "{error}");
}

#[test]
fn a_reload_changes_only_the_seeds_and_the_secrets() {
    let (secret, inputs) = (secret_file(OLD), Inputs::default());
    let running = load(&secret, "name = 'a'", &[]).unwrap();
    assert_eq!(running.files(&inputs), [secret.path()]);
    std::fs::write(secret.path(), NEW).unwrap();
    let wanted = load(&secret, "name = 'b'\nseeds = ['c']", &[]).unwrap();
    let next = running.reloaded(&wanted, &inputs).unwrap().cluster.unwrap();
    assert_eq!((next.name.as_deref(), next.seeds.len()), (Some("a"), 1));
    assert_eq!(next.secrets.in_use.expose(), NEW);

    let single = attempt("", &[], &[]).config();
    assert!(single.reloaded(&wanted, &inputs).unwrap().cluster.is_none());
    assert_eq!(wanted.reloaded(&single, &inputs).unwrap().cluster.unwrap().seeds.len(), 1);
}
