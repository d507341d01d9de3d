//! An alias is a small object beside the layout that holds the origin's ID for a deferred upload. It is not a record,
//! because the upload must go on after a drain has removed the logs. It is created conditionally and never changed, so
//! an owner that was replaced without knowing it cannot redirect the upload.

use std::rc::Rc;

use bytes::Bytes;
use http::Method;
use nilas_ec::partition::Name;
use nilas_origin::{OriginRequest, RequestBody};

use crate::commit::file_hash;
use crate::service::Service;
use crate::{Error, content, request};

const ID_BYTES_MAX: usize = 4096;

fn request_for(service: &Service, method: Method, file: &str) -> OriginRequest {
    let settings = &service.shared.settings;
    let key = format!("{}.uploads/{file}", settings.layout_key);
    OriginRequest::for_object(method, &settings.layout_bucket, &key)
}

/// It includes the key, so that a request for another key cannot reach the alias.
fn file_name(name: &Name, id: &str) -> String {
    format!("{id}-{:016x}", file_hash(&name.bucket, &name.key))
}

/// Whether the node's credentials may write aliases. The first call tests that with a PUT whose condition cannot hold.
pub(super) async fn is_permitted(service: &Service) -> bool {
    let known = &service.shared.may_write_aliases;
    if let Some(is_permitted) = known.get() {
        return *is_permitted;
    }
    let mut probe = request_for(service, Method::PUT, "probe");
    request::set_header(&mut probe.headers, "if-match", &content::etag(&[0; 16]));
    let is_permitted = match service.forward(probe, true).await.map(|answer| answer.status) {
        Ok(404 | 412) => true,
        Ok(403) => false,
        _ => return false,
    };
    if known.set(is_permitted).is_ok() && !is_permitted {
        let settings = &service.shared.settings;
        tracing::warn!(
            "the origin denies writes under {}/{}.uploads/, so multipart uploads of table files \
             start at the origin and commits are slower; allow them, and restart the node",
            settings.layout_bucket,
            settings.layout_key
        );
    }
    is_permitted
}

/// The request that creates an alias.
pub(crate) fn creation(service: &Service, name: &Name, id: &str, origin_id: &str) -> OriginRequest {
    let mut put = request_for(service, Method::PUT, &file_name(name, id));
    request::set_header(&mut put.headers, "if-none-match", "*");
    put.body = RequestBody::whole(Bytes::from(origin_id.to_owned()));
    put
}

/// The origin's ID for an upload; `None` if it has no alias.
pub(crate) async fn read(
    service: &Service,
    name: &Name,
    id: &str,
) -> Result<Option<String>, Error> {
    let unreadable = |cause: &dyn std::fmt::Display| {
        Error::Unavailable(format!("the origin's ID for this upload cannot be read ({cause})"))
    };
    let get = request_for(service, Method::GET, &file_name(name, id));
    let mut answer = service.forward(get, false).await.map_err(|error| unreadable(&error))?;
    match answer.status {
        200 => {
            let body = service.local.collect(&mut answer, ID_BYTES_MAX).await;
            let body = body.map_err(|error| unreadable(&error))?;
            Ok(Some(String::from_utf8_lossy(&body).into_owned()))
        }
        404 => Ok(None),
        status => Err(unreadable(&format_args!("status {status}"))),
    }
}

/// Deletes an alias in the background. One that remains only names an upload that is gone.
pub(super) fn remove(service: &Rc<Service>, name: &Name, id: &str) {
    let delete = request_for(service, Method::DELETE, &file_name(name, id));
    let deleting = Rc::clone(service);
    service.shard.spawn(async move { drop(deleting.forward(delete, true).await) });
}
