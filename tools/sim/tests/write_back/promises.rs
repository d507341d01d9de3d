//! Fleet operations that once broke a promise of the manual. A seed's plan does not depend on the node's code, so each seed
//! keeps its operations.

use nilas_sim::write_back::promises::run;

fn assert_kept(seeds: &[u64]) {
    for &seed in seeds {
        assert_eq!(run(seed, false).violations, Vec::<String>::new(), "seed {seed}");
    }
}

/// Four members become one, six become two, and three become one that cannot upload.
#[test]
fn large_objects_outlast_a_scale_in_while_the_origin_throttles() {
    assert_kept(&[685, 369, 1434]);
}

#[test]
fn writes_to_full_zones_outlast_the_loss_of_another_zone() {
    assert_kept(&[414]);
}

/// A default device, a default stream, a `quorum` stream under a tolerance of 2, and a `local` stream.
#[test]
fn the_losses_that_a_complete_status_allows_are_survived() {
    assert_kept(&[41, 25, 592, 153]);
}

/// The owner of a device, and all members of a cluster with a device and of one with a stream.
#[test]
fn a_drain_ends_and_gives_no_client_an_error() {
    assert_kept(&[33, 2289, 9, 60]);
}

/// The origin is down, and then it throttles while too few members stay for a named log.
#[test]
fn logs_that_cannot_move_outlast_a_stop() {
    assert_kept(&[150, 371, 200, 264]);
}

/// A member may not write to the origin, and then its links drop large packets.
#[test]
fn a_member_that_cannot_work_is_worked_around() {
    assert_kept(&[46, 129, 59, 62]);
}
