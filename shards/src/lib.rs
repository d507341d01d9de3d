//! The shard runtime and its stores. A shard is one thread per core, with its own I/O ring, executor, timers, sockets
//! and mailboxes, and a store that only this thread modifies. Protocols are implemented in `net` and `engine`.
//!
//! Start at `runtime` for tasks and sockets, at `ring` for the kernel interface, and at `store` for the memory cache.

pub mod disk;
mod io;
pub mod mutation;
mod policy;
pub mod ring;
mod runtime;
pub mod store;
mod sys;

pub use disk::{area, device, journal};
pub use io::buffer::Buffer;
pub use io::doorbell::Doorbell;
pub use io::endpoint::{Delivery, DetachedSocket, Peer, Transport};
pub use io::file::File;
pub use io::gather::GatherList;
pub use io::parts::{HeadBuffer, PARTS_MAX, POOLED_RESPONSES_MAX, Parts};
pub use io::paths::{IoPath, IoPaths, PathState};
pub use io::received::Received;
pub use policy::{admission, carry_over, eviction, protection, share, sizing};
pub use ring::simulated::{
    ClockSkew, DiskCondition, DiskEvents, LinkCondition, NetworkCondition, SimulatedHost,
    SimulatedWorld, TraceEvent,
};
pub use ring::{Ring, RingBody, RingOptions, open_ring};
pub use runtime::confinement;
pub use runtime::exchange::{
    CALLS_IN_FLIGHT_MAX, Delivered, Exchange, ExchangeSeat, Lane, LocalSemaphore,
};
pub use runtime::listener::Listener;
pub use runtime::pin::{
    available_cores, cpu_quota_cores, give_way, go_first, pin_to_core, processor_time,
    runnable_time, usable_cores,
};
pub use runtime::probe::{Finding, ProbeReport, RingChoice, Severity, probe};
pub use runtime::reactor::alarm::Alarm;
pub use runtime::reactor::backlog::RECEIVE_BACKLOG_BYTES_MAX;
pub use runtime::reactor::sleep::Elapsed;
pub use runtime::reactor::turn::Wait;
pub use runtime::reactor::{Reactor, Reading};
pub use runtime::socket::{SOCKET_BYTES, Socket};
pub use sys::heap::limit_allocator_arenas;
pub use sys::inherited::take_inherited_descriptors;
pub use sys::page::memory_page_bytes;
pub use sys::socket::bind_tcp;
pub use sys::splice::zero_copy_shards_max;
pub use sys::unix::{UNIX_PATH_BYTES_MAX, bind_unix, unix_path_is_served};
