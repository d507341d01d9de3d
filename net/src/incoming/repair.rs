//! Repairs a response head that has malformed header lines. Some origins store arbitrary bytes as
//! object metadata and return them unescaped. Such a line cannot be forwarded, but the object can
//! be served without it.

use super::{RESPONSE_HEAD_BYTES_MAX, ResponseError};

/// Headers that say where the body ends or which bytes it holds. A response cannot be read without them.
const ESSENTIAL: [&[u8]; 3] = [b"content-length", b"content-range", b"transfer-encoding"];
const METADATA_PREFIX: &[u8] = b"x-amz-meta-";

/// Rewrites the head at the start of `received`, which [`super::parse_response`] rejected with
/// [`ResponseError::BadHeader`]. Returns the new head and the length of the old one, or `None` if
/// the old head is incomplete.
///
/// Folded lines are joined and malformed lines are dropped. Dropped metadata is counted in
/// `x-amz-missing-meta`, as in S3. The new head closes the connection, since the sender may have
/// intended different framing.
pub fn repair_head(received: &[u8]) -> Result<Option<(Vec<u8>, usize)>, ResponseError> {
    let window = &received[..received.len().min(RESPONSE_HEAD_BYTES_MAX)];
    let (mut head, mut used_bytes) = (Vec::new(), 0);
    let mut lines: Vec<Vec<u8>> = Vec::new();
    for raw in window.split_inclusive(|&byte| byte == b'\n') {
        let Some(line) = raw.strip_suffix(b"\n") else { break };
        used_bytes += raw.len();
        match (line.strip_suffix(b"\r").unwrap_or(line), &mut lines[..]) {
            ([], []) => {}
            ([], [status, ..]) if is_interim(status) => lines.clear(),
            ([], [status, headers @ ..]) => {
                head.extend_from_slice(status);
                head.extend_from_slice(b"\r\n");
                write_headers(headers, &mut head)?;
                return Ok(Some((head, used_bytes)));
            }
            (folded @ [b' ' | b'\t', ..], [_, .., previous]) => {
                previous.push(b' ');
                previous.extend_from_slice(folded.trim_ascii_start());
            }
            (line, _) => lines.push(line.to_vec()),
        }
    }
    match window.len() {
        RESPONSE_HEAD_BYTES_MAX => Err(ResponseError::HeadTooLarge),
        _ => Ok(None),
    }
}

fn is_interim(status_line: &[u8]) -> bool {
    let code = status_line.split(|&byte| byte == b' ').nth(1);
    code.is_some_and(|code| code.starts_with(b"1") && code != b"101")
}

fn write_headers(lines: &[Vec<u8>], head: &mut Vec<u8>) -> Result<(), ResponseError> {
    let mut missing_metadata = 0;
    for line in lines {
        let name = line.split(|&byte| byte == b':').next().unwrap_or_default();
        let name = name.trim_ascii().to_ascii_lowercase();
        if is_well_formed(line) {
            head.extend_from_slice(line);
            head.extend_from_slice(b"\r\n");
        } else if ESSENTIAL.contains(&&name[..]) {
            return Err(ResponseError::BadHeader);
        } else if name.starts_with(METADATA_PREFIX) {
            missing_metadata += 1;
        }
    }
    if missing_metadata > 0 {
        head.extend_from_slice(format!("x-amz-missing-meta: {missing_metadata}\r\n").as_bytes());
    }
    head.extend_from_slice(b"Connection: close\r\n\r\n");
    Ok(())
}

fn is_well_formed(line: &[u8]) -> bool {
    let block = [line, b"\r\n\r\n"].concat();
    let mut headers = [httparse::EMPTY_HEADER];
    let parsed = httparse::parse_headers(&block, &mut headers);
    matches!(parsed, Ok(httparse::Status::Complete((length, _))) if length == block.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: &str = "HTTP/1.1 200 OK\r\n";

    #[test]
    fn malformed_lines_are_left_out_and_folded_ones_joined() {
        for (lines, expected) in [
            ("a: \0\r\nb: c\r\n", "b: c\r\n"),
            ("a: b\rc\r\nno colon\r\n", ""),
            ("a: b\r\n\tc\r\n", "a: b c\r\n"),
            ("X-Amz-Meta-A: \x1b\r\n b\r\nx-amz-meta-a b: c\r\n", "x-amz-missing-meta: 2\r\n"),
        ] {
            let head = format!("HTTP/1.1 100 Continue\r\n\r\n{OK}{lines}\r\n");
            let expected = format!("{OK}{expected}Connection: close\r\n\r\n").into_bytes();
            let repaired = repair_head(format!("{head}body").as_bytes());
            assert_eq!(repaired, Ok(Some((expected, head.len()))), "{lines:?}");
            assert!((0..head.len()).all(|end| repair_head(&head.as_bytes()[..end]) == Ok(None)));
        }
    }

    #[test]
    fn a_malformed_length_or_range_is_refused() {
        for line in ["Content-Length : 1", "Transfer-Encoding: chunked\x01", "Content-Range: \0"] {
            let repaired = repair_head(format!("{OK}{line}\r\n\r\n").as_bytes());
            assert_eq!(repaired, Err(ResponseError::BadHeader), "{line:?}");
        }
    }
}
