//! What recovery may conclude: from a lane's marks about its own end, from replicas about a log, and from the layout
//! about older copies.

use bytes::Bytes;
use nilas_base::Rng;
use nilas_ec::layout::{Document, Fallback, Guards, Layout};
use nilas_ec::log::{Replica, Witness, Writer};
use nilas_ec::message::{Append, Refusal};
use nilas_ec::partition::{Name, Record, State};
use nilas_ec::store::batch::Item;
use nilas_ec::store::{Key, Mark, Marks, PAGE_BYTES};
use nilas_ec::{StoreId, StreamId};
use proptest::prelude::*;

use crate::lane::{BATCH_BYTES, Lane, STREAM};
use crate::samples;

/// A lane with so many batches of one page, each with its mark.
fn marked_lane(batches: u64) -> Lane {
    let mut lane = Lane::format(64 * u64::from(BATCH_BYTES) / PAGE_BYTES);
    (0..2).for_each(|page| write_mark(&mut lane, page, Mark::between_batches(0, false)));
    for sequence in 0..batches {
        write_mark(&mut lane, sequence as usize % 2, Mark::beside_batch(sequence, true, false));
        let record = Item::new(Key::Record(STREAM, 1, sequence), Bytes::from_static(b"record"));
        lane.write_batch(vec![record]).unwrap();
    }
    lane
}

fn write_mark(lane: &mut Lane, page: usize, mark: Mark) {
    let bytes = mark.encode(&lane.ring.unmoved_tail(), &lane.area);
    lane.file[lane.area.tail_offsets()[page] as usize..][..bytes.len()].copy_from_slice(&bytes);
}

/// The batches that recovery finds, and whether it reports damage and doubt.
fn judge(lane: &Lane) -> (u64, bool, bool) {
    let recovery = lane.recover();
    let found = recovery.ring.head().1;
    let marks = Marks::decode(&lane.file[lane.area.offset as usize..], &lane.area);
    (found, recovery.damage.is_some(), marks.is_in_doubt(found))
}

fn erase(lane: &mut Lane, batches: std::ops::Range<u64>) {
    let [start, end] =
        [batches.start, batches.end].map(|it| lane.area.file_offset(it * PAGE_BYTES));
    lane.file[start as usize..end as usize].fill(0);
}

#[test]
fn only_a_missing_last_batch_leaves_a_lane_in_doubt() {
    let mut lane = marked_lane(5);
    assert_eq!(judge(&lane), (5, false, false));
    erase(&mut lane, 4..5);
    assert_eq!(judge(&lane), (4, false, true));
    erase(&mut lane, 3..4);
    assert_eq!(judge(&lane), (3, true, true));
}

#[test]
fn a_torn_batch_without_records_leaves_no_doubt_and_a_stored_doubt_lasts() {
    let mut lane = marked_lane(4);
    write_mark(&mut lane, 0, Mark::beside_batch(4, false, false));
    assert_eq!(judge(&lane), (4, false, false));
    write_mark(&mut lane, 0, Mark::beside_batch(4, false, true));
    assert_eq!(judge(&lane), (4, false, true));
}

#[test]
fn a_lane_without_marks_opens_whole_and_in_doubt() {
    let mut lane = marked_lane(3);
    lane.write_tail().unwrap();
    assert_eq!(judge(&lane), (3, false, true));
}

proptest! {
    #![proptest_config(crate::cases(100))]

    #[test]
    fn a_lost_end_is_never_silent_whatever_happens_to_the_tail_pages(batches in 1..40_u64, seed: u64) {
        let (mut lane, mut rng) = (marked_lane(batches), Rng::from_seed(seed));
        let lost = 1 + rng.below(batches) / (1 + rng.below(20));
        erase(&mut lane, batches - lost..batches);
        for offset in lane.area.tail_offsets() {
            if rng.chance(1, 3) {
                lane.file[(offset + rng.below(48)) as usize] ^= 1 << rng.below(8);
            }
        }
        let (_, is_damaged, is_in_doubt) = judge(&lane);
        prop_assert!(is_damaged || is_in_doubt);
    }
}

