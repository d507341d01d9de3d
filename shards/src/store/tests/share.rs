//! Tests the guarantees and maximums of shares under every policy. Random operations are compared with a model that
//! tracks only which blocks are held and which share each belongs to.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::policy::share::{ShareId, ShareLimits};

const BLOCKS: u64 = 20;
const WHOLE: ByteRange = ByteRange { start: 0, end: BLOCK };
const SHARES: [ShareId; 4] = [ShareId::NONE, ShareId::new(1), ShareId::new(2), ShareId::new(9)];
const TEAM: ShareId = SHARES[1];
static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

fn limited(policy: EvictionKind, guaranteed: f64, max: Option<f64>) -> Store {
    let mut store = Store::new(config(BLOCKS), policy.build()).unwrap();
    store.set_share_limits(&ShareLimits::default().with(TEAM, guaranteed, max));
    store
}

fn load(store: &mut Store, index: u32, want: ByteRange, share: ShareId) {
    store.take_returns();
    while let Some(run) = store.missing(id(index), want, BLOCK) {
        let mut permit = store.begin_fill_in(id(index), run, share).unwrap();
        store.append(&mut permit, &ZEROS[..run.len() as usize]);
        store.end_fill(permit);
    }
}

fn read(store: &mut Store, indexes: Range<u32>, share: ShareId, times: usize) {
    for index in indexes {
        load(store, index, WHOLE, share);
        for _ in 0..times {
            assert!(matches!(store.read(id(index), WHOLE, ReadKind::Large), Read::Hit(_)));
        }
    }
}

fn held_bytes(store: &Store, index: u32) -> u64 {
    store.index.find(id(index)).map_or(0, |it| store.index.get(it).extents.bytes(SECTOR as u32))
}

fn held(store: &Store, indexes: Range<u32>) -> usize {
    indexes.filter(|index| held_bytes(store, *index) > 0).count()
}

#[test]
fn a_guarantee_keeps_idle_blocks_from_a_neighbour_that_reads_everything_often() {
    for policy in EvictionKind::ALL {
        for (guaranteed, kept) in [(0.5, 10..=10), (0.0, 0..=2)] {
            let mut store = limited(*policy, guaranteed, None);
            read(&mut store, 0..10, TEAM, 1);
            read(&mut store, 100..300, ShareId::NONE, 4);
            assert!(kept.contains(&held(&store, 0..10)), "{policy}, {guaranteed}");
        }
    }
}

#[test]
fn an_unused_guarantee_is_lent_and_taken_back() {
    for policy in EvictionKind::ALL {
        let mut store = limited(*policy, 0.75, None);
        read(&mut store, 100..120, ShareId::NONE, 4);
        assert_eq!(held(&store, 100..120), 20, "{policy}");
        read(&mut store, 0..15, TEAM, 1);
        assert_eq!(held(&store, 0..15), 15, "{policy}");
    }
}

#[test]
fn a_scan_within_a_share_leaves_its_hot_blocks() {
    for (guaranteed, max) in [(0.5, None), (0.0, Some(0.5)), (0.5, Some(0.5))] {
        let mut store = limited(EvictionKind::DEFAULT, guaranteed, max);
        read(&mut store, 0..5, TEAM, 3);
        read(&mut store, 100..300, TEAM, 1);
        assert_eq!(held(&store, 0..5), 5, "{guaranteed}, {max:?}");
    }
}

#[test]
fn a_maximum_spares_a_block_until_its_reader_has_finished_or_had_time_to() {
    let mut store = limited(EvictionKind::DEFAULT, 0.0, Some(0.0));
    (0..3).for_each(|index| load(&mut store, index, WHOLE, TEAM));
    read(&mut store, 0..1, TEAM, 1);
    store.trim_shares();
    assert_eq!((held(&store, 0..1), held(&store, 1..3)), (0, 2));
    store.trim_shares();
    assert_eq!(held(&store, 0..3), 0);
}

