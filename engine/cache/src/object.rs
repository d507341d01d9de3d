//! Object names, versions and mappings, and the rules for their freshness. No I/O.

pub(crate) mod epoch;
pub mod freshness;
pub(crate) mod header;
pub(crate) mod hold;
pub(crate) mod hot;
pub mod identity;
pub mod mapping;
pub(crate) mod naming;
pub mod permits;
pub mod purge_log;
pub(crate) mod revocation;
