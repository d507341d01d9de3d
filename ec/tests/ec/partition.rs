//! A partition's state: a snapshot rebuilds it wherever the replay starts or the snapshot is cut off, and
//! unresolved attempts delay exactly the versions that they could undo.

use std::rc::Rc;

use nilas_base::Rng;
use nilas_ec::partition::{
    Action, Attempt, Body, Content, KeyState, Name, Record, Size, State, Version,
};
use proptest::prelude::*;

use crate::samples::{blob, holder, part, payload, version};

/// A record that an owner in this state could append at `position`.
fn next_record(state: &State, position: u64, rng: &mut Rng) -> Record {
    let name = Name::new("bucket", ["a", "b"][rng.below(2) as usize]);
    let uploads: Vec<_> = state.uploads().iter().filter(|((it, _), _)| *it == name).collect();
    let blobs: Vec<_> = state.blobs().collect();
    let staged = |number| part(number, Content::Staged(blob(position)));
    let put = |body| Record::Version(name.clone(), version(position, "etag", body));
    let id = rng.below(3);
    match (rng.below(12), uploads.first()) {
        (0, _) => put(None),
        (1, _) => put(Some(Body::Whole(staged(0)))),
        (2, _) => Record::Clean(name, rng.below(position + 1)),
        (3, _) => Record::Attempt(name, Attempt { id, version: position, action: Action::Delete }),
        (4, _) => Record::Resolve(name, id),
        (5, _) => Record::OpenRelay(name, id),
        (6, _) => Record::CloseRelay(name, id),
        (7, _) if !blobs.is_empty() => {
            let (name, blob) = blobs[rng.below(blobs.len() as u64) as usize];
            let holders = vec![Some(holder(position)); 3];
            Record::Moved(name.clone(), nilas_ec::Blob { holders, ..blob.clone() })
        }
        (8, Some(((_, upload_id), upload))) if id > 0 => put(Some(Body::Parts {
            upload_id: upload_id.clone(),
            parts: upload.parts.values().cloned().collect(),
            lists_checksums: false,
            headers: Vec::new(),
        })),
        (8, Some(((_, upload_id), _))) => Record::CloseUpload(name, upload_id.clone()),
        (_, Some(((_, upload_id), _))) => {
            Record::Part(name, upload_id.clone(), staged(id as u16 + 1))
        }
        (_, None) => Record::OpenUpload(name, position.to_string(), Vec::new()),
    }
}

/// The state that some records add up to. The order of attempts and relays has no meaning.
fn replay<'a>(records: impl IntoIterator<Item = &'a Record>) -> (Vec<String>, Size) {
    let mut state = State::default();
    records.into_iter().for_each(|record| state.apply(record.clone()));
    let mut snapshot: Vec<String> = state.snapshot().iter().map(|it| format!("{it:?}")).collect();
    snapshot.sort();
    (snapshot, state.size())
}

proptest! {
    #![proptest_config(crate::cases(300))]

    #[test]
    fn a_snapshot_replaces_any_prefix_of_the_log(length in 0..60_u64, seed: u64) {
        let (mut state, mut log, mut rng) = (State::default(), Vec::new(), Rng::from_seed(seed));
        for position in 0..length {
            let record = next_record(&state, position, &mut rng);
            log.push(record.clone());
            state.apply(record);
        }
        let (expected, snapshot) = (replay(&log), state.snapshot());
        prop_assert_eq!(&replay(&snapshot), &expected);
        let cut = rng.below(snapshot.len() as u64 + 1) as usize;
        prop_assert_eq!(&replay(log.iter().chain(&snapshot[..cut])), &expected);
        let released = rng.below(length + 1) as usize;
        prop_assert_eq!(&replay(log[released..].iter().chain(&snapshot)), &expected);
        let kept: u64 = snapshot.iter().flat_map(Record::blobs).map(|blob| blob.length).sum();
        prop_assert_eq!(kept, state.size().blob_bytes);
    }
}

fn object(sequence: u64, etag: &str) -> Version {
    version(sequence, etag, Some(Body::Whole(part(0, Content::Inline(payload(etag))))))
}

#[test]
fn an_unresolved_attempt_delays_the_versions_that_it_could_undo() {
    let if_old = || Action::Upload(Some("old".to_owned()));
    let tombstone = || version(2, "", None);
    for (action, next, is_delayed) in [
        (if_old(), object(2, "new"), false),
        (if_old(), object(2, "old"), true),
        (if_old(), object(1, "old"), false),
        (if_old(), tombstone(), true),
        (Action::Upload(None), object(2, "new"), false),
        (Action::Upload(None), tombstone(), true),
        (Action::Delete, object(2, "new"), true),
        (Action::Delete, tombstone(), false),
        (Action::Complete(None), object(1, "new"), false),
        (Action::Complete(None), object(2, "new"), true),
        (Action::Complete(None), tombstone(), true),
        (Action::Complete(None), object(2, "new"), true),
        (Action::Complete(None), tombstone(), true),
    ] {
        let attempts = vec![Attempt { id: 9, version: 1, action }];
        let key = KeyState { version: Some(Rc::new(next)), attempts };
        assert_eq!(key.is_delayed(), is_delayed, "{key:?}");
        assert!(!KeyState { version: None, ..key }.is_settled());
    }
}

#[test]
fn uploading_an_older_version_leaves_the_newer_one_dirty() {
    let (mut state, name) = (State::default(), Name::new("bucket", "key"));
    state.apply(Record::Version(name.clone(), object(3, "old")));
    state.apply(Record::Version(name.clone(), object(5, "new")));
    state.apply(Record::Clean(name.clone(), 3));
    assert_eq!(state.version(&name).map(|it| (it.sequence, it.dirty_sequence)), Some((5, 4)));
    state.apply(Record::Clean(name, 5));
    assert_eq!((state.keys().len(), state.size()), (0, Size::default()));
}
