//! Each form of a pattern is rewritten, refused or warned about; none is dead in silence.

use proptest::prelude::*;

use super::*;
use crate::tests::attempt;
use crate::{Config, KeyIndex, Kind};

/// Loads a configuration that has an entry of every repeated section, with `key` set by a flag.
fn with(key: &str, value: &str) -> Result<Config, String> {
    let file = "[[credentials]]\naccess_key = 'a'\nsecret_key = 's'\n\
                [[catalog]]\nname = 'lake'\nurl = 'http://a'\n[[warm]]\ntables = ['lake.*']\n\
                [[share]]\nname = 's'\nobjects = ['lake/**']\n\
                [[bucket_group]]\nbuckets = ['g']\nkind = 'local'\npath = '/nonexistent'\n";
    attempt(file, &[], &[&format!("--{key}={value}")]).load()
}

fn patterns(config: &Config, key: &str) -> Vec<String> {
    match &config.settings.get(SettingId::from_dotted(key).unwrap()).unwrap().value {
        Value::Globs(globs) => globs.iter().map(Glob::to_string).collect(),
        other => panic!("not patterns: {other:?}"),
    }
}

fn bucket_keys() -> impl Iterator<Item = String> {
    let takes_patterns = |key: &KeyIndex| matches!(key.key().kind, Kind::Globs);
    KeyIndex::all()
        .filter(takes_patterns)
        .filter(|key| subject(*key) == Subject::Bucket)
        .map(|key| key.to_string())
}

