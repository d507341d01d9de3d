//! Which source is selected, what it is sent, and that its failure selects no other.
//! The tests also cover role chains and the choice of the STS endpoint.

use super::*;

type Variables<'a> = &'a [(&'a str, &'a str)];

#[tokio::test]
async fn sources_are_selected_in_the_documented_order() {
    let by_variable = ("AWS_PROFILE", "lake");
    let cases: [(Option<&str>, Variables<'_>, &str); 7] = [
        (Some("lake"), &[KEYS[0], KEYS[1], ("AWS_PROFILE", "default")], "of-lake"),
        (None, &[KEYS[0], KEYS[1], by_variable], "mine"),
        (None, &[by_variable, WEB_IDENTITY[0], WEB_IDENTITY[1]], "of-lake"),
        (None, &[("AWS_DEFAULT_PROFILE", "lake")], "of-lake"),
        (None, &[("AWS_ACCESS_KEY_ID", ""), ("AWS_PROFILE", ""), CONTAINER], "of-default"),
        (None, &[("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"), by_variable], "of-config"),
        (Some("two words"), &[], "quoted"),
    ];
    for (profile, variables, expected) in cases {
        let scene = scene(profile, variables);
        let (default, lake) = (static_keys("of-default"), static_keys("of-lake # new"));
        let text = format!("\u{feff}[default]\n{default}[lake]\n{lake}");
        scene.write("credentials", &text.replace('\n', "\r\n"));
        let (lake, quoted) = (static_keys("of-config"), static_keys("quoted"));
        let text = format!("[profile lake]\n{lake}aws_session_token = stale\n");
        scene.write("config", &format!("{text}[profile \"two words\"]\n{quoted}"));
        let key = scene.key().await;
        assert_eq!(key.access_key, expected);
        assert_eq!(key.session_token.is_some(), expected == "of-config", "files are not mixed");
        assert_eq!(scene.requests(), [""; 0]);
    }
}

#[tokio::test]
async fn a_default_profile_without_credentials_leaves_the_choice_to_the_platform() {
    let cases: [(Variables<'_>, &str); 4] = [
        (&[WEB_IDENTITY[0], WEB_IDENTITY[1], CONTAINER], "https://sts.ap-south-1."),
        (&[WEB_IDENTITY[0], WEB_IDENTITY[1], ("AWS_PROFILE", "default")], "https://sts."),
        (&[CONTAINER], "http://container.test/key"),
        (&[], "http://instance.test/latest/api/token"),
    ];
    for (variables, url) in cases {
        let scene = scene(None, variables);
        scene.write("config", "[default]\nregion = ap-south-1\n");
        scene.write("token", "jwt");
        assert_eq!(scene.access_key().await, "key-1");
        assert!(scene.requests()[0].starts_with(url), "{:?}", scene.requests());
    }
}

#[tokio::test]
async fn a_wrong_profile_is_an_error_and_no_other_source_is_tried() {
    let role = |rest: &str| format!("role_arn = arn:a\n{rest}");
    for (settings, expected) in [
        ("region = eu-west-1".to_owned(), "it has no credentials"),
        ("aws_access_key_id = a".to_owned(), "but aws_secret_access_key is not"),
        (static_keys("a\n  b"), "has a line break"),
        ("hush".to_owned(), "config: line 2 is not"),
        ("sso_session = company".to_owned(), "SSO"),
        ("source_profile = empty".to_owned(), "no role_arn"),
        (role(&static_keys("a")), "needs exactly one of"),
        (role("source_profile = empty\ncredential_source = Environment"), "needs exactly one of"),
        (role("source_profile = absent"), "no [profile absent]"),
        (role("source_profile = empty"), "source_profile \"empty\": it has no credentials"),
        (role("source_profile = lake"), "forms a loop"),
        (role("credential_source = Moon"), "\"Moon\" is unknown"),
        (role("credential_source = Environment"), "needs AWS_ACCESS_KEY_ID"),
        (role("web_identity_token_file = /absent"), "cannot read the token file /absent"),
        (role("mfa_serial = arn:mfa"), "without MFA"),
        (role("duration_seconds = 1h"), "duration_seconds must be"),
        ("credential_process = /absent hush".to_owned(), "\"/absent\" cannot be run"),
        ("credential_process = sh -c 'echo hush; echo no >&2; exit 3'".to_owned(), "3): no"),
        ("credential_process = echo hush".to_owned(), "must print JSON"),
        ("credential_process = echo 'hush".to_owned(), "unclosed quote"),
    ] {
        let by_variable = scene(None, &[CONTAINER, ("AWS_PROFILE", "lake")]);
        for scene in [scene(Some("lake"), &[CONTAINER]), by_variable] {
            scene.write("config", &format!("[profile lake]\n{settings}\n[profile empty]\n"));
            let error = scene.error().await;
            assert!(error.starts_with("profile \"lake\": ") && error.contains(expected), "{error}");
            assert!(!error.contains("hush"), "{error}");
            assert_eq!(scene.requests(), [""; 0]);
        }
    }
}

#[tokio::test]
async fn a_wrong_environment_is_an_error_and_no_other_source_is_tried() {
    let cases: [(Option<&str>, Variables<'_>, &str); 9] = [
        (Some("laek"), &KEYS, "no [profile laek] in"),
        (None, &[("AWS_PROFILE", "laek"), WEB_IDENTITY[0], WEB_IDENTITY[1]], "no [laek] in"),
        (None, &KEYS[..1], "but AWS_SECRET_ACCESS_KEY is not"),
        (None, &KEYS[1..], "but AWS_ACCESS_KEY_ID is not"),
        (None, &WEB_IDENTITY[..1], "only one is set"),
        (None, &WEB_IDENTITY[1..], "only one is set"),
        (None, &WEB_IDENTITY, "web identity: cannot read the token file"),
        (None, &[("AWS_SHARED_CREDENTIALS_FILE", "~/.aws")], "cannot read"),
        (None, &[("AWS_EC2_METADATA_DISABLED", "True")], "none were found"),
    ];
    for (profile, variables, expected) in cases {
        let scene = scene(profile, variables);
        let error = scene.error().await;
        assert!(error.contains(expected), "{error}");
        assert_eq!(scene.requests(), [""; 0]);
    }
}

#[tokio::test]
async fn a_failing_service_reports_its_own_error_and_no_other_source_is_tried() {
    let cases: [(Variables<'_>, &str); 2] = [
        (&[WEB_IDENTITY[0], WEB_IDENTITY[1], CONTAINER], "web identity: cannot assume arn:pod"),
        (&[CONTAINER], "the container endpoint: "),
    ];
    for (variables, expected) in cases {
        let scene = scene(None, variables);
        scene.write("token", "hush");
        scene.state().is_down = true;
        let error = scene.error().await;
        assert!(error.starts_with(expected) && error.contains("OutOfOrder"), "{error}");
        assert!(!error.contains("hush"), "{error}");
        assert_eq!(scene.requests().len(), 1);
    }
}

#[tokio::test]
async fn a_chain_of_roles_is_assumed_from_its_source_outwards() {
    let scene = scene(Some("outer"), &KEYS);
    scene.write("credentials", &format!("[base]\n{}", static_keys("base")));
    scene.write(
        "config",
        "[profile outer]\nrole_arn = arn:outer\nsource_profile = inner\nexternal_id = a+b\n\
         role_session_name = cache\nduration_seconds = 900\n\
         [profile inner]\nrole_arn = arn:inner\nsource_profile = base\n",
    );
    assert_eq!(scene.access_key().await, "key-2");
    let [inner, outer] = scene.requests().try_into().unwrap();
    assert!(inner.contains("Credential=base/") && inner.contains("/eu-north-1/sts/"), "{inner}");
    assert!(inner.ends_with("RoleArn=arn%3Ainner&RoleSessionName=nilas"), "{inner}");
    assert!(outer.contains("Credential=key-1/") && outer.contains("security-token"), "{outer}");
    let form = "RoleArn=arn%3Aouter&RoleSessionName=cache&DurationSeconds=900&ExternalId=a%2Bb";
    assert!(outer.ends_with(form), "{outer}");
}

#[tokio::test]
async fn a_role_is_assumed_with_every_kind_of_source() {
    let process = r#"echo '{"Version": 1, "AccessKeyId": "ran", "SecretAccessKey": "a #b"}'"#;
    for (settings, signer) in [
        ("credential_source = Environment".to_owned(), "mine"),
        ("credential_source = EcsContainer".to_owned(), "key-1"),
        ("credential_source = Ec2InstanceMetadata".to_owned(), "key-1"),
        (format!("source_profile = lake\n{}", static_keys("own")), "own"),
        (format!("source_profile = b\n[profile b]\ncredential_process = {process}"), "ran"),
        (
            "source_profile = b\n[profile b]\nrole_arn = arn:b\nweb_identity_token_file = ~/.aws/token"
                .to_owned(),
            "key-1",
        ),
    ] {
        let scene = scene(Some("lake"), &[KEYS[0], KEYS[1], CONTAINER]);
        scene.write("token", "jwt");
        scene.write("config", &format!("[profile lake]\nrole_arn = arn:a\n{settings}\n"));
        let key = scene.access_key().await;
        assert_eq!(key, format!("key-{}", scene.state().issued));
        let last = scene.requests().pop().unwrap();
        assert!(last.contains(&format!("Credential={signer}/")), "{settings}: {last}");
    }
}

#[tokio::test]
async fn the_sts_endpoint_follows_the_region_and_the_overrides() {
    let (general, own) = (("AWS_ENDPOINT_URL", "http://all.test"), "http://sts.test/path");
    let services = "services = s\n[services s]\nsts =\n  endpoint_url = http://nested.test";
    let cases: [(Variables<'_>, &str, &str); 8] = [
        (&[], "", "https://sts.eu-north-1.amazonaws.com/"),
        (&[("AWS_REGION", "cn-north-1")], "region = x", "https://sts.cn-north-1.amazonaws.com.cn/"),
        (&[("AWS_STS_REGIONAL_ENDPOINTS", "legacy")], "", "https://sts.amazonaws.com/"),
        (&[general], services, "http://all.test/"),
        (&[general, ("AWS_ENDPOINT_URL_STS", own)], "", own),
        (&[], services, "http://nested.test/"),
        (&[], "endpoint_url = http://profile.test", "http://profile.test/"),
        (
            &[general, ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")],
            "",
            "https://sts.eu-north-1.",
        ),
    ];
    for (variables, settings, url) in cases {
        let scene = scene(None, &[variables, &WEB_IDENTITY].concat());
        scene.write("token", "jwt");
        scene.write("config", &format!("[default]\n{settings}\n"));
        scene.key().await;
        assert!(scene.requests()[0].starts_with(url), "{:?}", scene.requests());
    }
}

#[tokio::test]
async fn setting_names_may_be_in_upper_case() {
    let scene = scene(None, &[]);
    scene.write("credentials", "[default]\nAWS_ACCESS_KEY_ID=Mine\nAWS_SECRET_ACCESS_KEY=hush\n");
    assert_eq!(scene.access_key().await, "Mine");
}
