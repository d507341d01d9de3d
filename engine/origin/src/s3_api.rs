//! The server side of the S3 API, for origins that do not implement it: request decoding,
//! conditions and response rendering. `local_directory` and `cloud` share it. Nothing here accesses
//! storage.

pub mod body;
pub mod bucket;
pub mod call;
pub mod checksums;
pub mod condition;
pub mod copy;
pub mod delete;
pub mod described;
pub mod document;
pub mod failure;
pub mod list;
pub mod multipart;
pub mod read;
pub mod xml;
