//! The defaults on machines of several sizes.
//! Cores and memory are given, so the results do not depend on the machine that runs the tests.

use nilas_base::{GIB, MIB};
use nilas_shards::device::shared_budget_min;
use nilas_shards::disk::AreaKind;

use crate::{Config, Inputs, Settings, build, flag};

fn on(cores: usize, memory_gib: u64, flags: &str) -> Config {
    let arguments: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
    let (mut settings, mut errors) = (Settings::defaults(), Vec::new());
    settings.overlay(flag::parse(&arguments, &mut errors).settings);
    assert_eq!(errors, []);
    super::derive(&mut settings, cores, Some(memory_gib * GIB));
    build::config(settings, &Inputs { cores, ..Inputs::default() }).unwrap()
}

fn budgets_mib(config: &Config) -> [u64; 4] {
    let Config { cache, limits, .. } = config;
    [cache.data_bytes, cache.metadata_bytes, cache.mapping_bytes, limits.buffer_bytes]
        .map(|it| it / MIB)
}

#[test]
fn two_cores_keep_the_defaults_of_the_table() {
    for memory_gib in [0, 2, 1024] {
        assert_eq!(on(2, memory_gib, "").settings, Settings::defaults());
    }
}

#[test]
fn auto_uses_all_cores_if_the_memory_allows() {
    for (cores, shards) in [(0, 1), (1, 1), (3, 3), (4, 3), (16, 15), (128, 127), (512, 511)] {
        let config = on(cores, 1024, "");
        assert_eq!((config.server.shard_count, config.warnings), (shards, Vec::new()));
    }
    assert_eq!(on(128, 1024, "--disk.path=/nvme").server.shard_count, 127);
}

#[test]
fn unset_limits_follow_the_shards_and_the_data_budget() {
    let config = on(2, 256, "--shards=32");
    assert_eq!(budgets_mib(&config), [2048, 1024, 128, 1024]);
    assert_eq!((config.origin.in_flight_requests_max, config.tables.requests_max), (2048, 480));
    assert_eq!(config.tables.bytes_per_second, 2 * GIB);
    assert_eq!(budgets_mib(&on(2, 256, "--cache.data_bytes=128GiB")), [131_072, 4096, 2048, 128]);
}

#[test]
fn configured_values_stay_even_if_they_equal_the_default() {
    let config = on(128, 1024, "--limits.buffer_bytes=128MiB --origin.in_flight_requests_max=512");
    assert_eq!(
        (config.limits.buffer_bytes, config.origin.in_flight_requests_max),
        (128 * MIB, 512)
    );
}

#[test]
fn budgets_grow_only_into_free_memory() {
    assert_eq!(budgets_mib(&on(32, 64, "--cache.data_bytes=58GiB"))[1..], [256, 128, 128]);
    let [.., buffers] = budgets_mib(&on(32, 64, "--cache.data_bytes=51GiB"));
    assert!((129..31 * 32).contains(&buffers), "{buffers}");
    assert_eq!(budgets_mib(&on(2, 0, "--shards=64")), [1024, 512, 128, 128]);
}

#[test]
fn auto_names_what_keeps_it_from_using_all_cores() {
    for (memory_gib, flags, shards, advice) in [
        (1024, "--cache.metadata_bytes=256MiB", 32, "cache.metadata_bytes to 1016MiB"),
        (1024, "--disk.path=/nvme --disk.mapping_bytes=16MiB", 1, "disk.mapping_bytes to"),
        (4, "", 32, "add memory"),
        (16, "", 75, "add memory"),
        (
            32,
            "--disk.path=/nvme --cache.data_bytes=26GiB --cache.metadata_bytes=2GiB",
            16,
            "add memory",
        ),
    ] {
        let config = on(128, memory_gib, flags);
        assert_eq!(config.server.shard_count, shards, "{flags}");
        let warning = config.warnings[0].to_string();
        assert!(warning.contains(&format!("{shards} of 128 cores")), "{warning}");
        assert!(warning.contains(advice), "{warning}");
        assert_eq!(on(128, memory_gib, &format!("{flags} --shards={shards}")).warnings, []);
    }
}

#[test]
fn a_reload_keeps_the_shards_and_budgets_in_force() {
    let (running, wanted) = (on(128, 16, ""), on(128, 1024, ""));
    let next = running.reloaded(&wanted, &Inputs { cores: 128, ..Inputs::default() }).unwrap();
    assert_eq!(next.server.shard_count, running.server.shard_count);
    assert_eq!(budgets_mib(&next), budgets_mib(&running));
    assert!(next.differences(&wanted).is_empty(), "no setting was changed");
}

#[test]
fn auto_uses_no_more_shards_than_the_cache_device_can_be_cut_for() {
    let shards = |size: &str| {
        let flags =
            format!("--disk.path=/nvme --cache.metadata_bytes=1GiB --disk.mapping_bytes={size}");
        let plan = on(512, 1024, &flags).device_plans().remove(0);
        assert!(
            shared_budget_min(AreaKind::Mappings, plan.shards, plan.block_bytes)
                <= plan.mapping_bytes
        );
        plan.shards
    };
    // Segments of 4 MiB, of which mappings have four a shard, up to 16 shards. Then the memory binds.
    assert_eq!([shards("16MiB"), shards("255MiB"), shards("256MiB")], [1, 15, 64]);
}
