//! The writes of the demo's origin: PUT with S3's conditions and MD5 ETags, and DELETE. That is
//! what write-back requires of an origin. Multipart uploads are not implemented.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use nilas_net::checksum::{Algorithm, checksum};

use super::{Object, Store, empty};

impl Object {
    pub(super) fn new(bytes: Bytes) -> Object {
        let etag = format!("\"{}\"", checksum(Algorithm::Md5, &bytes).hex());
        Object { bytes, etag, sent: Vec::new() }
    }
}

impl Store {
    pub(super) fn put(
        &mut self,
        request: &Parts,
        object: Object,
    ) -> hyper::http::Result<Response<Bytes>> {
        let (path, headers) = (request.uri.path(), &request.headers);
        let is_met = match (self.objects.get(path), headers.get(IF_MATCH)) {
            (None, None) => true,
            (None, Some(_)) => return error(StatusCode::NOT_FOUND, "NoSuchKey"),
            (Some(_), _) if headers.contains_key(IF_NONE_MATCH) => false,
            (Some(current), etag) => etag.is_none_or(|etag| *etag == current.etag),
        };
        if !is_met {
            return error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
        }
        let response = Response::builder().header(ETAG, &object.etag).body(Bytes::new());
        self.objects.insert(path.into(), object);
        response
    }

    pub(super) fn delete(&mut self, path: &str) -> hyper::http::Result<Response<Bytes>> {
        self.objects.remove(path);
        empty(StatusCode::NO_CONTENT)
    }
}

/// An error as S3 reports it.
pub(super) fn error(
    status: StatusCode,
    code: &'static str,
) -> hyper::http::Result<Response<Bytes>> {
    let body = format!("<Error><Code>{code}</Code></Error>");
    Response::builder().status(status).header(CONTENT_TYPE, "application/xml").body(body.into())
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    #[test]
    fn a_put_takes_effect_only_if_its_condition_holds() {
        let mut store = Store::default();
        let mut put = |condition: &str, value: &str, body: &'static str| {
            let request = Request::put("/lake/a").header(condition, value).body(()).unwrap();
            store.put(&request.into_parts().0, Object::new(body.into())).unwrap().status().as_u16()
        };
        let md5_of_a = "\"0cc175b9c0f1b6a831c399e269772661\"";
        assert_eq!(put("if-match", md5_of_a, "x"), 404);
        assert_eq!(put("if-none-match", "*", "a"), 200);
        assert_eq!(put("if-none-match", "*", "x"), 412);
        assert_eq!(put("if-match", md5_of_a, "b"), 200);
        assert_eq!(put("if-match", md5_of_a, "x"), 412);
        assert_eq!(store.objects["/lake/a"].bytes, "b");
    }
}
