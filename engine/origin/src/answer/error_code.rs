//! What an error response means where its status is not enough: S3 uses 503 for both throttling and outages, and 400
//! for both bad requests and expired session tokens. The code is read from the start of the body, which stays
//! available to its reader.

use super::{OriginAnswer, ResponsePart, Source};
use crate::s3_api::failure::error_code;

/// Bytes of an error document that are searched for its code, which is the first element.
const SEARCHED_BYTES_MAX: usize = 1024;

/// Codes with which an origin rejects a request, because of its rate, before processing it. MinIO's `SlowDownRead`
/// and `SlowDownWrite` are not among them: they report a lost quorum.
const THROTTLING_CODES: [&str; 6] = [
    "SlowDown",
    "RequestLimitExceeded",
    "ServerBusy",
    "Throttling",
    "ThrottlingException",
    "TooManyRequests",
];

/// Whether an S3 error code says that the request's session token has expired or is invalid.
pub fn is_token_error(code: &str) -> bool {
    matches!(code, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired")
}

pub(crate) fn is_throttling_code(code: &str) -> bool {
    THROTTLING_CODES.contains(&code)
}

impl OriginAnswer {
    /// Reads the error code of a 400 or 503 without consuming the body; the methods below depend on it.
    /// It may be cancelled or repeated.
    pub async fn read_error_code(&mut self) {
        if matches!(self.status, 400 | 503) {
            self.read_any_error_code().await;
        }
    }

    /// Reads the error code for any error status, such as a 404 that may mean a missing key or a
    /// missing bucket.
    pub async fn read_any_error_code(&mut self) {
        if self.status < 400 {
            return;
        }
        let body = &mut self.body;
        match &body.source {
            Source::Ended => return,
            Source::Whole(bytes) => return body.error_code = error_code(bytes).map(Into::into),
            Source::Parts(_) | Source::Pulled(_) => {}
        }
        let mut start = Vec::new();
        for index in 0.. {
            if index == body.peeked.len() {
                body.peeked.push_back(body.source.next().await);
            }
            let Some(ResponsePart::Data(bytes)) = body.peeked.get(index) else { return };
            start.extend(bytes.iter().take(SEARCHED_BYTES_MAX - start.len()));
            body.error_code = error_code(&start).map(Into::into);
            if body.error_code.is_some() || start.len() == SEARCHED_BYTES_MAX {
                return;
            }
        }
    }

    /// The code that [`OriginAnswer::read_error_code`] found.
    pub fn error_code(&self) -> Option<&str> {
        self.body.error_code.as_deref()
    }

    /// Whether the origin says that it rejected the request because of the request rate.
    pub fn is_throttled(&self) -> bool {
        crate::rules::is_throttling_status(self.status, self.error_code())
    }

    /// Whether the origin refused the request's credentials or their permissions. A 400 without a body counts: that
    /// is all that a HEAD with an expired token gets.
    pub fn is_denied(&self) -> bool {
        match (self.status, self.error_code()) {
            (401 | 403, _) => true,
            (400, Some(code)) => is_token_error(code),
            (400, None) => matches!(self.body.source, Source::Ended),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::HeaderMap;
    use proptest::prelude::*;

    use super::*;
    use crate::{AnswerBody, OriginError};

    /// A response whose body arrives in pieces of `piece_bytes`, and then ends or fails.
    async fn inspected(status: u16, body: &[u8], piece_bytes: usize, ends: bool) -> OriginAnswer {
        let (sender, stream) = AnswerBody::channel();
        let pieces: Vec<_> = body.chunks(piece_bytes).map(Bytes::copy_from_slice).collect();
        tokio::spawn(async move {
            for piece in pieces {
                let _ = sender.send(piece).await;
            }
            match ends {
                true => sender.end().await,
                false => sender.fail(OriginError::broken("cut")).await,
            }
        });
        let mut response =
            OriginAnswer { body: stream, ..OriginAnswer::empty(status, HeaderMap::new()) };
        response.read_error_code().await;
        response.read_error_code().await;
        response
    }

    #[tokio::test]
    async fn the_code_decides_what_a_400_or_503_means() {
        for (status, code, is_throttled, is_denied) in [
            (503, "SlowDown", true, false),
            (503, "ServiceUnavailable", false, false),
            (503, "SlowDownWrite", false, false),
            (500, "SlowDown", false, false),
            (429, "Anything", true, false),
            (400, "ExpiredToken", false, true),
            (400, "InvalidToken", false, true),
            (400, "TokenRefreshRequired", false, true),
            (400, "InvalidArgument", false, false),
            (403, "AccessDenied", false, true),
        ] {
            let body = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>");
            for piece_bytes in [1, 7, 1000] {
                let response = inspected(status, body.as_bytes(), piece_bytes, true).await;
                let found = (response.is_throttled(), response.is_denied());
                assert_eq!(found, (is_throttled, is_denied), "{status} {code}");
            }
        }
        assert!(OriginAnswer::empty(400, HeaderMap::new()).is_denied());
        assert!(!OriginAnswer::empty(503, HeaderMap::new()).is_throttled());
    }

    proptest! {
        #[test]
        fn reading_the_code_leaves_the_body_as_it_was(
            body in "(<Code>|</Code>|[a-zé<]{1,300}){0,12}",
            piece_bytes in 1_usize..1500,
            ends: bool,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            let read = runtime.block_on(async {
                let response = inspected(503, body.as_bytes(), piece_bytes, ends).await;
                response.body.collect(usize::MAX).await
            });
            prop_assert_eq!(read.ok(), ends.then(|| body.into_bytes()));
        }
    }
}
