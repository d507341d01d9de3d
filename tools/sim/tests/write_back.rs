//! Write-back in the simulator: a seed repeats exactly, each planted fault is found, and corrupt fragments are never
//! served. `cargo verify` runs many more seeds through `cargo sim --write-back`.

#[path = "write_back/block.rs"]
mod block;
#[path = "write_back/fleet.rs"]
mod fleet;
#[cfg(any(debug_assertions, feature = "mutations"))]
#[path = "write_back/planted.rs"]
mod planted;
#[path = "write_back/promises.rs"]
mod promises;
#[path = "write_back/wal.rs"]
mod wal;

use std::time::Duration;

use nilas_ec::Geometry;
use nilas_sim::write_back::corruption::DirtyObject;
use nilas_sim::write_back::early_put::put_and_delete;
use nilas_sim::write_back::hot_key::flush_during_overwrites;
use nilas_sim::write_back::old_member::reports_of_old_member;
use nilas_sim::write_back::retirement::{dependents_after_failed_move, takeovers_after_retirement};
use nilas_sim::write_back::slowness::{surplus_layout_changes, writes_across_pause};
use nilas_sim::write_back::{Count, Coverage, run};

const GEOMETRIES: [(u8, u8); 4] = [(1, 1), (2, 1), (2, 2), (4, 2)];

#[test]
fn one_seed_gives_one_run_and_another_seed_another() {
    let mut coverage = Coverage::default();
    let mut trace = |seed| {
        let (outcome, covered) = run(seed, None, true);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        coverage.add(&covered);
        (outcome.trace_hash, outcome.journal)
    };
    for seed in 1..=8 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(7).0, trace(8).0);
    for count in [Count::Puts, Count::Completions, Count::RelayedPuts, Count::Takeovers] {
        assert!(coverage.get(count) > 0, "{coverage}");
    }
}

#[test]
fn an_old_member_is_reported_by_name_and_neither_side_counts_a_store_as_lost() {
    let message = "a release older than 0.3.0 runs on node-0; upgrade every node to 0.3.0 first, \
                   or stop all nodes and start them with this release";
    for seed in 1..=3 {
        let expected = vec![Some(message.to_owned()); 3];
        assert_eq!(reports_of_old_member(seed), Ok(expected), "seed {seed}");
    }
}

#[test]
fn a_drained_node_that_may_stop_takes_no_log_over_when_all_others_drain_too() {
    for seed in 1..=8 {
        assert_eq!(takeovers_after_retirement(seed), Ok(0), "seed {seed}");
    }
}

#[test]
fn a_node_that_stops_soon_after_a_failed_move_still_hands_its_logs_over() {
    for seed in 1..=3 {
        assert_eq!(dependents_after_failed_move(seed), Ok(Vec::new()), "seed {seed}");
    }
}

#[test]
fn no_write_fails_while_a_node_pauses_for_three_peer_timeouts() {
    for seed in 1..=8 {
        let (done, failed) = writes_across_pause(seed, Duration::from_millis(1500)).unwrap();
        assert!(done > 0 && failed == 0, "seed {seed}: {done} done, {failed} failed");
    }
}

#[test]
fn takeovers_on_slow_disks_succeed_at_the_first_try() {
    for seed in 1..=4 {
        assert_eq!(surplus_layout_changes(seed, Duration::from_secs(3)), Ok(0), "seed {seed}");
    }
}

#[test]
fn a_flush_finishes_while_its_key_is_overwritten_faster_than_the_origin_responds() {
    for seed in 1..=3 {
        let writes = flush_during_overwrites(seed).unwrap();
        assert!(writes > 10, "seed {seed}: {writes} writes");
    }
}

#[test]
fn a_file_that_was_uploaded_while_it_was_staged_stays_deleted() {
    for seed in 1..=6 {
        assert_eq!(put_and_delete(seed), Vec::<String>::new(), "seed {seed}");
    }
}

fn dirty_object(seed: u64, data: u8, parity: u8) -> DirtyObject {
    let geometry = Geometry { data, parity, quorum: data + parity };
    DirtyObject::write(seed, geometry).expect("the object is written")
}

#[test]
fn with_m_corrupt_fragments_reads_are_right_and_the_scrubber_repairs_them() {
    for (seed, (data, parity)) in (1..).zip(GEOMETRIES) {
        let mut object = dirty_object(seed, data, parity);
        let (nodes, parity) = (usize::from(data + parity), usize::from(parity));
        // Each round corrupts other nodes, so the next one passes only if this one was repaired.
        for round in 0..2 * nodes.div_ceil(parity) {
            let repairs = object.repairs();
            object.corrupt((0..parity).map(|at| (round * parity + at) % nodes)).unwrap();
            if round % 2 == 1 {
                assert_eq!(object.read(), Ok([true; 4]), "{data}+{parity}, round {round}");
            }
            object.await_repairs(repairs + 1).unwrap();
        }
        assert_eq!(object.upload(), Ok(true), "{data}+{parity}");
    }
}

#[test]
fn with_more_corrupt_fragments_reads_fail_and_nothing_is_uploaded() {
    for (seed, (data, parity)) in (1..).zip(GEOMETRIES) {
        let mut object = dirty_object(seed, data, parity);
        assert_eq!(object.read(), Ok([true; 4]), "{data}+{parity}");
        object.corrupt(0..=usize::from(parity)).unwrap();
        assert_eq!(object.read(), Ok([false; 4]), "{data}+{parity}");
        assert_eq!(object.upload(), Ok(false), "{data}+{parity}");
    }
}

#[test]
fn a_lost_fragment_stays_degraded_while_the_replacement_of_its_node_has_not_reported() {
    for seed in 1..=3 {
        assert_eq!(dirty_object(seed, 2, 1).replace_with_silent_node(2), Ok(1), "seed {seed}");
    }
}