#[test]
fn plain_forms_name_their_buckets() {
    for key in bucket_keys().filter(|key| key != "buckets.public") {
        for written in [
            "s3://lake,S3A://raw/",
            "lake/, raw/*",
            "arn:aws:s3:::lake/*,raw/**",
            r#"["lake", "s3://raw"]"#,
            "['lake','raw']",
        ] {
            let config = with(&key, written).expect(written);
            assert_eq!(patterns(&config, &key), ["lake", "raw"], "{key} {written}");
            assert_eq!(config.warnings, []);
        }
    }
    for written in ["'lake, raw'", "['lake, raw']"] {
        let config = attempt(&format!("buckets.read_only = {written}"), &[], &[]).config();
        assert_eq!(config.buckets.read_only, ["lake", "raw"].map(Glob::new));
    }
    let variables = [("NILAS_BUCKETS_READ_ONLY", r#"["lake","raw"]"#)];
    let config = attempt("", &variables, &[]).config();
    assert_eq!(config.buckets.read_only, ["lake", "raw"].map(Glob::new));
}

#[test]
fn a_dead_protection_is_refused_and_so_is_serving_nothing() {
    for written in ["lake/events/*", "lake raw", "{lake,raw}", "[lake]", ".*", "s3://", "ok,a|b"] {
        let error = with("buckets.read_only", written).expect_err(written);
        assert!(error.contains("read_only") && error.contains("such as lake"), "{error}");
    }
    assert!(with("buckets.allow", "lake/events").is_err());
}

#[test]
fn a_protection_is_not_overridden_in_silence() {
    let config =
        attempt("", &[], &["--buckets.read_only=lake", "--buckets.read_only=raw"]).config();
    assert_eq!(config.buckets.read_only, ["lake", "raw"].map(Glob::new));
    let config =
        attempt("buckets.read_only = 'lake'", &[("NILAS_BUCKETS_READ_ONLY", "")], &[]).config();
    assert!(config.warnings[0].problem.contains("no bucket is read-only"));
}

#[test]
fn other_flawed_patterns_keep_their_meaning_and_get_a_warning() {
    for (key, written, expected) in [
        ("buckets.allow", "lake,raw/events", "cannot match any bucket"),
        ("buckets.public", "s3://lake", "write \"lake\""),
        ("buckets.public", "[\"lake\"]", "write \"lake\""),
        ("credentials.buckets", "lake/events", "whole buckets"),
        ("credentials.buckets", "[]", "cannot match any bucket"),
        ("bucket_group.buckets", "a b", "cannot match any bucket"),
        ("cache.immutable_globs", "lake/raw/*", "/** to include them"),
        ("cache.immutable_globs", "lake/raw/", "add **"),
        ("cache.immutable_globs", "*.parquet", "**.parquet"),
        ("cache.immutable_globs", "/lake/**", "cannot match any object"),
        ("catalog.include", "sales", "namespace.*"),
        ("warm.tables", "sales.*", "such as lake.sales.*"),
        ("warm.partitions", "2026-01-01", "field=value"),
    ] {
        let config = with(key, written).expect(written);
        assert_eq!(patterns(&config, key).join(","), written);
        let [warning] = &config.warnings[..] else { panic!("{key}: {:?}", config.warnings) };
        assert!(warning.to_string().contains(expected), "{warning}");
    }
    for (key, written) in [
        ("credentials.prefixes", "events/**"),
        ("credentials.prefixes", "/events"),
        ("cache.immutable_globs", "['lake/**.{a,b}']"),
        ("tables.warm", "false"),
    ] {
        assert_eq!(with(key, written).unwrap().warnings.len(), 1, "{key}");
    }
}

#[test]
fn a_prefix_ends_at_a_slash_unless_it_ends_with_a_star() {
    for (written, expected) in [
        ("team", &["team/"][..]),
        ("team/,a/b", &["team/", "a/b/"]),
        ("team*,events/*", &["team", "events/"]),
        ("team,*", &[]),
    ] {
        let config = with("credentials.prefixes", written).expect(written);
        assert_eq!(config.credentials[0].scope.prefixes, expected, "{written}");
        assert_eq!(config.warnings, [], "{written}");
    }
}

#[test]
fn patterns_that_can_match_get_no_warning() {
    for (key, written) in [
        ("buckets.read_only", "*,**,raw-?,Legacy_Name,tenant:lake"),
        ("buckets.read_only", "[]"),
        ("cache.immutable_globs", "**,**.parquet,lake/raw/**,lake/raw/?*,*/a/*.avro,**/data/*"),
        ("catalog.include", "*,sales.*,lake.*,a.b"),
        ("warm.tables", "*,*.orders,la*,lake.a.b"),
    ] {
        assert_eq!(with(key, written).expect(written).warnings, [], "{written}");
    }
    let config = with("cache.immutable_globs", "s3://lake/raw/**").unwrap();
    assert!(config.cache.immutable_globs[0].matches("lake/raw/a/b"));
}

#[test]
fn an_existing_directory_of_a_local_origin_may_have_any_name() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("sales, 2026")).unwrap();
    let file = format!("origin.path = {:?}\nbuckets.read_only = ['sales, 2026']", root.path());
    assert_eq!(attempt(&file, &[], &[]).config().buckets.read_only, [Glob::new("sales, 2026")]);
}

#[test]
fn the_credentials_file_is_read_in_the_same_way() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let entry = "[[credentials]]\naccess_key = 'a'\nsecret_key = 's'\nbuckets = 's3://lake, raw/x'";
    std::fs::write(&file, entry).unwrap();
    let mut warnings = Vec::new();
    let credentials = crate::read_credentials_file(file.path(), &mut warnings).unwrap();
    assert!(credentials[0].scope.covers_bucket("lake"));
    assert_eq!(warnings.len(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_bucket_pattern_that_is_accepted_without_a_warning_matches_a_valid_name(
        written in r#"(s3://|\["|[ ./])?(lake|[a-z0-9*?]|[a-z.,*-]|[ -~]){1,4}(/|/\*|"\])?"#,
    ) {
        for key in bucket_keys() {
            let Some(config) = with(&key, &written).ok().filter(|it| it.warnings.is_empty()) else {
                continue;
            };
            for pattern in patterns(&config, &key) {
                let name = pattern.replace('*', "abc").replace('?', "a");
                prop_assert!(Glob::new(&pattern).matches(&name));
                let is_valid = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-:".contains(&it));
                prop_assert!(is_valid && !name.starts_with(['.', '-', ':']), "{}: {:?}", key, name);
            }
        }
    }
}
