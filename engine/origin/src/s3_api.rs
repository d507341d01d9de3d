//! The server side of the S3 API, for origins that do not implement it: request decoding,
//! conditions and response rendering. `local_directory` and `cloud` share it. Nothing here accesses
//! storage.

pub(crate) mod body;
pub(crate) mod bucket;
pub(crate) mod call;
pub(crate) mod checksums;
pub(crate) mod condition;
pub(crate) mod copy;
pub(crate) mod delete;
pub(crate) mod described;
pub(crate) mod document;
pub(crate) mod failure;
pub(crate) mod list;
pub(crate) mod multipart;
pub(crate) mod read;
pub(crate) mod xml;
