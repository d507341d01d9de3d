//! An event in the JSON format of CloudEvents 1.0. Its data is never parsed into values, so numbers keep all their digits.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

/// The type of the change feed's events.
pub(crate) const COMMIT_TYPE: &str = "org.apache.iceberg.snapshot.committed";
/// The source of a commit event is this and the catalog's name.
pub(crate) const CATALOG_SOURCE: &str = "/catalogs/";
const VERSION: &str = "1.0";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Box<RawValue>>")]
pub(crate) struct CloudEvent {
    pub id: String,
    pub source: String,
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
    /// All other members, including `specversion` and `data_base64`.
    #[serde(flatten)]
    pub attributes: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<RawValue>>,
}

impl CloudEvent {
    pub(crate) fn new(kind: &str, source: &str, id: &str) -> CloudEvent {
        CloudEvent {
            id: id.to_owned(),
            source: source.to_owned(),
            kind: kind.to_owned(),
            subject: None,
            time: None,
            attributes: Map::from_iter([("specversion".to_owned(), VERSION.into())]),
            data: None,
        }
    }

    pub(crate) fn with_subject(self, subject: &str) -> CloudEvent {
        CloudEvent { subject: Some(subject.to_owned()), ..self }
    }

    pub(crate) fn with_data(self, data: &impl Serialize) -> CloudEvent {
        CloudEvent { data: Some(to_raw_value(data).expect("the data has a JSON form")), ..self }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("an event has a JSON form")
    }

    /// Checks an event from outside. The error says what to change.
    pub(crate) fn checked(
        mut attributes: Map<String, Value>,
        data: Option<Box<RawValue>>,
    ) -> Result<CloudEvent, String> {
        attributes.retain(|_, value| !value.is_null());
        if attributes.get("specversion").is_none_or(|version| version != VERSION) {
            return Err(format!("the event needs the specversion {VERSION:?}"));
        }
        if let Some((name, _)) = attributes.iter().find(|(_, it)| it.is_array() || it.is_object()) {
            return Err(format!("the attribute {name:?} is an array or object; move it into data"));
        }
        if let Some(encoded) = attributes.get("data_base64") {
            let is_valid = encoded.as_str().is_some_and(|text| STANDARD.decode(text).is_ok());
            if !is_valid || data.as_ref().is_some_and(|data| data.get() != "null") {
                return Err(
                    "data_base64 must be Base64, and cannot be combined with data".to_owned()
                );
            }
        }
        let mut take = |name: &str| match attributes.remove(name) {
            None => Ok(None),
            Some(Value::String(text)) if !text.contains(char::is_control) => {
                Ok(Some(text).filter(|text| !text.is_empty()))
            }
            Some(_) => {
                Err(format!("the event's {name} must be a string without control characters"))
            }
        };
        let mut require =
            |name| take(name)?.ok_or_else(|| format!("the event has no {name}; add one"));
        let (id, source, kind) = (require("id")?, require("source")?, require("type")?);
        let subject = take("subject")?;
        let time = take("time")?.map(|time| time.parse()).transpose();
        let time = time.map_err(|_| "the event's time must look like 2026-01-31T12:00:00Z")?;
        Ok(CloudEvent { id, source, kind, subject, time, attributes, data })
    }
}

impl TryFrom<BTreeMap<String, Box<RawValue>>> for CloudEvent {
    type Error = String;

    fn try_from(mut members: BTreeMap<String, Box<RawValue>>) -> Result<CloudEvent, String> {
        let data = members.remove("data");
        let mut attributes = Map::new();
        for (name, text) in members {
            let value = serde_json::from_str(text.get());
            let value =
                value.map_err(|error| format!("the attribute {name:?} is invalid: {error}"))?;
            attributes.insert(name, value);
        }
        CloudEvent::checked(attributes, data)
    }
}
