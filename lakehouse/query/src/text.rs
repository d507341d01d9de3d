//! Rows as text, for the responses of the HTTP API and for the files of `COPY`.
//! Both write a value in the same way, and none loses a digit.

pub mod csv;
pub mod json;
pub mod uuids;
