//! Ordinary spellings, files saved on Windows, suggestions and unexpanded variables.

use super::*;

fn effective(file: &str, key: &str) -> String {
    attempt(file, &[], &[]).load().expect(file).effective_json()[key]["value"].to_string()
}

fn error(file: &str) -> String {
    attempt(file, &[], &[]).load().expect_err(file)
}

#[test]
fn repeated_device_flags_add_up() {
    let flags = ["--disk.devices", "/nvme0,/nvme1", "--disk.devices", "/nvme2"];
    let devices = attempt("", &[], &flags).config().effective_json()["disk.devices"].clone();
    assert_eq!(devices["value"].to_string(), r#"["/nvme0","/nvme1","/nvme2"]"#);
}

#[test]
fn ordinary_spellings_are_accepted() {
    for (key, written, expected) in [
        ("cache.data_bytes", "'1.5TiB'", "\"1536GiB\""),
        ("cache.data_bytes", "'10Gi'", "\"10GiB\""),
        ("cache.data_bytes", "'10 GB'", "\"9765625KiB\""),
        ("cache.data_bytes", "1_073_741_824", "\"1GiB\""),
        ("cache.mutable_ttl", "'1h30m'", "\"90m\""),
        ("cache.mutable_ttl", "'1.5s'", "\"1500ms\""),
        ("cache.mutable_ttl", "0", "\"0s\""),
        ("origin.kind", "'S3'", "\"s3\""),
        ("log.level", "'INFO'", "\"info\""),
        ("log.level", "'WARNING'", "\"warn\""),
        ("server.shards", "'Auto'", "\"auto\""),
        ("server.shards", "'2'", "2"),
        ("heat.publish", "True", "true"),
        ("heat.publish", "'True'", "true"),
        ("server.pin", "FALSE # no\nserver.zero_copy = False", "false"),
        ("prices.currency", "'True'", "\"True\""),
        ("buckets.allow", "'lake'", "[\"lake\"]"),
        ("server.domains", "'a.example, b.example'", "[\"a.example\",\"b.example\"]"),
    ] {
        assert_eq!(effective(&format!("{key} = {written}\n"), key), expected, "{key} {written}");
    }
    let variables = [("NILAS_HEAT_PUBLISH", "True"), ("NILAS_SERVER_DOMAINS", "[\"a.example\"]")];
    let config = attempt("", &variables, &[]).config();
    assert!(config.tables.heat.publishes && config.server.domains == ["a.example"]);
}

#[test]
fn an_ambiguous_value_is_refused_with_both_readings() {
    for (file, expected) in [
        ("cache.data_bytes = '10g'", "10GB (10000000000 bytes) or 10GiB (10737418240 bytes)"),
        ("cache.mutable_ttl = 30", "30s or 30ms"),
        ("[[credentials]]\nprefixes = 'a,b/'", "one prefix or several"),
        ("[[credentials]]\nbuckets = ''", "found \"\", expected patterns"),
        ("log.level = “info”", "typographic quotes"),
    ] {
        assert!(error(file).contains(expected), "{}", error(file));
    }
}

#[test]
fn the_file_may_be_an_argument() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "server.shards = 1").unwrap();
    let path = file.path().to_str().unwrap();
    assert_eq!(attempt("", &[], &[path]).config().server.shard_count, 1);
    let error = |arguments: &[&str]| attempt("", &[], arguments).load().unwrap_err();
    assert!(error(&["/nonexistent/nilas.toml"]).contains("nilas.toml: No such file"));
    assert!(error(&[path, "--config", path]).contains("two configuration files"));
}

#[test]
fn a_suggestion_comes_from_the_same_section_first() {
    assert!(
        error("[[credentials]]\nprefix = ['a/']").ends_with("did you mean credentials.prefixes?")
    );
    let by_flag = attempt("", &[], &["--credentials.1.prefix=a/"]).load().unwrap_err();
    assert!(by_flag.ends_with("did you mean --credentials.1.prefixes?"), "{by_flag}");
    let by_variable = attempt("", &[("NILAS_CREDENTIALS_1_PREFIX", "a/")], &[]).load().unwrap_err();
    assert!(by_variable.ends_with("did you mean NILAS_CREDENTIALS_1_PREFIXES?"), "{by_variable}");
}

