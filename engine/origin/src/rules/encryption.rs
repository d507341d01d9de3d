//! The server-side encryption that uploads to an S3 origin ask for.
//! A bucket's policy sees only a request's headers, so it can deny an upload that the bucket would have encrypted anyway.

use http::{HeaderValue, Method};
use nilas_net::query;

use crate::{OriginRequest, RequestBody};

/// The names of all other encryption headers begin with this one, including those of SSE-C.
const ALGORITHM_HEADER: &str = "x-amz-server-side-encryption";
const KEY_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// The encryption headers of new objects. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    headers: Vec<(&'static str, HeaderValue)>,
}

impl Encryption {
    /// The values of `x-amz-server-side-encryption`.
    pub const ALGORITHMS: &'static [&'static str] = &["AES256", "aws:kms", "aws:kms:dsse"];

    /// Takes the settings `encryption` and `kms_key_id`. The error says how to correct them.
    pub fn new(algorithm: Option<&str>, kms_key_id: Option<&str>) -> Result<Encryption, String> {
        let mut headers = Vec::new();
        if let Some(algorithm) = algorithm {
            let Some(known) =
                Self::ALGORITHMS.iter().find(|known| known.eq_ignore_ascii_case(algorithm))
            else {
                return Err(format!("set encryption to one of {}", Self::ALGORITHMS.join(", ")));
            };
            headers.push((ALGORITHM_HEADER, HeaderValue::from_static(known)));
        }
        if let Some(key) = kms_key_id {
            if algorithm.is_none_or(|algorithm| algorithm.eq_ignore_ascii_case("AES256")) {
                return Err("set encryption to aws:kms, or remove kms_key_id".to_owned());
            }
            if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("set kms_key_id to a key's ARN, ID or alias".to_owned());
            }
            headers.push((KEY_HEADER, HeaderValue::from_str(key).expect("it is printable ASCII")));
        }
        Ok(Encryption { headers })
    }

    /// Adds the headers if the request creates an object and chooses no encryption itself. A request that keeps its
    /// client's signature cannot be changed.
    pub(crate) fn apply(&self, request: &mut OriginRequest) {
        if self.headers.is_empty() || request.signer.keeps_proof() || !creates_object(request) {
            return;
        }
        let has_own = request.headers.keys().any(|it| it.as_str().starts_with(ALGORITHM_HEADER))
            || request.query_raw.to_ascii_lowercase().contains(ALGORITHM_HEADER);
        if !has_own {
            for (name, value) in &self.headers {
                request.headers.insert(*name, value.clone());
            }
        }
    }
}

/// PutObject, CopyObject and CreateMultipartUpload. A form has its options in its fields.
fn creates_object(request: &OriginRequest) -> bool {
    const OTHER_PUTS: [&str; 7] =
        ["uploadId", "acl", "tagging", "retention", "legal-hold", "renameObject", "encryption"];
    let has = |name: &str| query::find(&request.query_raw, name).is_some();
    let is_form = matches!(&request.body, RequestBody::Stream(body) if body.form().is_some());
    match request.method {
        _ if request.key.is_none() || is_form => false,
        Method::PUT => !OTHER_PUTS.into_iter().any(has),
        Method::POST => has("uploads"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Signer;

    fn request(method: Method, query: &str) -> OriginRequest {
        OriginRequest::for_object(method, "lake", "a").with_raw_query(query)
    }

    fn is_encrypted(mut request: OriginRequest) -> bool {
        Encryption::new(Some("aws:kms"), Some("alias/lake")).unwrap().apply(&mut request);
        request.headers.contains_key(KEY_HEADER)
    }

    #[test]
    fn only_requests_that_create_an_object_are_encrypted() {
        for (method, query, expected) in [
            (Method::PUT, "", true),
            (Method::PUT, "x-id=PutObject", true),
            (Method::POST, "uploads", true),
            (Method::PUT, "partNumber=1&uploadId=u", false),
            (Method::PUT, "tagging", false),
            (Method::POST, "uploadId=u", false),
            (Method::GET, "", false),
            (Method::DELETE, "", false),
        ] {
            assert_eq!(is_encrypted(request(method.clone(), query)), expected, "{method} {query}");
        }
        assert!(!is_encrypted(OriginRequest { key: None, ..request(Method::PUT, "") }));
    }

    #[test]
    fn a_clients_own_choice_and_signature_are_kept() {
        for name in [ALGORITHM_HEADER, "x-amz-server-side-encryption-customer-algorithm"] {
            let mut put = request(Method::PUT, "");
            put.headers.insert(name, HeaderValue::from_static("AES256"));
            assert!(!is_encrypted(put));
        }
        assert!(!is_encrypted(request(Method::PUT, "X-Amz-Server-Side-Encryption=AES256")));
        assert!(!is_encrypted(OriginRequest {
            signer: Signer::AsSent,
            ..request(Method::PUT, "")
        }));
    }

    #[test]
    fn wrong_settings_are_refused() {
        assert!(Encryption::new(Some("kms"), None).is_err());
        assert!(Encryption::new(None, Some("key")).is_err());
        assert!(Encryption::new(Some("AES256"), Some("key")).is_err());
        assert!(Encryption::new(Some("aws:kms"), Some("key\n")).is_err());
    }
}
