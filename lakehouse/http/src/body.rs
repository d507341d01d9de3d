//! Reads bodies within a limit on their size and time.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use http_body_util::BodyExt;
use tokio::time::timeout;

const READ_TIME_MAX: Duration = Duration::from_secs(60);
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It has more than this many bytes.
    #[error("the body exceeds {0} bytes")]
    TooLarge(usize),
    /// The connection failed.
    #[error("the body is truncated ({0})")]
    Truncated(String),
    /// The sender is too slow.
    #[error("the body did not arrive within a minute")]
    TooSlow,
}

/// The whole body. One that announces too great a length is refused at once.
pub async fn read(mut body: Body, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    let read = async move {
        let mut bytes = Vec::new();
        while body.size_hint().lower().saturating_add(bytes.len() as u64) <= bytes_max as u64 {
            let Some(frame) = body.frame().await else { return Ok(bytes) };
            let frame = frame.map_err(|error| BodyError::Truncated(error.to_string()))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        discard(body);
        Err(BodyError::TooLarge(bytes_max))
    };
    timeout(READ_TIME_MAX, read).await.unwrap_or(Err(BodyError::TooSlow))
}

/// Reads a refused body in the background. A client that sends all of it before it reads would otherwise see a reset
/// in place of the response.
pub fn discard(mut body: Body) {
    if !body.is_end_stream() {
        let read_all = async move { while let Some(Ok(_)) = body.frame().await {} };
        tokio::spawn(timeout(DISCARD_TIME_MAX, read_all));
    }
}
