//! Tests journals on real files, with both I/O backends, and with `O_DIRECT` if the filesystem
//! supports it. `real` runs random histories, and `simulated` adds power failures. Both check the
//! results against `model`.

mod bench;
mod claim;
mod damage;
mod model;
mod real;
mod simulated;
mod whatever;

use crate::ring::RingBody;

/// Instantiates each test for each I/O backend.
macro_rules! on_backends {
    ([$($body:ident = $name:ident),*] $claims:tt) => {
        $(on_backends!(@one $body $name $claims);)*
    };
    (@one $body:ident $name:ident { $($module:ident::$claim:ident),* $(,)? }) => {
        mod $name {
            use super::*;
            $(
                #[test]
                fn $claim() {
                    $module::$claim(RingBody::$body);
                }
            )*
        }
    };
}

on_backends!([IoUring = io_uring, Epoll = epoll] {
    claim::a_new_area_is_fresh_and_then_whole,
    claim::what_is_durable_is_found_again_in_order,
    claim::what_was_only_appended_is_found_after_a_flush,
    claim::appenders_share_syncs,
    claim::a_checkpoint_forgets_what_came_before_it,
    claim::a_log_goes_round_its_area_many_times,
    claim::an_unfinished_checkpoint_forgets_nothing,
    claim::another_owner_starts_empty,
    claim::a_full_queue_drops_entries_but_a_waiter_gets_room,
    claim::a_full_area_fails_and_is_not_replayed,
    claim::an_unwritable_file_is_not_trusted,
    claim::a_log_of_many_pieces_is_read_back,
    damage::one_copy_of_the_ledger_is_enough,
    damage::without_a_ledger_nothing_is_trusted,
    damage::every_lost_page_of_the_log_is_seen,
    damage::an_area_that_is_cut_off_is_damaged,
    damage::segments_that_are_exchanged_are_damage,
    damage::an_older_content_of_a_segment_is_damage,
    damage::leftovers_of_an_earlier_generation_are_not_replayed,
    whatever::a_journal_opens_on_arbitrary_content,
    real::no_kill_and_no_damage_loses_what_is_durable,
});
