//! POST Object. A form that the node has authorised is handled as a PUT of its file, and gets the
//! response that its fields select. A form that is relayed unchanged is not supported, because this
//! origin has no keys to verify it with.

use http::header::{ETAG, LOCATION};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use nilas_net::Code;
use nilas_net::form::FormRewrite;
use nilas_net::percent::{encode_path, encode_query};

use super::call::Call;
use super::put::put_object;
use crate::s3_api::described::KEPT_HEADERS;
use crate::s3_api::failure::{Outcome, not_implemented, refused_because, xml_answer};
use crate::s3_api::xml::XmlWriter;
use crate::{OriginAnswer, RequestBody};

/// The form that wraps the body, if any.
pub(super) fn form_of(body: &RequestBody) -> Option<FormRewrite> {
    match body {
        RequestBody::Stream(body) => body.form().map(|around| around.form.clone()),
        RequestBody::Empty => None,
    }
}

/// Handles `POST /bucket`.
pub(super) async fn post_object(
    mut call: Call,
    body: RequestBody,
    form: FormRewrite,
) -> Outcome<OriginAnswer> {
    let headers = headers(&form)?;
    let (bucket, key) = (call.bucket_name.clone(), form.key().to_owned());
    call.request.method = Method::PUT;
    call.request.key.clone_from(&key);
    call.request.headers = headers;
    let response = put_object(call, body).await?;
    match response.status {
        200 => Ok(form_response(response, &form, (&bucket, &key))),
        _ => Ok(response),
    }
}

/// Converts the form's fields to the headers of a PUT. Other fields are ignored, as on S3.
fn headers(form: &FormRewrite) -> Outcome<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (field, value) in form.fields() {
        let name = match field.to_ascii_lowercase() {
            name if name == "acl" => "x-amz-acl".to_owned(),
            name if name == "tagging" => return Err(not_implemented("the form field tagging")),
            name => name,
        };
        let is_header = name.starts_with("x-amz-")
            || name == "content-md5"
            || KEPT_HEADERS.contains(&name.as_str());
        if !is_header {
            continue;
        }
        let bad = |_| {
            refused_because(
                Code::InvalidArgument,
                format!("the form field {field} is not a valid HTTP header"),
            )
        };
        let header = HeaderName::from_bytes(name.as_bytes()).map_err(|_| bad(()))?;
        headers.append(header, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| bad(()))?);
    }
    Ok(headers)
}

/// Converts the response to the PUT into the response that the form's fields select.
fn form_response(
    response: OriginAnswer,
    form: &FormRewrite,
    (bucket, key): (&str, &str),
) -> OriginAnswer {
    let etag = response.headers.get(ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default();
    if let Some(address) = redirect(form, (bucket, key), etag) {
        let mut headers = response.headers.clone();
        headers.insert(LOCATION, address);
        return OriginAnswer::empty(303, headers);
    }
    let mut path = format!("/{bucket}/").into_bytes();
    encode_path(key.as_bytes(), &mut path);
    let location = HeaderValue::from_bytes(&path).expect("what is encoded is ASCII");
    let mut done = match form.field("success_action_status") {
        Some("200") => OriginAnswer::empty(200, HeaderMap::new()),
        Some("201") => xml_answer(201, created(etag, &path, (bucket, key)).into()),
        _ => OriginAnswer::empty(204, HeaderMap::new()),
    };
    done.headers.extend(response.headers);
    done.headers.insert(LOCATION, location);
    done
}

fn created(etag: &str, path: &[u8], (bucket, key): (&str, &str)) -> String {
    XmlWriter::document("PostResponse", |xml| {
        xml.text("Location", &String::from_utf8_lossy(path));
        xml.text("Bucket", bucket);
        xml.text("Key", key);
        xml.text("ETag", etag);
    })
}

/// The URL that the browser is redirected to. An invalid URL is ignored.
fn redirect(form: &FormRewrite, (bucket, key): (&str, &str), etag: &str) -> Option<HeaderValue> {
    let address = form.field("success_action_redirect").or(form.field("redirect"))?;
    if !["http://", "https://"].iter().any(|scheme| address.starts_with(scheme)) {
        return None;
    }
    let mut url = address.as_bytes().to_vec();
    let mut joint = if address.contains('?') { b'&' } else { b'?' };
    for (name, value) in [("bucket", bucket), ("key", key), ("etag", etag)] {
        url.push(joint);
        url.extend_from_slice(format!("{name}=").as_bytes());
        encode_query(value.as_bytes(), &mut url);
        joint = b'&';
    }
    HeaderValue::from_bytes(&url).ok()
}