/// Whether some quorum can have acknowledged a record that no witness has, with at most N stores lost or damaged.
fn can_miss_a_record(witnesses: &[Witness], quorum: usize) -> bool {
    let count = |set: u32, kind: Witness| {
        (0..witnesses.len()).filter(|at| set >> at & 1 == 1 && witnesses[*at] == kind).count()
    };
    let lost = count(u32::MAX, Witness::Lost);
    let mut quorums =
        (0..1_u32 << witnesses.len()).filter(|set| set.count_ones() as usize == quorum);
    quorums.any(|holders| {
        let damaged = count(holders, Witness::InDoubt);
        count(holders, Witness::Sure) == 0 && (damaged == 0 || lost + damaged < quorum)
    })
}

#[test]
fn a_log_is_recoverable_exactly_when_no_acknowledged_record_can_be_missed() {
    let kinds = [Witness::Sure, Witness::InDoubt, Witness::Silent, Witness::Lost];
    for (replicas, quorum) in [(1, 1), (2, 2), (3, 2), (3, 3), (4, 3), (6, 5)] {
        let term = samples::term(1, replicas, quorum);
        for choice in 0..1_usize << (2 * replicas) {
            let witnesses: Vec<Witness> =
                (0..replicas).map(|at| kinds[choice >> (2 * at) & 3]).collect();
            let is_safe = !can_miss_a_record(&witnesses, quorum);
            assert_eq!(term.is_recoverable(&witnesses), is_safe, "{witnesses:?}, quorum {quorum}");
        }
    }
}

#[test]
fn a_fallback_keeps_its_term_and_the_previous_release_reads_the_layout_beside_it() {
    let (stream, mut guards) = (StreamId(0), Guards::default());
    guards.fallbacks.insert(stream, Fallback::Copies { term: samples::term(3, 2, 2), end: 40 });
    guards.roll_call.insert(StoreId(u64::MAX), false);
    let document = Document::new(samples::layout(), guards);
    assert!(!document.is_obsolete(stream, 3) && document.is_obsolete(stream, 4));
    assert_eq!(Document::decode(&document.encode()), Ok(document.clone()));
    assert_eq!(Layout::decode(&document.encode()), Ok(samples::layout()));
    assert_eq!(
        Document::new(samples::layout(), Guards::default()).encode(),
        samples::layout().encode()
    );
}

#[test]
fn after_a_lost_term_only_its_inherited_keys_are_free_of_relayed_writes() {
    let (inherited, other) = (Name::new("lake", "inherited"), Name::new("lake", "other"));
    let mut state = State::default();
    state.apply(Record::Version(inherited.clone(), samples::version(7, "", None)));
    for record in state.lost_term_records(["lake"].into_iter()) {
        state.apply(record);
    }
    assert!(!state.has_relay(&inherited) && state.has_relay(&other));
    assert_eq!(state.keys()[&inherited].attempts.len(), 1);
    assert!(!state.keys()[&inherited].is_delayed());
}

#[test]
fn positions_that_no_peer_can_have_sent_are_refused() {
    let mut writer = Writer::new(StreamId(0), &samples::term(1, 1, 1), 10);
    writer.push(&[b"record"]);
    let ticket = writer.ticket();
    let append = writer.next_append(0).unwrap();
    for end in [9, 12, u64::MAX] {
        writer.acknowledge(0, end);
        assert!(!writer.is_possible(0, end) && !writer.has_quorum(ticket), "{end}");
    }
    for position in [9, u64::MAX] {
        let impossible = Append { position, ..append.clone() };
        assert_eq!(Replica::default().append(&impossible), Err(Refusal::Incompatible));
    }
}
