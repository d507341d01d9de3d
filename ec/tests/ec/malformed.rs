//! No bytes make a decoder panic. Random bytes rarely get past the first field, so the inputs are
//! valid encodings with a few random edits.

use nilas_ec::layout::Layout;
use nilas_ec::log::{Entry, Replica};
use nilas_ec::message::{Envelope, Refusal, Response};
use nilas_ec::partition::{Call, Record, Reply, State};
use nilas_ec::store::{Ring, Superblock, Tail, checksum};
use nilas_ec::{StoreId, StreamId, wire};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::{fuzz_store, samples};

/// Each edit replaces up to two bytes with up to eleven, which is longer than any varint.
fn edited(samples: Vec<Vec<u8>>, byte: BoxedStrategy<u8>) -> impl Strategy<Value = Vec<u8>> {
    let insertion = prop_oneof![3 => vec(byte.clone(), 0..2), 1 => vec(byte, 0..12)];
    let edits = vec((any::<Index>(), 0..3_usize, insertion), 0..4);
    (prop::sample::select(samples), edits).prop_map(|(mut bytes, edits)| {
        for (index, removed, inserted) in edits {
            let at = index.index(bytes.len() + 1);
            bytes.splice(at..(at + removed).min(bytes.len()), inserted);
        }
        bytes
    })
}

fn extreme_byte() -> BoxedStrategy<u8> {
    prop_oneof![Just(0), Just(1), Just(0xff), any::<u8>()].boxed()
}

fn encodings() -> Vec<Vec<u8>> {
    let envelope =
        |request| Envelope { cluster: [1; 16], store: Some(StoreId(2)), revision: 3, request };
    let requests = samples::requests().into_iter().map(|request| wire::encode(&envelope(request)));
    let records = samples::records().into_iter().map(|record| wire::encode(&record));
    requests.chain(records).map(Vec::from).collect()
}

#[test]
fn a_cut_extended_or_newer_record_is_rejected() {
    let is_valid = |bytes: &[u8]| wire::decode::<Record>(bytes).is_some();
    for bytes in samples::records().iter().map(wire::encode) {
        assert!(is_valid(&bytes));
        assert!(!(0..bytes.len()).any(|length| is_valid(&bytes[..length])));
        assert!(!is_valid(&[&bytes[..], &[0]].concat()));
        assert!(!is_valid(&[&[wire::VERSION + 1], &bytes[1..]].concat()));
    }
}

proptest! {
    #![proptest_config(crate::cases(3000))]

    #[test]
    fn what_decodes_as_a_record_or_message_encodes_to_the_same_value(bytes in edited(encodings(), extreme_byte())) {
        macro_rules! check {
            ($($kind:ty),*) => {$(
                if let Some(value) = wire::decode::<$kind>(&bytes) {
                    prop_assert_eq!(wire::decode::<$kind>(&wire::encode(&value)), Some(value));
                }
            )*};
        }
        check!(Envelope, Result<Response, Refusal>, Entry, Record, Call, Reply);
        let _ = Replica::recover(&bytes, |_, position| position % 4 != 0);
        wire::decode(&bytes).into_iter().for_each(|record| State::default().apply(record));
    }

    #[test]
    fn a_layout_that_decodes_can_be_used(
        bytes in edited(vec![samples::layout().encode()], prop::sample::select(&b"0123456789-\",{}[]"[..]).boxed()),
    ) {
        if let Ok(layout) = Layout::decode(&bytes) {
            let partition = layout.partition("bucket", "b/key");
            prop_assert!(layout.policies.is_empty() || layout.logs.contains_key(&partition));
            prop_assert!(layout.active(StreamId(0)).is_none_or(|term| term.fences_needed() > 0));
            prop_assert_eq!(Layout::decode(&layout.encode()), Ok(layout));
        }
    }

    #[test]
    fn a_superblock_that_decodes_describes_usable_lanes(sizes in vec(extreme_byte(), 14), length in 0..100_usize) {
        let (_, mut page) = Superblock::new(StoreId(1), [2; 16], 1 << 30, 2).initial_pages().pop().unwrap();
        page[36..50].copy_from_slice(&sizes);
        let sum = checksum(&page[..50]);
        page[50..54].copy_from_slice(&sum.to_le_bytes());
        prop_assert!(length >= 54 || Superblock::decode(&page[..length]).is_err());
        if let Ok(superblock) = Superblock::decode(&page) {
            let lane = superblock.lane(superblock.lanes - 1);
            prop_assert!(lane.file_offset(lane.ring_bytes - 1) < superblock.bytes);
            prop_assert!(Ring::new(lane, Tail::default()).has_room());
        }
    }

    #[test]
    fn recovery_of_an_edited_store_stays_within_it(edits in vec(extreme_byte(), 0..24)) {
        fuzz_store::run(&edits);
    }
}

#[test]
fn an_inconsistent_layout_is_rejected() {
    let valid = String::from_utf8(samples::layout().encode()).unwrap();
    for (field, wrong) in [
        ("\"partitions\":2", "\"partitions\":3"),
        ("\"partitions\":2", "\"partitions\":0"),
        ("\"quorum\":2", "\"quorum\":0"),
        ("\"quorum\":2", "\"quorum\":4"),
        ("\"quorum\":3", "\"quorum\":2"),
        ("\"tolerate\":0", "\"tolerate\":255"),
    ] {
        let decoded = Layout::decode(valid.replace(field, wrong).as_bytes());
        assert_eq!(decoded, Err("is inconsistent".to_owned()), "{wrong}");
    }
}