#[test]
fn fills_take_an_eighth_of_a_store_that_is_all_guaranteed_and_then_wait() {
    let mut store = limited(EvictionKind::DEFAULT, 1.0, None);
    read(&mut store, 0..20, TEAM, 1);
    let permits: Vec<_> = (100..110).map_while(|it| store.begin_fill(id(it), WHOLE).ok()).collect();
    assert_eq!((permits.len(), held(&store, 0..20)), (3, 17));
    drop(permits);
    read(&mut store, 100..200, ShareId::NONE, 2);
    assert_eq!(held(&store, 0..20), 17);
}

#[test]
fn pins_outlast_reads_and_warming_and_end_with_a_demotion() {
    for policy in EvictionKind::ALL {
        let mut store = limited(*policy, 0.0, None);
        for (indexes, kind) in [(0..8, Protection::Pinned), (50..90, Protection::Warmed)] {
            for index in indexes {
                load(&mut store, index, WHOLE, ShareId::NONE);
                store.protect(id(index), WHOLE, kind, 0);
                store.credit(id(0), 1);
            }
        }
        read(&mut store, 0..8, ShareId::NONE, 2);
        read(&mut store, 100..300, ShareId::NONE, 4);
        assert_eq!(held(&store, 0..8), 8, "{policy}");
        store.demote(id(0));
        assert_eq!(store.share_usage().pinned_bytes, 7 * BLOCK);
        store.set_share_limits(&ShareLimits::default().with(TEAM, 0.9, None));
        assert_eq!(store.share_usage().pinned_bytes, 2 * BLOCK);
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Reads this many sectors from the start of a block.
    Read(u32, u64),
    Protect(u32, Protection),
    /// A fill that ends without data.
    Abandon(u32),
    Remove(u32),
    Move(u32, usize),
    /// For each share but the first, its guarantee and what its maximum adds to that, in blocks.
    Limit([(u64, Option<u64>); 3]),
    Trim,
}

fn step() -> impl Strategy<Value = Step> {
    let kinds = vec![Protection::Ahead, Protection::Written, Protection::Warmed];
    let limit = (0..=6_u64, proptest::option::of(0..6_u64));
    prop_oneof![
        40 => (0..60_u32, 4..=8_u64).prop_map(|(index, sectors)| Step::Read(index, sectors)),
        8 => (0..60_u32, prop::sample::select(kinds)).prop_map(|(it, kind)| Step::Protect(it, kind)),
        2 => (0..60_u32).prop_map(Step::Abandon),
        2 => (0..60_u32).prop_map(Step::Remove),
        4 => (0..60_u32, 0..SHARES.len()).prop_map(|(index, share)| Step::Move(index, share)),
        1 => proptest::array::uniform3(limit).prop_map(Step::Limit),
        2 => Just(Step::Trim),
    ]
}

#[derive(Default)]
struct Model {
    limits: ShareLimits,
    moved: BTreeMap<u32, ShareId>,
    held_bytes: BTreeMap<u32, u64>,
}

impl Model {
    fn share(&self, index: u32) -> ShareId {
        self.moved.get(&index).copied().unwrap_or(SHARES[index as usize % SHARES.len()])
    }

    fn bytes(&self, share: ShareId) -> u64 {
        self.held_bytes.iter().filter(|(it, _)| self.share(**it) == share).map(|it| it.1).sum()
    }

    fn is_over_max(&self, share: ShareId, more_bytes: u64) -> bool {
        let max = self.limits.max_bytes(share, BLOCKS * BLOCK);
        max.is_some_and(|max| self.bytes(share) + more_bytes > max)
    }

    /// Runs a step. Returns the block that it fills, and by how many bytes.
    fn apply(&mut self, store: &mut Store, step: &Step) -> Option<(u32, u64)> {
        match *step {
            Step::Read(index, sectors) => {
                let want = range(0, sectors * SECTOR);
                let added_bytes = want.end.saturating_sub(held_bytes(store, index));
                load(store, index, want, self.share(index));
                assert!(matches!(store.read(id(index), want, ReadKind::Large), Read::Hit(_)));
                return Some((index, added_bytes));
            }
            Step::Abandon(index) => {
                let run = store.missing(id(index), WHOLE, BLOCK)?;
                store.begin_fill_in(id(index), run, self.share(index)).unwrap();
                store.take_returns();
                return Some((index, run.len()));
            }
            Step::Protect(index, kind) => store.protect(id(index), WHOLE, kind, 0),
            Step::Remove(index) => {
                store.remove(id(index));
                self.held_bytes.remove(&index);
            }
            Step::Move(index, share) => {
                store.set_share(id(index), SHARES[share]);
                self.moved.insert(index, SHARES[share]);
            }
            Step::Limit(limits) => {
                let part = |blocks: u64| blocks as f64 / BLOCKS as f64;
                self.limits = ShareLimits::default();
                for (share, (least, more)) in SHARES[1..].iter().zip(limits) {
                    let max = more.map(|more| part(least + more));
                    self.limits = self.limits.clone().with(*share, part(least), max);
                }
                store.set_share_limits(&self.limits);
            }
            Step::Trim => (0..2).for_each(|_| store.trim_shares()),
        }
        None
    }

    fn check(&mut self, store: &mut Store, step: &Step) {
        let filled = self.apply(store, step);
        let added = |share| filled.filter(|it| self.share(it.0) == share).map_or(0, |it| it.1);
        let is_gone = |index: &u32| held_bytes(store, *index) == 0;
        let evicted: BTreeSet<u32> = self.held_bytes.keys().copied().filter(is_gone).collect();
        for share in SHARES {
            let lost = evicted.iter().filter(|it| self.share(**it) == share);
            let lost: Vec<u64> = lost.map(|index| self.held_bytes[index]).collect();
            let Some(largest) = lost.iter().max() else { continue };
            let before_last = self.bytes(share) + added(share) + largest - lost.iter().sum::<u64>();
            let guaranteed = self.limits.guaranteed_bytes(share, BLOCKS * BLOCK);
            assert!(before_last > guaranteed, "{share:?} lost a block within its guarantee");
            let all_bytes = self.held_bytes.values().sum::<u64>() + filled.map_or(0, |it| it.1);
            let is_full = all_bytes > BLOCKS * BLOCK;
            assert!(is_full || self.is_over_max(share, added(share)), "others get unused memory");
        }
        let all = (0..60).map(|index| (index, held_bytes(store, index)));
        self.held_bytes = all.filter(|(_, bytes)| *bytes > 0).collect();
        for share in &SHARES[1..] {
            assert_eq!(store.share_usage().held.of(*share), self.bytes(*share));
            assert!(!(matches!(step, Step::Trim) && self.is_over_max(*share, 0)));
        }
        // Every read here is finished, so a fill leaves its share above the maximum by no more than its own block.
        if let (Step::Read(index, _), Some((_, 1..))) = (step, filled) {
            let share = self.share(*index);
            let max = self.limits.max_bytes(share, BLOCKS * BLOCK).unwrap_or(u64::MAX);
            assert!(self.bytes(share) <= max.max(held_bytes(store, *index)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn guarantees_and_maximums_hold_and_unused_memory_is_lent(
        policy in prop::sample::select(EvictionKind::ALL),
        limits in proptest::array::uniform3((0..=6_u64, proptest::option::of(0..6_u64))),
        steps in vec(step(), 1..250),
    ) {
        let mut store = Store::new(config(BLOCKS), policy.build()).unwrap();
        let mut model = Model::default();
        for step in [Step::Limit(limits)].iter().chain(&steps) {
            model.check(&mut store, step);
        }
    }
}
