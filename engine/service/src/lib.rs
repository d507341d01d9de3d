//! What every Nilas process needs and that is not the node's alone: clients' credentials, certificates, the admin
//! port's guard and metrics text, and the settings' types. Credentials are checked on the node's hot path.

pub mod access;
pub mod admin;
pub mod balance;
pub mod disks;
pub mod exposition;
pub mod memory;
pub mod plain_http;
pub mod runtime;
pub mod settings;
pub mod sizing;
pub mod systemd;
pub mod tls;
