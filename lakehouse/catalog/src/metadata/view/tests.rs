//! Replacements of a view by clients that know nothing of each other.
//! The model is the last replacement alone.

use proptest::prelude::*;
use serde_json::json;

use super::*;

fn schema(column: u8, id: i32) -> Value {
    let field = json!({"id": 1, "name": format!("c{column}"), "type": "int", "required": false});
    json!({"type": "struct", "schema-id": id, "fields": [field]})
}

fn version(text: u8, id: i32) -> Value {
    json!({
        "version-id": id, "schema-id": id, "timestamp-ms": 1, "default-namespace": [], "later": 1,
        "representations": [{"type": "sql", "dialect": "a", "sql": text.to_string()}],
    })
}

proptest! {
    #[test]
    fn the_last_replacement_wins_with_its_own_schema(
        steps in prop::collection::vec((0..4u8, 0..4u8, -1..3i32), 1..30),
        kept in 1..5usize,
    ) {
        let creation = json!({
            "name": "v", "schema": schema(0, 7), "view-version": version(0, 9),
            "properties": {"version.history.num-entries": kept.to_string()},
        });
        let creation: ViewCreation = serde_json::from_str(&creation.to_string()).unwrap();
        let mut view = creation.into_metadata(Uuid::nil(), "s3://b/v".to_owned(), 1).unwrap();
        for (column, text, id) in steps {
            let changes = json!({"updates": [
                {"action": "add-schema", "schema": schema(column, id)},
                {"action": "add-view-version", "view-version": version(text, id)},
                {"action": "set-current-view-version", "view-version-id": id},
            ]});
            let changes: ViewChanges = serde_json::from_str(&changes.to_string()).unwrap();
            view = changes.apply(&view, 2).unwrap();
            assert_eq!(changes.apply(&view, 3).unwrap(), view);
            assert_eq!(ViewMetadata::parse(&serde_json::to_vec(&view).unwrap()).unwrap(), view);

            let current = view.current().unwrap();
            assert_eq!(current.representations[0]["sql"], text.to_string());
            assert_eq!(json!(current.unknown), json!({"later": 1}));
            let stored = view.schemas.iter().find(|it| it.schema_id == current.schema_id);
            assert_eq!(json!(stored), schema(column, current.schema_id));
            assert_eq!(view.version_log.last().unwrap().version_id, view.current_version_id);
            assert!(view.versions.len() <= kept && view.schemas.len() <= kept + 1);
        }
    }
}
