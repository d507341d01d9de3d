//! The S3 listener: connections, authentication, and the handlers for reads and relayed requests.

mod access;
mod answer;
mod audit;
pub mod balance;
pub mod buffers;
pub(crate) mod client;
pub mod connection;
pub mod drain;
mod exchange;
pub(crate) mod get;
mod put;
mod relay;
mod request;
pub mod sampler;
pub(crate) mod stall;
pub mod state;
pub mod tls;
