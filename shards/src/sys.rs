//! Safe wrappers for system calls and raw memory. Every `unsafe` block of the project is in this
//! module. Its API is sound for any caller, and it knows nothing about requests or cache blocks.
#![allow(unsafe_code)]

pub(crate) mod affinity;
pub(crate) mod confinement;
pub(crate) mod epoll;
pub(crate) mod eventfd;
pub(crate) mod file;
pub(crate) mod heap;
pub(crate) mod inherited;
pub(crate) mod limit;
pub(crate) mod memory;
pub(crate) mod message;
pub(crate) mod page;
pub(crate) mod prefetch;
pub(crate) mod provided;
pub(crate) mod scheduling;
pub(crate) mod socket;
pub(crate) mod splice;
pub(crate) mod thread;
pub(crate) mod unix;
pub(crate) mod uring;
pub(crate) mod user;
