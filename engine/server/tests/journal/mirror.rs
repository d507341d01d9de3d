//! The journal on several simulated disks that go missing, fail, stall and come back.

use std::sync::Arc;

use nilas_base::Rng;
use nilas_cache::home::persist::Recovered;
use nilas_cache::object::mapping::Mapping;
use nilas_cache::object::purge_log::PurgeScope;
use nilas_shards::DiskCondition;

use super::bench::{Bench, Disk, Start, key};

const KEYS: usize = 12;

fn started(disks: &[&Disk]) -> Bench {
    let bench = Start::default().on_all(disks);
    bench.recover();
    bench
}

/// Runs a node that learns version 1 of every key.
fn learn_all(disks: &[&Disk]) -> Vec<Arc<Mapping>> {
    let bench = started(disks);
    let mappings = (0..KEYS).map(|number| bench.learn(&key(number), 1)).collect();
    bench.stop();
    mappings
}

fn found(bench: &Bench) -> Vec<usize> {
    (0..KEYS).filter(|number| bench.find(&key(*number)).is_some()).collect()
}

fn all_from(first: usize) -> Vec<usize> {
    (first..KEYS).collect()
}

/// Overwrites key 0 and purges key 1.
fn invalidate_two(bench: &Bench) {
    bench.write_key(1, &key(0));
    bench.purge(PurgeScope::Key(key(1))).expect("a disk works");
}

fn set(disk: &Disk, condition: DiskCondition) {
    let (world, file) = disk.world();
    world.set_disk(file, condition);
}

fn dead() -> DiskCondition {
    let always = Some(1);
    DiskCondition {
        read_error_one_in: always,
        write_error_one_in: always,
        sync_error_one_in: always,
        ..DiskCondition::default()
    }
}

#[test]
fn a_disk_that_returns_brings_back_nothing_that_was_overwritten_or_purged() {
    for away in 0..3 {
        let disks: [Disk; 3] = Disk::several(1);
        let [gone, one, other] = [0, 1, 2].map(|step| &disks[(away + step) % 3]);
        let before = learn_all(&disks.each_ref());
        let bench = started(&[one, other]);
        assert_eq!(found(&bench), all_from(0));
        invalidate_two(&bench);
        drop(bench);
        let bench = started(&[gone, one, other]);
        assert_eq!(found(&bench), all_from(2));
        drop(bench);
        // It has caught up, so it counts when another is lost.
        let bench = started(&[other, gone]);
        assert_eq!(found(&bench), all_from(2));
        assert_ne!(bench.learn(&key(1), 1).version, before[1].version, "purged blocks stay hidden");
    }
}

#[test]
fn writes_and_purges_go_on_when_a_disk_fails_or_stalls() {
    let stalled = DiskCondition {
        stall_one_in: Some(1),
        stall_ms_max: 3_600_000,
        ..DiskCondition::default()
    };
    for (victim, fault) in (0..3).flat_map(|victim| [(victim, dead()), (victim, stalled)]) {
        let disks: [Disk; 3] = Disk::several(2);
        learn_all(&disks.each_ref());
        let bench = started(&disks.each_ref());
        set(&disks[victim], fault);
        invalidate_two(&bench);
        let has_failed = |shard| bench.journal(shard).usages().nth(victim).unwrap().has_failed;
        assert!(has_failed(0) || has_failed(1));
        drop(bench);
        set(&disks[victim], DiskCondition::default());
        assert_eq!(found(&started(&disks.each_ref())), all_from(2));
    }
}

#[test]
fn a_write_is_refused_when_every_disk_has_failed() {
    let disks: [Disk; 2] = Disk::several(3);
    learn_all(&disks.each_ref());
    let bench = started(&disks.each_ref());
    disks.iter().for_each(|disk| set(disk, dead()));
    assert!(bench.begin_key(1, &key(0)).is_err());
}

#[test]
fn one_disk_of_three_is_not_trusted_alone() {
    let [first, second, third] = Disk::several(4);
    let before = learn_all(&[&first, &second, &third]);
    invalidate_two(&started(&[&first, &second]));
    let bench = started(&[&third]);
    assert_eq!(
        (bench.recover(), found(&bench)),
        (vec![Recovered::BlocksMayBePurged; 2], all_from(KEYS))
    );
    assert_ne!(bench.learn(&key(1), 1).version, before[1].version);
    drop(bench);
    // Each side has now run without the other.
    assert_eq!(found(&started(&[&first, &second, &third])), all_from(KEYS));
}

#[test]
fn one_disk_of_two_keeps_its_blocks_and_trusts_no_mapping() {
    let [first, second] = Disk::several(5);
    let before = learn_all(&[&first, &second]);
    let bench = started(&[&second]);
    assert_eq!(found(&bench), all_from(KEYS));
    assert_eq!(bench.learn(&key(2), 1).version, before[2].version);
    bench.stop();
    assert_eq!(found(&started(&[&second])), [2], "only what the origin has confirmed");
}

#[test]
fn a_disk_that_was_alone_passes_its_mappings_to_added_ones() {
    let [first, second, third] = Disk::several(6);
    let before = learn_all(&[&first]);
    started(&[&second, &first, &third]).stop();
    let bench = started(&[&third, &second]);
    assert_eq!(found(&bench), all_from(0));
    assert_eq!(bench.find(&key(3)).as_ref(), Some(&before[3]));
}

#[test]
fn disks_of_different_nodes_are_not_trusted_together() {
    let [first, second] = Disk::several(7);
    learn_all(&[&first]);
    learn_all(&[&second]);
    assert_eq!(found(&started(&[&first, &second])), all_from(KEYS));
}

/// Any two of three disks overlap, so no start may lose a purge or a write, wherever the power is cut.
#[test]
fn no_sequence_of_absent_disks_and_power_cuts_brings_back_an_old_version() {
    for seed in 0..6 {
        let (disks, mut rng) = (Disk::several::<3>(seed), Rng::from_seed(seed));
        let (mut versions, mut purged) = ([1; KEYS], Vec::new());
        for life in 0..12 {
            let away = rng.below(5) as usize;
            let present: Vec<_> = (0..3).filter(|it| *it != away).map(|it| &disks[it]).collect();
            let bench = Start::default().on_all(&present);
            if rng.chance(1, 4) {
                disks[0].world().0.run_for(std::time::Duration::from_micros(rng.below(30_000)));
            } else {
                bench.recover();
                for (number, version) in versions.iter_mut().enumerate() {
                    let key = key(number);
                    let mapping = bench.find(&key).unwrap_or_else(|| bench.learn(&key, *version));
                    assert_eq!(mapping.length, *version, "seed {seed}, life {life}");
                    assert!(!purged.contains(&mapping.version), "seed {seed}, life {life}");
                    if rng.chance(1, 6) {
                        bench.write_key(life * 100 + number as u64, &key);
                        *version += 1;
                    } else if rng.chance(1, 6) {
                        bench.purge(PurgeScope::Key(key)).expect("the disks work");
                        purged.push(mapping.version);
                    }
                }
            }
            drop(bench);
            disks.iter().map(Disk::world).for_each(|(world, file)| world.crash_disk(file));
        }
    }
}
