//! What the HTTP services beside a node, `nilas-query` and `nilas-platform`, have in common: the command line, the
//! listener, authentication, reloading, and requests to the node.

pub mod body;
pub mod caller;
mod hint;
mod listener;
mod metrics;
mod program;
mod reload;
mod s3_client;
mod transport;

pub use hint::Hints;
pub use listener::{Activity, Listener};
pub use metrics::metrics_refusal;
pub use program::{Failure, Program, Startup, print};
pub use reload::{AdminToken, node_token};
pub use transport::Transport;
