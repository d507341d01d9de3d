//! Multipart uploads. Each upload is a folder, `.nilas/uploads/<id>/`, with its creation parameters
//! and its parts. No object is visible until CompleteMultipartUpload commits it.

mod complete;
mod listing;
mod part;
mod upload;

pub(super) use complete::complete_upload;
pub(super) use listing::{list_parts, list_uploads};
pub(super) use part::upload_part;
pub(super) use upload::{abort_upload, create_upload};
