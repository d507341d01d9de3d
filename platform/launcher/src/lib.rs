//! Starts sandboxes and Postgres servers. It knows nothing of tables or jobs.

mod nobody;
pub mod postgres;
pub mod sandbox;
