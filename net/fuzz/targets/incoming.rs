//! Any bytes as an origin's response: no panic, and the same result however they are split and
//! whether or not the body is received directly. No prefix of a reusable response is complete.

use nilas_net::chunked::Step;
use nilas_net::head::Method;
use nilas_net::incoming::{
    RESPONSE_HEAD_BYTES_MAX, RESPONSE_HEADERS_MAX, Response, ResponseError, parse_response,
    repair_head,
};

/// Limit on the pieces per input, since the head is parsed again for each piece.
const PIECES_MAX: usize = 256;

#[derive(Debug, Default, PartialEq)]
struct Outcome<'a> {
    status: Option<u16>,
    headers: Vec<(&'a str, &'a [u8])>,
    body: Vec<u8>,
    used_bytes: usize,
    reusable: bool,
    error: Option<ResponseError>,
}

pub(crate) fn run(data: &[u8]) {
    if let Ok(Some((head, used_bytes))) = repair_head(data) {
        assert!(used_bytes <= data.len());
        if let Ok(Some(response)) = parse_response(&head, Method::Get) {
            check_head(&response);
        }
    }
    let smallest = data.len() / PIECES_MAX + 1;
    let arbitrary = smallest + usize::from(data.last().copied().unwrap_or(0));
    for method in [Method::Get, Method::Head] {
        let whole = read(data, method, data.len() + 1, false);
        for (piece_bytes, direct) in [(smallest, false), (arbitrary, true)] {
            assert_eq!(read(data, method, piece_bytes, direct), whole, "pieces of {piece_bytes}");
        }
        assert!(method == Method::Get || whole.body.is_empty());
        if whole.reusable {
            let used = &data[..whole.used_bytes];
            assert_eq!(read(used, method, used.len(), false), whole);
            let short = read(&used[..used.len() - 1], method, used.len(), false);
            assert_eq!((short.error, short.reusable), (Some(ResponseError::Truncated), false));
        }
    }
}

fn read<'a>(data: &'a [u8], method: Method<'_>, piece_bytes: usize, direct: bool) -> Outcome<'a> {
    let mut outcome = Outcome::default();
    let result = read_head(data, method, piece_bytes).and_then(|response| {
        let mut reader = response.body.clone();
        outcome.status = Some(response.status);
        outcome.headers = response.headers().collect();
        outcome.used_bytes = response.head_bytes;
        for mut piece in data[response.head_bytes..].chunks(piece_bytes) {
            let offered_bytes = piece.len();
            if let Some(remaining) = reader.remaining_bytes().filter(|_| direct) {
                let (body, rest) = piece.split_at(remaining.min(piece.len() as u64) as usize);
                outcome.body.extend_from_slice(body);
                reader.advance(body.len());
                piece = rest;
            }
            while let Step::Data(body) = reader.step(&mut piece)? {
                assert!(!body.is_empty());
                outcome.body.extend_from_slice(body);
            }
            assert!(piece.is_empty() || reader.is_done());
            outcome.used_bytes += offered_bytes - piece.len();
        }
        outcome.reusable = reader.is_reusable();
        reader.end_of_stream()?;
        let declared = response.body.remaining_bytes();
        assert!(declared.is_none_or(|length| length == outcome.body.len() as u64));
        Ok(())
    });
    // How much was used before an error depends on the pieces.
    let used_bytes = if result.is_ok() { outcome.used_bytes } else { 0 };
    Outcome { error: result.err(), used_bytes, ..outcome }
}

fn read_head<'a>(
    data: &'a [u8],
    method: Method<'_>,
    piece_bytes: usize,
) -> Result<Response<'a>, ResponseError> {
    for received in (0..data.len()).step_by(piece_bytes).chain([data.len()]) {
        if let Some(response) = parse_response(&data[..received], method)? {
            check_head(&response);
            return Ok(response);
        }
        assert!(received < RESPONSE_HEAD_BYTES_MAX);
    }
    Err(ResponseError::Truncated)
}

fn check_head(response: &Response<'_>) {
    assert!((200..1000).contains(&response.status));
    assert!(response.head_bytes <= RESPONSE_HEAD_BYTES_MAX);
    assert!(response.headers().len() <= RESPONSE_HEADERS_MAX);
    for (name, value) in response.headers() {
        assert!(!name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic() && it != b':'));
        assert!(value.iter().all(|it| *it == b'\t' || !it.is_ascii_control()));
    }
}
