//! Recognises requests that give others access to an object. Under the node's signature they would publish data with
//! rights that their sender does not have.

use nilas_net::form::FormHead;
use nilas_net::head::RequestHead;
use nilas_net::operation::Operation;
use nilas_net::{S3Error, query};

use super::scope::refusal;

const NEEDS_ADMIN: &str = "Changing an object's ACL, or giving others access with one, needs an \
    access key with the mode admin. Omit the ACL, or send private or bucket-owner-full-control.";

/// Refuses a request that changes an ACL, or creates an object that others may use.
pub(super) fn check_request(head: &RequestHead<'_>, operation: Operation) -> Result<(), S3Error> {
    // A presigned URL carries headers as parameters. The subresource `acl` has no value.
    let is_in_query = query::pairs(head.query_raw()).any(|pair| {
        let value = pair.value.unwrap_or_default().as_bytes();
        query::decode(pair.name).is_ok_and(|name| gives_access(&name, value))
    });
    // The body of PutObjectAcl can grant anything.
    if operation == Operation::PutObjectAcl
        || is_in_query
        || head.headers().any(|(name, value)| gives_access(name, value))
    {
        return Err(refusal(NEEDS_ADMIN));
    }
    Ok(())
}

/// The same for a POST form.
pub(super) fn check_form(head: &RequestHead<'_>, form: &FormHead) -> Result<(), S3Error> {
    if form.fields().any(|(name, value)| gives_access(name, value.as_bytes())) {
        return Err(refusal(NEEDS_ADMIN));
    }
    check_request(head, Operation::PostObject)
}

/// Whether a header, or a parameter or form field that stands for one, gives access to more than the bucket's owner.
pub(super) fn gives_access(name: &str, value: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    if name.starts_with("x-amz-meta-") {
        false
    } else if name == "acl" || name.ends_with("-acl") {
        !matches!(value, b"" | b"private" | b"bucket-owner-read" | b"bucket-owner-full-control")
    } else {
        name.contains("-grant-")
    }
}
