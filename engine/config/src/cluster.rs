//! The `[cluster]` section. `address` parses seeds and the advertised address, and `secret` reads the secret file.
//! The rules between its keys are in `validate/cluster`.

mod address;
pub(super) mod secret;
#[cfg(test)]
mod tests;

pub use address::PeerAddress;
pub use secret::ClusterSecrets;
