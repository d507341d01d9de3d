//! DeleteObject and DeleteObjects.

use http::HeaderMap;

use super::call::Call;
use super::commit::remove;
use super::file_body::blocking;
use crate::s3_api::call::check_key;
use crate::s3_api::condition::Conditions;
use crate::s3_api::delete::{delete_response, key_to_delete, read_delete_list};
use crate::s3_api::failure::Outcome;
use crate::{OriginAnswer, RequestBody};

/// Handles `DELETE /bucket/key`. Deleting a missing key succeeds.
pub(super) fn delete_object(call: &Call) -> Outcome<OriginAnswer> {
    check_key(&call.key)?;
    call.allow_parameters(&[])?;
    call.allow_headers(&[])?;
    let conditions = Conditions::of(&call.headers, "");
    conditions.check_write_form()?;
    remove(&call.bucket()?, &call.key, &conditions)?;
    Ok(OriginAnswer::empty(204, HeaderMap::new()))
}

/// Handles `POST /bucket?delete`.
pub(super) async fn delete_objects(call: Call, body: RequestBody) -> Outcome<OriginAnswer> {
    let list = read_delete_list(&call, body).await?;
    blocking(move || {
        let bucket = call.bucket()?;
        let delete = |object| remove(&bucket, key_to_delete(object)?, &Conditions::default());
        Ok(delete_response(&list, list.objects.iter().map(delete)))
    })
    .await
}
