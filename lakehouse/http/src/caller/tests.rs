//! `Authorization` headers with the schemes Basic and Bearer.

use base64::engine::general_purpose::STANDARD;
use nilas_config::{ClientCredential, Inputs, Order};
use proptest::prelude::*;

use super::*;

fn keys(access_key: &str, secret_key: &str) -> Keys {
    let inputs = Inputs { cores: 1, ..Inputs::default() };
    let Ok(Order::Run { mut config, .. }) = nilas_config::load(&inputs) else { unreachable!() };
    config.credentials.push(ClientCredential::new(access_key, secret_key));
    Keys::new(&config)
}

#[test]
fn a_token_is_identified_by_its_digest_and_never_shown() {
    let keys = keys("a", "b");
    let caller = |header| keys.authenticate_header(header).unwrap();
    assert_eq!(caller("Bearer hush").id, caller("bearer  hush ").id);
    assert_ne!(caller("Bearer hush").id, caller("Bearer Hush").id);
    assert!(!format!("{:?}", caller("Bearer hush")).contains("hush"));
    assert!(keys.authenticate_header("Bearer ").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn only_the_exact_pair_is_accepted(
        access_key in "[a:]{1,3}",
        secret_key in "[a:é]{1,3}",
        other in "[a:é]{0,7}",
    ) {
        let (keys, pair) = (keys(&access_key, &secret_key), format!("{access_key}:{secret_key}"));
        for encoded in [STANDARD.encode(&pair), STANDARD_NO_PAD.encode(&pair)] {
            let caller = keys.authenticate_header(&format!("Basic {encoded}")).unwrap();
            prop_assert_eq!(&caller.id, &access_key);
        }
        let outcome = keys.authenticate_header(&format!("Basic {}", STANDARD.encode(&other)));
        prop_assert_eq!(outcome.is_ok(), other == pair);
    }

    #[test]
    fn other_headers_are_refused(header in "(Basic |Digest |)\\PC{0,20}") {
        prop_assert!(keys("access", "secret").authenticate_header(&header).is_err());
    }
}
