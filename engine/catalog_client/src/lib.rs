//! A client for Iceberg REST catalogs: connections, authentication and errors. The protocol's
//! messages are defined in `nilas-iceberg`.
//!
//! Programs use [`CatalogSession`]. The hidden modules are for the node's watchers and proxy, and
//! are not a stable interface.

pub mod client;
pub mod counts;
mod headers;
mod location;
mod proof;
mod session;
mod settings;
pub mod sigv4;
pub mod statistics;
pub mod transport;
pub mod trouble;

pub use headers::RequestHeaders;
pub use location::Locations;
pub use session::CatalogSession;
pub use settings::{CatalogSettings, OAuth2Settings, ProofSource, ProxySettings, SigV4Settings};
pub use trouble::Trouble;
