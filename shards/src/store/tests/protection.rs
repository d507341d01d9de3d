//! Tests protection in a full store, under every policy: unread blocks survive a scan, but only within their limits
//! of time and space, and never at the cost of a fill that has to wait.

use std::ops::Range;

use nilas_base::Monotonic;

use super::*;

const BLOCKS: u32 = 40;
const WHOLE: ByteRange = ByteRange { start: 0, end: BLOCK };
const KINDS: [Protection; 3] = [Protection::Ahead, Protection::Written, Protection::Warmed];
/// Generating and comparing contents would take most of the tests' time.
static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// A store whose blocks have all been read four times.
struct Full {
    store: Store,
    next_scanned: u32,
}

impl Full {
    fn new(policy: EvictionKind) -> Full {
        let store = Store::new(config(BLOCKS.into()), policy.build()).unwrap();
        let mut full = Full { store, next_scanned: 10_000 };
        (5000..5000 + BLOCKS).for_each(|index| (0..4).for_each(|_| full.read(index, WHOLE)));
        full
    }

    fn each() -> impl Iterator<Item = (EvictionKind, Full)> {
        EvictionKind::ALL.iter().map(|policy| (*policy, Full::new(*policy)))
    }

    fn read(&mut self, index: u32, want: ByteRange) {
        if let Some(run) = self.store.missing(id(index), want, BLOCK) {
            let mut permit = self.store.begin_fill(id(index), run).unwrap();
            self.store.append(&mut permit, &ZEROS[..run.len() as usize]);
            self.store.end_fill(permit);
        }
        assert!(matches!(self.store.read(id(index), want, ReadKind::Large), Read::Hit(_)));
    }

    fn load(&mut self, indexes: Range<u32>, kind: Protection) {
        for index in indexes {
            let mut permit = self.store.begin_fill(id(index), WHOLE).unwrap();
            self.store.protect(id(index), WHOLE, kind, 0);
            self.store.append(&mut permit, &ZEROS);
            self.store.end_fill(permit);
        }
    }

    /// Scans three times the store's size, and reads each block `reads` times.
    fn scan(&mut self, reads: usize) {
        for _ in 0..3 * BLOCKS {
            self.next_scanned += 1;
            (0..reads).for_each(|_| self.read(self.next_scanned, WHOLE));
        }
    }

    fn held(&self, indexes: Range<u32>) -> usize {
        indexes.filter(|index| !self.store.pieces(id(*index), WHOLE).is_empty()).count()
    }

    fn protected(&self) -> Vec<u32> {
        self.store.protections.weakest_first().map(|id| id.index).collect()
    }
}

#[test]
fn unread_blocks_of_every_kind_survive_a_scan() {
    for (policy, mut full) in Full::each() {
        for (first, kind) in [0, 8, 16].into_iter().zip(KINDS) {
            full.load(first..first + 8, kind);
        }
        full.scan(1);
        full.scan(3);
        assert_eq!(full.held(0..24), 24, "{policy}");
    }
}

#[test]
fn a_block_that_was_cached_before_it_was_warmed_survives_a_scan() {
    for (policy, mut full) in Full::each() {
        full.read(0, WHOLE);
        full.store.protect(id(0), WHOLE, Protection::Warmed, 0);
        full.scan(3);
        assert_eq!(full.held(0..1), 1, "{policy}");
    }
}

#[test]
fn protection_ends_when_clients_have_read_all_that_it_covers() {
    for (policy, mut full) in Full::each() {
        full.load(0..1, Protection::Warmed);
        assert!(matches!(full.store.peek(id(0), WHOLE, ReadKind::Large), Read::Hit(_)));
        full.read(0, range(7 * SECTOR, BLOCK));
        full.scan(3);
        assert_eq!(full.held(0..1), 1, "{policy}: only its footer was read");
        full.read(0, range(0, 7 * SECTOR));
        assert!(full.protected().is_empty(), "{policy}");
    }
}

#[test]
fn unread_blocks_leave_when_their_time_is_up() {
    for kind in KINDS {
        for (policy, mut full) in Full::each() {
            let start = Monotonic(7);
            full.store.expire_protections(start);
            full.load(0..8, kind);
            full.store.expire_protections(Monotonic(start.0 - 1).after(kind.duration()));
            assert_eq!(full.protected().len(), 8, "{policy}");
            full.store.expire_protections(start.after(kind.duration()));
            (0..3).for_each(|_| full.scan(6));
            assert_eq!(full.held(0..8), 0, "{policy}, {kind:?}");
        }
    }
}

#[test]
fn the_newest_blocks_of_a_kind_take_its_share_and_no_more() {
    for (policy, mut full) in Full::each() {
        full.load(0..100, Protection::Warmed);
        assert_eq!(full.protected(), Vec::from_iter(80..100), "{policy}");
        full.load(100..200, Protection::Written);
        full.load(200..300, Protection::Ahead);
        let expected = (290..300).chain(190..200).chain(90..100);
        assert_eq!(full.protected(), Vec::from_iter(expected), "{policy}");
    }
}

#[test]
fn endless_warming_and_writing_leave_the_hot_set_under_the_default_policy() {
    let mut full = Full::new(EvictionKind::DEFAULT);
    // As often as the older blocks.
    (0..4).for_each(|_| (0..12).for_each(|index| full.read(index, WHOLE)));
    full.load(100..500, Protection::Warmed);
    full.load(500..900, Protection::Written);
    assert_eq!(full.held(0..12), 12);
}

#[test]
fn only_a_block_that_was_read_gets_its_credit() {
    let (recorder, log) = Recorder::around(S3Fifo::new());
    let mut store = Store::new(config(8), Box::new(recorder)).unwrap();
    for index in 0..2 {
        fill(&mut store, index, WHOLE);
        store.protect(id(index), WHOLE, Protection::Warmed, 5);
    }
    check_hit(&mut store, 0, WHOLE, WHOLE);
    store.expire_protections(Monotonic(0).after(Protection::Warmed.duration()));
    assert_eq!(log.borrow().touches, 5);
}

#[test]
fn a_fill_takes_protected_memory_rather_than_wait() {
    for (policy, mut full) in Full::each() {
        full.load(0..20, Protection::Warmed);
        full.load(20..30, Protection::Ahead);
        let permits: Result<Vec<_>, _> =
            (100..120).map(|index| full.store.begin_fill(id(index), WHOLE)).collect();
        assert!(permits.is_ok(), "{policy}");
        assert_eq!((full.held(0..20), full.held(20..30)), (20, 0), "{policy}");
    }
}

#[test]
fn a_block_that_is_removed_demoted_or_never_filled_gives_up_its_share() {
    let mut full = Full::new(EvictionKind::DEFAULT);
    full.load(0..2, Protection::Warmed);
    let permit = full.store.begin_fill(id(2), WHOLE).unwrap();
    full.store.protect(id(2), WHOLE, Protection::Warmed, 0);
    full.store.end_fill(permit);
    full.store.remove(id(0));
    full.store.demote(id(1));
    full.scan(1);
    assert!(full.protected().is_empty() && full.held(0..3) == 0);
}
