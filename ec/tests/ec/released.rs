//! A layout that release fbc96630 stores only after a fault, so that its recordings lack it.
//! The text follows that release's definitions. Never edit it to make a test pass.

use nilas_ec::layout::{Document, Fallback};
use nilas_ec::{StoreId, StreamId};

const LAYOUT: &str = r#"{
    "format":1,"id":7,"revision":9,"tolerate":1,"geometry":null,"partitions":2,"policies":[],
    "logs":{
        "0":{"tolerate":1,"claim":null,"accepts_loss":true,"active":
            {"term":5,"owner":{"store":1,"node":"a"},"replicas":[{"store":1,"node":"a"}],"quorum":1}},
        "1":{"tolerate":1,"claim":null,"accepts_loss":false,"active":
            {"term":6,"owner":{"store":2,"node":"b"},"replicas":[{"store":2,"node":"b"}],"quorum":1}}},
    "fallbacks":{
        "0":{"copies":{"end":40,"term":{"term":3,"owner":{"store":1,"node":"a"},
            "replicas":[{"store":1,"node":"a"},{"store":2,"node":"b"}],"quorum":2}}},
        "1":"empty"},
    "written_off":{"0":[1]},
    "roll_call":{"2":true}
}"#;

#[test]
fn a_released_layout_keeps_the_fields_that_guard_recovery() {
    let guards = Document::decode(LAYOUT.as_bytes()).expect("it is valid").guards;
    let (term, end) = guards.fallbacks[&StreamId(0)].copies().expect("it has copies");
    assert_eq!((term.term, term.replicas.len(), end), (3, 2, 40));
    assert_eq!(guards.fallbacks[&StreamId(1)], Fallback::Empty);
    assert!(guards.written_off[&StreamId(0)].contains(&StoreId(1)));
    assert!(guards.roll_call[&StoreId(2)]);
}
