//! One suite for all I/O backends. Each test runs on io_uring, epoll and the simulator, and its name includes the
//! backend. The modules `disk`, `unix`, `thread` and `simulation` list their tests and backends themselves.

/// Generates a test for each function, which takes a `Stage`, on each of the listed backends.
macro_rules! on_backends {
    ([$($body:ident),*] $claims:tt) => {
        $(on_backends!(@one $body $claims);)*
    };
    (@one $body:ident { $($module:ident::$claim:ident),* $(,)? }) => {
        mod $body {
            $(
                #[test]
                fn $claim() {
                    let stage = crate::stage::Stage::$body();
                    crate::$module::$claim(&stage);
                    stage.end();
                }
            )*
        }
    };
}

#[path = "reactor/cancellation.rs"]
mod cancellation;
#[path = "reactor/disk.rs"]
mod disk;
#[path = "reactor/mailbox.rs"]
mod mailbox;
#[path = "reactor/simulation.rs"]
mod simulation;
#[path = "reactor/stage.rs"]
mod stage;
#[path = "reactor/stream.rs"]
mod stream;
#[path = "reactor/thread.rs"]
mod thread;
#[path = "reactor/time.rs"]
mod time;
#[path = "reactor/unix.rs"]
mod unix;

on_backends!([io_uring, epoll, simulated] {
    stream::bytes_come_back_from_an_echo,
    stream::pipelined_heads_arrive_in_order,
    stream::many_unread_sockets_share_a_bounded_backlog,
    stream::a_body_follows_its_head_through_a_pause,
    stream::a_big_vectored_send_arrives_whole_at_a_slow_reader,
    stream::the_end_of_a_stream_is_an_empty_receive,
    stream::a_closed_port_refuses,
    stream::listeners_share_an_address,
    stream::a_reader_that_does_not_read_takes_no_more_buffers,
    stream::an_unread_send_shows_no_progress_and_can_be_aborted,
    stream::addresses_of_both_ends_agree,
    cancellation::a_dropped_receive_is_given_back,
    cancellation::a_dropped_send_breaks_only_its_socket,
    cancellation::a_dropped_socket_is_closed_after_its_operations,
    cancellation::a_dropped_accept_loses_no_connection,
    cancellation::a_closed_reactor_has_no_tasks_and_no_operations,
    cancellation::a_dropped_reactor_waits_for_the_ring,
    time::timers_fire_in_order,
    time::a_timeout_ends_what_takes_too_long,
    time::many_timers_leave_nothing_behind,
    mailbox::a_shard_can_call_itself,
    mailbox::a_full_mailbox_waits_in_order,
    mailbox::a_dropped_call_releases_its_slot,
    mailbox::shards_call_each_other,
    mailbox::a_full_lane_delays_no_other_and_is_reported,
});
