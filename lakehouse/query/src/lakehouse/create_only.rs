//! Makes the completion of a multipart upload fail if its key has been taken.
//! `object_store` has no option for that, so the condition is added to its request. It need not be signed.

use async_trait::async_trait;
use http::header::IF_NONE_MATCH;
use http::{HeaderValue, Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};

/// Sends requests through another client.
#[derive(Clone, Debug)]
pub(super) struct CreateOnly(pub(super) HttpClient);

impl HttpConnector for CreateOnly {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for CreateOnly {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let names_upload = request.uri().query().is_some_and(|it| it.contains("uploadId="));
        if names_upload && request.method() == Method::POST {
            let mut conditional = request.clone();
            conditional.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
            let response = self.0.execute(conditional).await?;
            // Some origins have no such condition.
            if response.status() != StatusCode::NOT_IMPLEMENTED {
                return Ok(response);
            }
        }
        self.0.execute(request).await
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use object_store::client::HttpRequestBody;

    use super::*;

    /// Gives this status to conditional requests.
    #[derive(Debug)]
    struct Origin(u16);

    #[async_trait]
    impl HttpService for Origin {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let status = if request.headers().contains_key(IF_NONE_MATCH) { self.0 } else { 200 };
            Ok(http::Response::builder().status(status).body(Bytes::new().into()).unwrap())
        }
    }

    #[test]
    fn only_a_completion_is_conditional_and_only_if_the_origin_allows_it() {
        for (method, uri, refusal, expected) in [
            ("POST", "/b/k?uploadId=1", 412, 412),
            ("POST", "/b/k?uploadId=1", 501, 200),
            ("POST", "/b/k?uploads=", 412, 200),
            ("PUT", "/b/k?partNumber=1&uploadId=1", 412, 200),
        ] {
            let request =
                http::Request::builder().method(method).uri(uri).body(HttpRequestBody::empty());
            let client = CreateOnly(HttpClient::new(Origin(refusal)));
            let response = client.call(request.unwrap()).now_or_never().unwrap().unwrap();
            assert_eq!(response.status().as_u16(), expected, "{method} {uri}");
        }
    }
}
