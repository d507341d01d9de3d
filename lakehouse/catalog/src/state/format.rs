//! The state as the JSON of `_nilas/catalog.json`, which docs/FORMATS.md describes.
//! Members that were added to version 1 are optional, so that earlier and later releases read each other's states.
//! An earlier release would drop the views with its next write. A state with views has version 2, which it refuses.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use nilas_iceberg::catalog::{Namespace, Properties, TableName};
use serde::{Deserialize, Serialize};

use super::{Dropped, Entry, State};

const VERSION: u32 = 1;
const VERSION_WITH_VIEWS: u32 = 2;

#[derive(Deserialize)]
struct Header {
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct Document<'a> {
    version: u32,
    counter: u64,
    #[serde(default)]
    write_ids: Cow<'a, VecDeque<String>>,
    namespaces: Vec<NamespaceRecord<'a>>,
    tables: Vec<TableRecord<'a>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    views: Vec<TableRecord<'a>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dropped: Vec<Arc<Dropped>>,
}

#[derive(Serialize, Deserialize)]
struct NamespaceRecord<'a> {
    namespace: Cow<'a, [String]>,
    properties: Cow<'a, Properties>,
}

#[derive(Serialize, Deserialize)]
struct TableRecord<'a> {
    namespace: Cow<'a, [String]>,
    name: Cow<'a, str>,
    #[serde(flatten)]
    entry: Cow<'a, Entry>,
}

impl<'a> TableRecord<'a> {
    fn new((name, entry): (&'a TableName, &'a Entry)) -> Self {
        Self {
            namespace: Cow::Borrowed(&name.namespace.0),
            name: Cow::Borrowed(&name.name),
            entry: Cow::Borrowed(entry),
        }
    }
}

pub(super) fn encode(state: &State) -> Vec<u8> {
    let namespaces = state.namespaces.iter().map(|(name, properties)| NamespaceRecord {
        namespace: Cow::Borrowed(&name.0),
        properties: Cow::Borrowed(properties),
    });
    let document = Document {
        version: if state.views.is_empty() { VERSION } else { VERSION_WITH_VIEWS },
        counter: state.counter,
        write_ids: Cow::Borrowed(&state.write_ids),
        namespaces: namespaces.collect(),
        tables: state.tables().map(TableRecord::new).collect(),
        views: state.views().map(TableRecord::new).collect(),
        dropped: state.dropped.clone(),
    };
    serde_json::to_vec(&document).expect("all keys are strings")
}

/// Whether a later release has written the object.
pub(super) fn is_newer(json: &[u8]) -> bool {
    serde_json::from_slice::<Header>(json).is_ok_and(|header| header.version > VERSION_WITH_VIEWS)
}

/// The error completes a sentence about the object.
pub(super) fn decode(json: &[u8]) -> Result<State, String> {
    let damaged = |cause: String| format!("is damaged ({cause}); run `nilas catalog restore`");
    // An editor may have added a byte order mark during a repair.
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let Header { version } = serde_json::from_slice(json).map_err(|it| damaged(it.to_string()))?;
    if version != VERSION && version != VERSION_WITH_VIEWS {
        return Err(format!("has the format version {version}; upgrade nilas-platform"));
    }
    let document: Document = serde_json::from_slice(json).map_err(|it| damaged(it.to_string()))?;
    if version == VERSION_WITH_VIEWS && document.views.is_empty() {
        return Err(damaged("its views are missing".to_owned()));
    }
    let write_ids = document.write_ids.into_owned();
    let mut state = State {
        counter: document.counter,
        write_ids,
        dropped: document.dropped,
        ..State::default()
    };
    for record in document.namespaces {
        state.namespaces.insert(Namespace(record.namespace.into()), record.properties.into_owned());
    }
    for TableRecord { namespace, name, entry } in document.tables {
        let name = TableName { namespace: Namespace(namespace.into()), name: name.into() };
        state.check_vacant(&name).map_err(|error| damaged(error.message))?;
        state.tables.insert(name.into(), entry.into_owned().into());
    }
    for TableRecord { namespace, name, entry } in document.views {
        let name = TableName { namespace: Namespace(namespace.into()), name: name.into() };
        state.check_vacant(&name).map_err(|error| damaged(error.message))?;
        state.views.insert(name.into(), entry.into_owned().into());
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VERSION_1: &str = concat!(
        r#"{"version":1,"counter":7,"write_ids":["b","a"],"#,
        r#""namespaces":[{"namespace":["shop"],"properties":{"owner":"é"}}],"#,
        r#""tables":[{"namespace":["shop"],"name":"a.b","location":"s3://lake/t","#,
        r#""other_folders":["s3://sea/u"],"metadata":"s3://lake/t/1.metadata.json","digest":"00"}]}"#,
    );

    #[test]
    fn version_1_is_written_as_it_was_read() {
        assert_eq!(encode(&decode(VERSION_1.as_bytes()).unwrap()), VERSION_1.as_bytes());
    }

    #[test]
    fn a_state_has_version_2_exactly_while_it_has_views() {
        let without_views = VERSION_1.replace(r#""version":1"#, r#""version":2"#);
        assert!(decode(without_views.as_bytes()).unwrap_err().contains("damaged"));
        let json = without_views.replace(r#""tables":"#, r#""tables":[],"views":"#);
        let mut state = decode(json.as_bytes()).unwrap();
        assert_eq!(encode(&state), json.as_bytes());
        state.views.clear();
        assert!(encode(&state).starts_with(br#"{"version":1,"#));
    }

    #[test]
    fn no_truncated_or_newer_object_is_accepted() {
        for length in 0..VERSION_1.len() {
            assert!(decode(&VERSION_1.as_bytes()[..length]).unwrap_err().contains("damaged"));
        }
        assert!(decode(br#"{"version": 3}"#).unwrap_err().contains("upgrade"));
    }

    #[test]
    fn a_state_knows_its_recent_ancestors_from_their_rivals() {
        let (mut winner, mut loser) = (State::default(), State::default());
        winner.advance();
        loser.advance();
        let mut later = winner.clone();
        for _ in 0..super::super::WRITE_IDS_MAX {
            assert_eq!(later.descends_from(&winner), Some(true));
            assert_eq!(later.descends_from(&loser), Some(false));
            later.advance();
        }
        assert_eq!(
            (later.descends_from(&winner), winner.descends_from(&later)),
            (None, Some(false))
        );
    }

    proptest! {
        #[test]
        fn a_changed_byte_never_hides_a_table(at in 0..VERSION_1.len(), byte: u8) {
            let mut json = VERSION_1.as_bytes().to_vec();
            json[at] = byte;
            if let Ok(state) = decode(&json) {
                prop_assert_eq!(state.tables.len(), 1);
                prop_assert_eq!(decode(&encode(&state)), Ok(state));
            }
        }
    }
}
