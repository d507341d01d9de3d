//! Catalog errors, classified by what the caller should do next. The catalog's own message is
//! included, truncated and on one line.

use std::time::Duration;

use serde::Deserialize;

use super::Answer;

/// A catalog's message is truncated to this many characters.
const MESSAGE_CHARACTERS_MAX: usize = 300;
/// Only this many bytes of an error response are parsed.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Why a catalog request failed. `said` holds the catalog's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// Authentication failed. Retry with a new token or signature.
    #[error("authentication failed ({status}): {said}")]
    Unauthorised { status: u16, said: String },
    /// The resource does not exist.
    #[error("not found (404): {said}")]
    Missing { said: String },
    /// The catalog is throttling or unavailable. Back off.
    #[error("the server is throttling requests or unavailable ({status}): {said}")]
    Busy {
        status: u16,
        /// The delay from `Retry-After`, if the catalog sent one.
        retry_after: Option<Duration>,
        said: String,
    },
    /// The request was rejected. A retry will not help until an operator intervenes.
    #[error("the request was rejected ({status}): {said}")]
    Refused { status: u16, said: String },
    /// A server error. Retry later.
    #[error("server error ({status}): {said}")]
    Failed { status: u16, said: String },
    /// The response is malformed, probably because the server is not a catalog. Retry later.
    #[error("the response does not follow the Iceberg REST specification: {cause}")]
    Unusable { cause: String },
}

impl CatalogError {
    pub(super) fn unusable(cause: impl std::fmt::Display) -> CatalogError {
        CatalogError::Unusable { cause: one_line(&cause.to_string()) }
    }

    /// Classifies an error response by its status.
    pub(super) fn of(answer: &Answer) -> CatalogError {
        let (status, said) = (answer.status, said(answer));
        match status {
            // The Iceberg specification uses 419 for an expired token.
            401 | 419 => CatalogError::Unauthorised { status, said },
            404 => CatalogError::Missing { said },
            429 | 503 => CatalogError::Busy { status, retry_after: answer.retry_after, said },
            // AWS's services throttle with 400.
            400 if said.starts_with("Throttling") => {
                CatalogError::Busy { status, retry_after: answer.retry_after, said }
            }
            500.. => CatalogError::Failed { status, said },
            _ => CatalogError::Refused { status, said },
        }
    }
}

#[derive(Deserialize)]
struct ErrorBody {
    error: ErrorModel,
}

#[derive(Deserialize)]
struct ErrorModel {
    #[serde(default)]
    message: Option<String>,
    #[serde(default, rename = "type")]
    kind: Option<String>,
}

/// An OAuth2 error response (RFC 6749, 5.2).
#[derive(Deserialize)]
struct TokenErrorBody {
    error: String,
    #[serde(default)]
    error_description: Option<String>,
}

/// Extracts the message from an error response.
fn said(answer: &Answer) -> String {
    let body = &answer.body[..answer.body.len().min(BODY_BYTES_MAX)];
    if let Ok(ErrorBody { error: ErrorModel { message, kind } }) = serde_json::from_slice(body) {
        let parts: Vec<String> = kind.into_iter().chain(message).collect();
        return one_line(&parts.join(": "));
    }
    if let Ok(TokenErrorBody { error, error_description }) = serde_json::from_slice(body) {
        let parts: Vec<String> = std::iter::once(error).chain(error_description).collect();
        return one_line(&parts.join(": "));
    }
    match &answer.content_type {
        _ if body.is_empty() => "empty response body".to_owned(),
        Some(kind) => one_line(&format!("unrecognised response body of type {kind}")),
        None => "unrecognised response body without a content type".to_owned(),
    }
}

/// Truncates `text` and replaces control characters with spaces.
pub(super) fn one_line(text: &str) -> String {
    let plain: String = text
        .chars()
        .map(|character| if character.is_control() { ' ' } else { character })
        .take(MESSAGE_CHARACTERS_MAX)
        .collect();
    if text.chars().nth(MESSAGE_CHARACTERS_MAX).is_some() { format!("{plain}…") } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(status: u16, body: &str) -> CatalogError {
        CatalogError::of(&Answer { status, body: body.to_owned().into(), ..Answer::default() })
    }

    #[test]
    fn the_status_selects_the_variant_and_the_body_the_message() {
        let body = r#"{"error":{"message":"no\ntable","type":"NoSuchTableException","code":404}}"#;
        let said = "NoSuchTableException: no table".to_owned();
        assert_eq!(error(404, body), CatalogError::Missing { said: said.clone() });
        assert_eq!(error(403, body), CatalogError::Refused { status: 403, said: said.clone() });
        assert_eq!(
            error(419, body),
            CatalogError::Unauthorised { status: 419, said: said.clone() }
        );
        assert_eq!(error(500, body), CatalogError::Failed { status: 500, said });
        let body = r#"{"error":"invalid_client","error_description":"who?"}"#;
        let said = "invalid_client: who?".to_owned();
        assert_eq!(error(400, body), CatalogError::Refused { status: 400, said });
    }

    #[test]
    fn an_unrecognised_error_body_is_not_quoted() {
        let (status, body) = (502, "<html>secret</html>".into());
        let content_type = Some("text/html".to_owned());
        let answer = Answer { status, body, content_type, ..Answer::default() };
        let text = CatalogError::of(&answer).to_string();
        assert!(text.contains("text/html") && !text.contains("secret"), "{text}");
        assert!(error(500, &"x".repeat(9999)).to_string().len() < 400);
        let long = format!(r#"{{"error":{{"message":"{}"}}}}"#, "é".repeat(9999));
        assert!(error(500, &long).to_string().chars().count() < 400);
    }
}
