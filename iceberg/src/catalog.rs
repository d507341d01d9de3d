//! The Iceberg REST catalog protocol, without I/O. This module builds requests ([`Question`]) and
//! parses responses ([`Answer`]), as specified in Iceberg's `rest-catalog-open-api.yaml`. The
//! caller connects, signs, waits and keeps time. Locations are never normalised.

mod answer;
mod credential;
mod envelope;
mod error;
mod folders;
mod lenient;
mod listing;
mod name;
mod page;
mod percent;
mod resource;
mod route;
mod server;
mod table;
mod token;

pub use answer::Answer;
pub use credential::{StorageCredential, StorageCredentials, credentials_answer};
pub use envelope::Envelope;
pub use error::CatalogError;
pub use folders::{FOLDER_PROPERTIES, TableFolders};
pub use listing::{Listed, Listing, ListingLimits};
pub use name::{Namespace, TableName};
pub use page::PAGES_MAX;
pub use resource::Resource;
pub use route::{Question, Routes};
pub use server::ServerConfig;
pub use table::{LoadedTable, TableAnswer};
pub use token::{token_answer, token_form};

pub type Properties = std::collections::BTreeMap<String, String>;
