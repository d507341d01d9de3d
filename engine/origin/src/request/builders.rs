//! Builds the requests that Nilas itself sends to an origin. They start without headers or a body, and under the
//! node's own identity.

use std::ops::Range;

use http::header::RANGE;
use http::{HeaderMap, HeaderValue, Method};
use nilas_net::percent;

use super::{OriginRequest, RequestBody};
use crate::Signer;

impl OriginRequest {
    /// A request on a bucket, or on the service if `bucket` is empty.
    pub fn for_bucket(method: Method, bucket: &str) -> OriginRequest {
        OriginRequest::new(method, bucket, None)
    }

    pub fn for_object(method: Method, bucket: &str, key: &str) -> OriginRequest {
        OriginRequest::new(method, bucket, Some(key))
    }

    /// ListObjectsV2. [`ListPage`](crate::ListPage) parses the response.
    pub fn listing(bucket: &str, parameters: &[(&str, &str)]) -> OriginRequest {
        let request = OriginRequest::for_bucket(Method::GET, bucket);
        request.with_raw_query("list-type=2").with_query(parameters)
    }

    fn new(method: Method, bucket: &str, key: Option<&str>) -> OriginRequest {
        let mut path = b"/".to_vec();
        percent::encode_path(bucket.as_bytes(), &mut path);
        if let Some(key) = key {
            path.push(b'/');
            percent::encode_path(key.as_bytes(), &mut path);
        }
        OriginRequest {
            method,
            bucket: bucket.to_owned(),
            key: key.map(str::to_owned),
            path_raw: String::from_utf8(path).expect("percent-encoding is ASCII"),
            query_raw: String::new(),
            signer: Signer::Node,
            headers: HeaderMap::new(),
            body: RequestBody::Empty,
        }
    }

    /// Appends parameters to the query, and percent-encodes their values.
    pub fn with_query(self, parameters: &[(&str, &str)]) -> OriginRequest {
        let mut query = self.query_raw.into_bytes();
        for (name, value) in parameters {
            if !query.is_empty() {
                query.push(b'&');
            }
            query.extend_from_slice(name.as_bytes());
            query.push(b'=');
            percent::encode_query(value.as_bytes(), &mut query);
        }
        let query_raw = String::from_utf8(query).expect("percent-encoding is ASCII");
        OriginRequest { query_raw, ..self }
    }

    /// Replaces the query with one that is already percent-encoded.
    pub fn with_raw_query(self, query_raw: impl Into<String>) -> OriginRequest {
        OriginRequest { query_raw: query_raw.into(), ..self }
    }

    /// Asks for a range of the object, if one is given. The range must not be empty.
    pub fn with_range(mut self, range: Option<Range<u64>>) -> OriginRequest {
        if let Some(Range { start, end }) = range {
            let value = HeaderValue::try_from(format!("bytes={start}-{}", end.saturating_sub(1)));
            self.headers.insert(RANGE, value.expect("digits are valid in headers"));
        }
        self
    }

    /// A copy with another body, since a body can be read only once.
    pub fn copy_with_body(&self, body: RequestBody) -> OriginRequest {
        OriginRequest {
            method: self.method.clone(),
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            path_raw: self.path_raw.clone(),
            query_raw: self.query_raw.clone(),
            signer: self.signer.clone(),
            headers: self.headers.clone(),
            body,
        }
    }
}
