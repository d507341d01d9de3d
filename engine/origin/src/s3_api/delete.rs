//! DeleteObjects: the list of keys, and the response with one result for each.

use nilas_net::delete_list::{DeleteList, ListedObject};
use nilas_net::{Code, S3Error, delete_list};

use super::body::{Expected, receive_small};
use super::call::{Call, check_key};
use super::failure::{Failure, Outcome, not_implemented, xml_answer};
use super::xml::XmlWriter;
use crate::{OriginAnswer, RequestBody};

pub(crate) async fn read_delete_list(call: &Call, body: RequestBody) -> Outcome<DeleteList> {
    call.allow_parameters(&["delete"])?;
    call.allow_headers(&["x-amz-checksum-"])?;
    let expected = Expected::of(call, &body)?;
    let text = receive_small(body, expected, delete_list::BODY_BYTES_MAX).await?;
    Ok(delete_list::parse_delete_list(&text)?)
}

/// The key of an entry that names the current version.
pub(crate) fn key_to_delete(object: &ListedObject) -> Outcome<&str> {
    match &object.version_id {
        Some(_) => Err(not_implemented("deletes of an object's earlier version")),
        None if object.is_conditional => Err(not_implemented("conditions in DeleteObjects")),
        None => check_key(&object.key).map(|()| object.key.as_str()),
    }
}

/// `outcomes` are in the order of the list.
pub(crate) fn delete_response(
    list: &DeleteList,
    outcomes: impl Iterator<Item = Outcome<()>>,
) -> OriginAnswer {
    let xml = XmlWriter::document("DeleteResult", |xml| {
        for (object, outcome) in list.objects.iter().zip(outcomes) {
            match outcome.map_err(entry_error) {
                Ok(()) if list.quiet => {}
                Ok(()) => xml.group("Deleted", |xml| xml.text("Key", &object.key)),
                Err(error) => xml.group("Error", |xml| {
                    xml.text("Key", &object.key);
                    xml.optional("VersionId", object.version_id.as_deref());
                    xml.text("Code", error.code.name());
                    xml.text("Message", &error.message);
                }),
            }
        }
    });
    xml_answer(200, xml.into())
}

fn entry_error(failure: Failure) -> S3Error {
    match failure {
        Failure::Refused(error) => error,
        Failure::Broken(error) => S3Error::because(Code::InternalError, error.to_string()),
    }
}
