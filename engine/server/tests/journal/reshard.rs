//! Restarts with another number of shards. Mappings and eras survive, and so do the writes and purges
//! that void them, whenever the change is interrupted and whichever devices took part in it.

use nilas_cache::object::purge_log::{Era, PurgeScope};

use super::bench::{Bench, Disk, Start, key, name, try_reshard};

const KEYS: usize = 40;

fn start(disks: &[&Disk], shards: u16) -> Bench {
    assert!(try_reshard(disks, shards, u64::MAX));
    let bench = Start { shards, ..Start::default() }.on_all(disks);
    bench.recover();
    bench
}

/// For each key: the version that is served, the era in which it would be fetched, and whether it is held.
fn state(bench: &Bench) -> Vec<(Option<[u8; 16]>, Era, bool)> {
    let of = |key: String| {
        let home = bench.home(&key);
        let era = home.moment(name(&key), home.geometry.home_hash(name(&key))).era();
        (bench.find(&key).map(|mapping| mapping.version), era, bench.is_held(&key))
    };
    (0..KEYS).map(key).map(of).collect()
}

/// Caches all keys, then overwrites one, purges one and a prefix, and caches a purged one again.
fn work(bench: &Bench, round: usize) {
    (0..KEYS).for_each(|number| drop(bench.learn(&key(number), 5)));
    bench.write_key(1, &key(20 + round));
    bench.purge(PurgeScope::Key(key(30 + round))).expect("the disk is sound");
    bench.purge(PurgeScope::Prefix("t/metadata/1".to_owned())).expect("the disk is sound");
    bench.learn(&key(10 + round), 6);
    assert_eq!(state(bench).iter().filter(|it| it.0.is_none()).count(), 12);
}

#[test]
fn repeated_changes_keep_mappings_writes_and_purges() {
    let [disk] = Disk::several(1);
    let mut bench = start(&[&disk], 2);
    for (round, shards) in [3, 1, 4, 4, 2, 3].into_iter().enumerate() {
        work(&bench, round);
        if round % 2 == 1 {
            bench.checkpoint();
        }
        let before = state(&bench);
        bench.stop();
        bench = start(&[&disk], shards);
        assert_eq!(state(&bench), before, "round {round}");
    }
}

#[test]
fn a_write_in_flight_holds_its_key_at_the_new_home() {
    let [disk] = Disk::several(1);
    let bench = start(&[&disk], 2);
    work(&bench, 0);
    bench.begin_key(2, &key(5)).expect("the disk is sound");
    bench.write_then_end();
    let bench = start(&[&disk], 3);
    assert!(bench.is_held(&key(5)) && bench.find(&key(5)).is_none());
    assert!(!bench.is_held(&key(6)) && bench.find(&key(6)).is_some());
}

fn cut_power_every(stride: usize) {
    for (used, all) in [(1, 1), (2, 2), (1, 3)] {
        for steps in (0..).step_by(stride) {
            let disks = Disk::several::<3>(steps);
            let disks = disks.each_ref();
            let bench = start(&disks[..used], 2);
            work(&bench, 0);
            let before = state(&bench);
            bench.stop();
            let is_complete = try_reshard(&disks[..all], 3, steps);
            let bench = start(&disks[..all], 1 + (steps % 4) as u16);
            assert_eq!(state(&bench), before, "{used} of {all} disks, {steps} steps");
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_power_cut_during_the_change_loses_nothing() {
    cut_power_every(37);
}

#[test]
#[ignore = "long"]
fn a_power_cut_at_every_step_of_the_change_loses_nothing() {
    cut_power_every(1);
}

#[test]
fn a_device_that_missed_the_change_brings_nothing_back() {
    for shards in [2, 3, 4] {
        let [a, b, c] = Disk::several(1);
        let bench = start(&[&a, &b, &c], 2);
        work(&bench, 0);
        bench.stop();
        let bench = start(&[&a, &b], 3);
        work(&bench, 1);
        let before = state(&bench);
        bench.stop();
        assert_eq!(state(&start(&[&a, &b, &c], shards)), before);
    }
}

#[test]
fn devices_that_ran_apart_with_different_shards_are_not_trusted() {
    let [a, b] = Disk::several(1);
    start(&[&a, &b], 2).stop();
    let mut newest = Era(0);
    for (disk, shards) in [(&a, 2), (&b, 3)] {
        let bench = start(&[disk], shards);
        work(&bench, shards.into());
        newest = state(&bench).iter().map(|it| it.1).fold(newest, Era::max);
        bench.stop();
    }
    for (version, era, is_held) in state(&start(&[&a, &b], 3)) {
        assert!(version.is_none() && era > newest && is_held);
    }
}
