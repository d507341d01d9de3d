//! The server side of the S3 API, for origins that do not speak it: request decoding, conditions, and
//! response rendering. Shared by `local_directory` and `cloud`; nothing here touches storage.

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
