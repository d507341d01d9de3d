//! `[write_back]`: its forms, the error for each bad value, the warning about the hold, and reloads.
//! No test opens a store or contacts an origin.

use nilas_base::GIB;

use crate::tests::attempt;
use crate::{Config, Inputs, WriteBackConfig};

const S3: &str =
    "[origin]\nkind = 's3'\nendpoint = 'http://127.0.0.1:1'\ncredentials = 'anonymous'\n";
const SECTION: &str = "[write_back]\npath = 'store'\nbytes = '1GiB'\nlayout = 'lake/a/layout'\n";

fn load(arguments: &[&str]) -> Result<Config, String> {
    attempt(&format!("{S3}{SECTION}"), &[], arguments).load()
}

#[test]
fn the_layout_is_a_bucket_and_a_key_with_or_without_a_scheme() {
    assert_eq!(attempt(S3, &[], &[]).config().write_back, None);
    let expected = WriteBackConfig {
        path: "store".into(),
        bytes: GIB,
        layout_bucket: "lake".to_owned(),
        layout_key: "a/layout".to_owned(),
    };
    for arguments in [&[][..], &["--write_back.layout=s3://lake/a/layout"]] {
        let config = load(arguments).unwrap();
        assert_eq!((config.write_back, config.warnings), (Some(expected.clone()), Vec::new()));
    }
}

#[test]
fn a_layout_that_names_no_plain_object_is_refused() {
    let long = format!("lake/{}", "k".repeat(1025));
    let malformed = ["lake", "lake/", "/lake/a", "s3://lake", "gs://lake/a", "la ke/a", "../a"];
    let odd_keys = ["lake/a/", "lake//a", "lake/a/../b", "lake/a\nb", &long];
    for layout in malformed.into_iter().chain(odd_keys) {
        let error = load(&["--write_back.layout", layout]).unwrap_err();
        assert!(error.contains("write_back.layout") && error.contains("BUCKET/KEY"), "{error}");
    }
}

#[test]
fn any_key_needs_the_other_two() {
    let (path, bytes) = (("NILAS_WRITE_BACK_PATH", "store"), ("NILAS_WRITE_BACK_BYTES", "1GiB"));
    let layout = ("NILAS_WRITE_BACK_LAYOUT", "lake/layout");
    for (variables, missing) in [
        (&[path][..], "write_back.bytes and write_back.layout;"),
        (&[layout], "write_back.path and write_back.bytes;"),
        (&[bytes, layout], "write_back.path;"),
    ] {
        let error = attempt(S3, variables, &[]).load().unwrap_err();
        assert!(error.contains(variables[0].0), "{error}");
        assert!(error.contains(&format!("needs {missing}")), "{error}");
    }
}

#[test]
fn a_store_under_256_mib_is_refused() {
    assert!(load(&["--write_back.bytes=256MiB"]).is_ok());
    let error = load(&["--write_back.bytes=255MiB"]).unwrap_err();
    assert!(error.contains("--write_back.bytes") && error.contains("from 256MiB"), "{error}");
}

#[test]
fn the_layout_may_be_at_any_kind_of_origin() {
    assert!(attempt(SECTION, &[], &[]).config().write_back.is_some());
    let local = "[[bucket_group]]\nbuckets = ['la*']\nkind = 'local'\npath = '.'\n";
    assert!(attempt(&format!("{S3}{local}{SECTION}"), &[], &[]).config().write_back.is_some());
    let s3 = S3.replace("[origin]", "[[bucket_group]]\nbuckets = ['lake']");
    assert!(attempt(&format!("{s3}{SECTION}"), &[], &[]).config().write_back.is_some());
}

#[test]
fn the_store_is_not_the_cache_device() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    std::fs::create_dir(format!("{root}/cache")).unwrap();
    std::os::unix::fs::symlink("cache", format!("{root}/link")).unwrap();
    let with_store = |store: &str| {
        load(&[&format!("--disk.path={root}/cache"), &format!("--write_back.path={root}/{store}")])
    };
    for store in ["cache", "cache/", "link", "cache/nilas.cache", "link/nilas.cache"] {
        let error = with_store(store).unwrap_err();
        assert!(error.contains("is the cache device of disk.path"), "{store}: {error}");
    }
    assert!(with_store("cache/store").is_ok());
}

#[test]
fn a_short_hold_is_a_warning_only_with_write_back() {
    let short = ["--cache.ambiguous_write_hold=899s"];
    let warnings = load(&short).unwrap().warnings;
    assert!(matches!(&warnings[..], [it] if it.problem.contains("15 minutes")), "{warnings:?}");
    assert_eq!(attempt(S3, &[], &short).config().warnings, []);
}

#[test]
fn a_reload_neither_changes_adds_nor_removes_the_section() {
    let (with, without) = (load(&[]).unwrap(), attempt(S3, &[], &[]).config());
    let changed = load(&["--write_back.bytes=2GiB", "--write_back.layout=lake/b"]).unwrap();
    for (running, wanted) in [(&with, &changed), (&with, &without), (&without, &with)] {
        let reloaded = running.reloaded(wanted, &Inputs::default()).unwrap();
        assert_eq!(reloaded.write_back, running.write_back);
        assert!(reloaded.differences(wanted).contains_key("write_back.bytes"));
    }
}
