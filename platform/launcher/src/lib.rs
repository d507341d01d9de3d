//! Starts sandboxes and Postgres servers. It knows nothing of tables or jobs.

pub mod postgres;
pub mod sandbox;