#[test]
fn an_unexpanded_variable_never_becomes_a_password() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "${HUSH}\n").unwrap();
    let client = "[[credentials]]\naccess_key = 'a'";
    for file in [
        format!("{client}\nsecret_key = '${{HUSH}}'"),
        format!("{client}\nsecret_key_file = {:?}", secret.path()),
        format!("server.admin_token_file = {:?}", secret.path()),
        "server.admin_token = '$(HUSH)'".to_owned(),
        "server.admin_token = '{{ .Values.HUSH }}'".to_owned(),
    ] {
        let error = error(&file);
        assert!(error.contains("does not expand") && !error.contains("HUSH"), "{error}");
    }
    for (file, warnings) in [
        ("server.admin_token = '$HUSH'", 1),
        ("[[catalog]]\nname = 'a'\nurl = 'http://a'\ntoken = '${HUSH}'", 1),
        ("log.audit_file = '${HOME}/audit'", 1),
        ("server.admin_token = '$2b$12$a{b}c'", 0),
    ] {
        assert_eq!(attempt(file, &[], &[]).config().warnings.len(), warnings, "{file}");
    }
}

#[test]
fn files_saved_on_windows_give_the_same_result_or_name_the_encoding() {
    let folder = tempfile::tempdir().unwrap();
    let paths = ["nilas.toml", "keys.toml", "secret"].map(|name| folder.path().join(name));
    let [main, keys, secret] = &paths;
    let texts = [
        format!("[server]\nadmin_token_file = {secret:?}\n[auth]\ncredentials_file = {keys:?}\n"),
        format!("[[credentials]]\naccess_key = 'a'\nsecret_key_file = {secret:?}\n"),
        "hush\n".to_owned(),
    ];
    let saved = texts.map(|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
    let load = || attempt("", &[], &[main.to_str().unwrap()]).load();
    paths.iter().zip(&saved).for_each(|(path, text)| std::fs::write(path, text).unwrap());
    let config = load().unwrap();
    assert_eq!(config.server.admin_token, Some(Secret::new("hush")));
    assert_eq!(config.credentials, [ClientCredential::new("a", "hush")]);
    for (path, text) in paths.iter().zip(&saved) {
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(path, utf16).unwrap();
        let error = load().unwrap_err();
        assert!(error.contains(&format!("{}: it is encoded as UTF-16", path.display())), "{error}");
        std::fs::write(path, text).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_value_panics(text in r#"([\[\]"',*?/.${}é 0-9a-z]|s3://|True|Gi|\*\*){0,12}"#) {
        let mut settings = Settings::defaults();
        for key in KeyIndex::all() {
            if let Ok(value) = key.key().kind.parse_text(&text) {
                settings.set(SettingId::of(key), value, Source::Default);
            }
        }
        pattern::normalise(&mut settings);
        validate::values(&settings, &mut Vec::new());
        nearest_setting(&text);
        file::parse(FILE.as_ref(), &format!("server.pin = {text}"), &mut Vec::new());
    }
}

#[test]
fn common_slips_get_specific_advice() {
    for (file, expected) in [
        ("log.level = INFO", "in quotes"),
        ("cache.data_bytes = 10GiB", "in quotes"),
        ("origin.path = \"C:\\Users\\x\"", "in single quotes"),
        ("[credentials]\naccess_key = 'a'", "double brackets"),
        ("[[credentials]]\nread_only = true", "mode = \"read_only\""),
        ("[[credentials]]\naccess_key = 'a'\nsecret_key_env = '${S}'", "without $ or braces"),
    ] {
        assert!(error(file).contains(expected), "{}", error(file));
    }
    let missing = attempt("", &[], &["-c", "/nonexistent"]).load().unwrap_err();
    assert!(missing.starts_with("/nonexistent: "), "{missing}");
}
