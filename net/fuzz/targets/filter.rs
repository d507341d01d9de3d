//! Any text as a metadata filter, and after the first line break as the metadata that it is applied to.
//! Nothing panics, and filters obey the laws of their connectives and negations.

use nilas_search::filter::Filter;

pub(crate) fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (filter, metadata) = text.split_once('\n').unwrap_or((&text, ""));
    let matches = |text: &str| Filter::parse(text, &[]).ok().map(|it| it.matches(metadata));
    let Some(result) = matches(filter) else { return };
    let (present, absent) = (r#"{"a":{"$exists":true}}"#, r#"{"a":{"$exists":false}}"#);
    let split =
        format!(r#"{{"$or":[{{"$and":[{filter},{present}]}},{{"$and":[{filter},{absent}]}}]}}"#);
    // The longer filter may exceed the limits on size and depth.
    assert!(matches(&split).is_none_or(|same| same == result));
    assert!(Filter::parse(&split, &["a".to_owned()]).is_err());
    assert_ne!(matches(r#"{"a":{"$in":[1,"a",true]}}"#), matches(r#"{"a":{"$nin":[1,"a",true]}}"#));
    assert_eq!(matches(r#"{"a":{"$gte":1}}"#), matches(r#"{"$or":[{"a":{"$gt":1}},{"a":1.0}]}"#));
}
