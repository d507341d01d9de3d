//! Tests of the HTTP binding and the JSON format.

use http::HeaderMap;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::binding::decode;

const BATCH: (&str, &str) = ("content-type", "application/cloudevents-batch+json");
const BINARY: [(&str, &str); 3] = [("ce-specversion", "1.0"), ("ce-source", "s"), ("ce-type", "t")];

/// The first event as it would be stored.
fn stored(headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Result<String, String> {
    let headers: HeaderMap = headers
        .iter()
        .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
        .collect();
    let events = decode(&headers, body.as_ref()).map_err(|error| error.message)?;
    Ok(serde_json::to_string(&events.first()).unwrap())
}

#[test]
fn data_keeps_its_digits_and_escapes() {
    let data = r#"[123456789012345678901234567890,0.10,"\u0000"]"#;
    let event =
        format!(r#"{{"specversion":"1.0","id":"1","source":"s","type":"t","data":{data}}}"#);
    assert!(stored(&[], format!("\u{feff}{event}\r\n")).unwrap().contains(data));
}

#[test]
fn a_refusal_names_the_attribute() {
    let cases = [
        ("specversion", json!("0.3")),
        ("id", json!("")),
        ("id", json!(1)),
        ("source", Value::Null),
        ("type", json!("a\0b")),
        ("time", json!("yesterday")),
        ("data_base64", json!("?")),
        ("extension", json!({})),
    ];
    for (name, value) in cases {
        let mut event = json!({"specversion": "1.0", "id": "1", "source": "s", "type": "t"});
        event[name] = value;
        let message = stored(&[], event.to_string()).unwrap_err();
        assert!(message.replace("invalid", "").contains(name), "{message}");
    }
}

proptest! {
    #[test]
    fn a_header_is_unquoted_once_and_before_it_is_percent_decoded(id in r#"[a "\\%2]{1,12}"#) {
        let quoted = format!("{:?}", id.replace('%', "%25"));
        let encoded = utf8_percent_encode(&id, NON_ALPHANUMERIC).to_string();
        for value in [quoted, encoded] {
            let text = stored(&[&BINARY[..], &[("ce-id", &value)]].concat(), "").unwrap();
            prop_assert_eq!(&serde_json::from_str::<Value>(&text).unwrap()["id"], &json!(id));
        }
    }

    #[test]
    fn the_three_modes_give_the_same_event(id in "\\PC{1,20}", text: String, number: i64) {
        let data = json!([text, number]);
        let event = json!({"specversion": "1.0", "id": id, "source": "s", "type": "t", "data": data});
        let encoded = utf8_percent_encode(&id, NON_ALPHANUMERIC).to_string();
        let binary = [&BINARY[..], &[("ce-id", &encoded)]].concat();
        for text in [
            stored(&[], event.to_string()),
            stored(&[BATCH], json!([event]).to_string()),
            stored(&binary, data.to_string()),
        ] {
            prop_assert_eq!(&serde_json::from_str::<Value>(&text.unwrap()).unwrap(), &event);
        }
    }

    #[test]
    fn any_body_in_binary_mode_makes_a_valid_event(body: Vec<u8>, kind in "|text/plain|image/png") {
        let headers = [&BINARY[..], &[("ce-id", "1"), ("content-type", &kind)]].concat();
        let text = stored(&headers, body).unwrap();
        prop_assert!(stored(&[], text).is_ok());
    }
}
