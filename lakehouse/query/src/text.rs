//! Rows as text, for the responses of the HTTP API and for the files of `COPY`.
//! Both write a value in the same way, and none loses a digit.

pub(crate) mod csv;
pub(crate) mod json;
pub(crate) mod uuids;
