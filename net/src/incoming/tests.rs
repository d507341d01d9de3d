//! Tests of the response parser with valid and invalid responses. Each is parsed whole and in
//! pieces of every size, and must give the same result.

use super::*;
use crate::chunked::Step;

#[derive(Debug, PartialEq)]
struct Read {
    status: u16,
    body: String,
    reusable: bool,
}

fn read_in_pieces(wire: &str, method: Method<'_>, size: usize) -> Result<Read, ResponseError> {
    let wire = wire.as_bytes();
    let mut received = 0;
    let mut response = loop {
        assert!(received < wire.len(), "the head is incomplete");
        received = (received + size).min(wire.len());
        if let Some(response) = parse_response(&wire[..received], method)? {
            break response;
        }
    };
    let mut body = String::new();
    for mut piece in wire[response.head_bytes..].chunks(size) {
        while let Step::Data(data) = response.body.step(&mut piece)? {
            body.push_str(std::str::from_utf8(data).unwrap());
        }
    }
    let reusable = response.body.is_reusable();
    response.body.end_of_stream()?;
    assert!(response.body.is_done() && !response.body.is_reusable());
    Ok(Read { status: response.status, body, reusable })
}

fn read(wire: &str, method: Method<'_>) -> Result<Read, ResponseError> {
    let whole = read_in_pieces(wire, method, wire.len());
    for size in 1..wire.len() {
        assert_eq!(read_in_pieces(wire, method, size), whole, "{wire:?} in pieces of {size}");
    }
    whole
}

const OK: &str = "HTTP/1.1 200 OK\r\n";
const CHUNKED: &str = "Transfer-Encoding: chunked\r\n\r\n";

#[test]
fn every_framing_yields_the_body_and_decides_on_reuse() {
    for (rest, reusable) in [
        ("Content-Length: 5\r\n\r\nhello", true),
        ("content-length:005 \r\n\r\nhelloHTTP", true),
        ("Content-Length: 5, 5\r\nContent-Length: 5\r\n\r\nhello", true),
        ("Content-Length: 5\n\nhello", true),
        ("Transfer-Encoding: identity\r\nContent-Length: 5\r\n\r\nhello", true),
        ("Connection: x, Close\r\nConnection: keep-alive\r\nContent-Length: 5\r\n\r\nhello", false),
        ("\r\nhello", false),
        (&format!("{CHUNKED}2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\nx-amz-checksum: a\r\n\r\n"), true),
        (&format!("{CHUNKED}0000000000000005 \t\r\nhello\r\n0 ;a\r\n\r\n"), true),
        (&format!("Transfer-Encoding: Chunked\r\n{CHUNKED}5\r\nhello\r\n0\r\n\r\n"), true),
        (&format!("Content-Length: 2\r\n{CHUNKED}5\r\nhello\r\n0\r\n\r\n"), false),
    ] {
        let expected = Read { status: 200, body: "hello".into(), reusable };
        assert_eq!(read(&format!("{OK}{rest}"), Method::Get), Ok(expected), "{rest:?}");
    }
}

#[test]
fn the_final_status_line_is_found_and_its_version_decides_on_reuse() {
    for (start, reusable) in [
        ("HTTP/1.1 206\r\n", true),
        ("HTTP/1.1 206 \r\n", true),
        ("\r\nHTTP/1.1 206 Teilinhalt \u{fc}\r\n", true),
        ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 \r\nLink: a\r\n\r\nHTTP/1.1 206 \r\n", true),
        ("HTTP/1.0 206 Partial Content\r\n", false),
        ("HTTP/1.0 206 Partial Content\r\nConnection: Keep-Alive\r\n", true),
    ] {
        let found = read(&format!("{start}Content-Length: 1\r\n\r\nx"), Method::Get);
        assert_eq!(found, Ok(Read { status: 206, body: "x".into(), reusable }), "{start:?}");
    }
}

#[test]
fn head_204_and_304_have_no_body_whatever_their_headers_say() {
    for (method, status) in [(Method::Head, 200), (Method::Get, 204), (Method::Get, 304)] {
        for rest in ["\r\n", "Content-Length: 9\r\n\r\n", CHUNKED] {
            let found = read(&format!("HTTP/1.1 {status} \r\n{rest}"), method);
            assert_eq!(found, Ok(Read { status, body: String::new(), reusable: true }));
        }
    }
}

#[test]
fn headers_keep_their_order_and_a_void_length_is_left_out() {
    let wire = format!("{OK}ETag:  \"a\" \r\nContent-Length: 2\r\nx:\r\n{CHUNKED}");
    let names = |method| {
        let response = parse_response(wire.as_bytes(), method).unwrap().unwrap();
        assert_eq!(response.headers().next(), Some(("ETag", &b"\"a\""[..])));
        response.headers().map(|(name, _)| name).collect::<Vec<_>>()
    };
    assert_eq!(names(Method::Get), ["ETag", "x", "Transfer-Encoding"]);
    assert_eq!(names(Method::Head), ["ETag", "Content-Length", "x", "Transfer-Encoding"]);
}

#[test]
fn an_ambiguous_header_or_body_is_rejected() {
    use ResponseError::*;
    for (rest, expected) in [
        ("Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", DifferingContentLengths),
        ("Content-Length: 1,2\r\n\r\nab", DifferingContentLengths),
        ("Content-Length:\r\n\r\n", BadContentLength),
        ("Content-Length: +1\r\n\r\na", BadContentLength),
        ("Content-Length: -0\r\n\r\n", BadContentLength),
        ("Content-Length: 1,\r\n\r\na", BadContentLength),
        ("Content-Length: 18446744073709551616\r\n\r\n", BadContentLength),
        ("Content-Length : 1\r\n\r\na", BadHeader),
        ("a: b\r\n c\r\n\r\n", BadHeader),
        ("a: \0\r\n\r\n", BadHeader),
        ("Transfer-Encoding: gzip, chunked\r\n\r\n", BadTransferEncoding),
        ("Transfer-Encoding: gzip\r\n\r\n", BadTransferEncoding),
        ("Content-Length: 2\r\n\r\na", Truncated),
        (&format!("{CHUNKED}1\r\na\r\n"), Truncated),
        (&format!("{CHUNKED}1\r\na\r\n0\r\n"), Truncated),
        (&format!("{CHUNKED}1\r\nab\r\n"), BadChunk),
        (&format!("{CHUNKED}1 1\r\n"), BadChunk),
        (&format!("{CHUNKED}10000000000000000\r\n\r\n"), BadChunk),
    ] {
        assert_eq!(read(&format!("{OK}{rest}"), Method::Get), Err(expected), "{rest:?}");
    }
    for (wire, expected) in [
        ("SSH-2.0\r\n", BadStatusLine),
        ("HTTP/2 200\r\n\r\n", BadStatusLine),
        ("HTTP/1.1 099 \r\n\r\n", BadStatusLine),
        ("HTTP/1.1 101 \r\n\r\n", UnexpectedUpgrade),
        (&format!("HTTP/1.0 200 OK\r\n{CHUNKED}"), BadTransferEncoding),
    ] {
        assert_eq!(read(wire, Method::Get), Err(expected), "{wire:?}");
    }
}

#[test]
fn limits_hold_at_their_edges() {
    let status = |wire: String| read_in_pieces(&wire, Method::Get, 4096).map(|it| it.status);
    let sized = |bytes: usize| format!("{OK}a: {}\r\n\r\n", "x".repeat(bytes - OK.len() - 7));
    assert_eq!(status(sized(RESPONSE_HEAD_BYTES_MAX)), Ok(200));
    assert_eq!(status(sized(RESPONSE_HEAD_BYTES_MAX + 1)), Err(ResponseError::HeadTooLarge));
    let counted = |count: usize| format!("{OK}{}\r\n", "a: b\r\n".repeat(count));
    assert_eq!(status(counted(RESPONSE_HEADERS_MAX)), Ok(200));
    assert_eq!(status(counted(RESPONSE_HEADERS_MAX + 1)), Err(ResponseError::TooManyHeaders));
    assert_eq!(status("HTTP/1.1 100 \r\n\r\n".repeat(5000)), Err(ResponseError::HeadTooLarge));
    for padding in ["0", " "] {
        let endless = format!("{OK}{CHUNKED}0{}", padding.repeat(5000));
        assert_eq!(status(endless), Err(ResponseError::BadChunk));
    }
}

#[test]
fn a_body_of_known_length_can_be_received_elsewhere() {
    let wire = format!("{OK}Content-Length: 10\r\n\r\n");
    let mut body = parse_response(wire.as_bytes(), Method::Get).unwrap().unwrap().body;
    assert_eq!(body.step(&mut &b"abc"[..]), Ok(Step::Data(b"abc")));
    body.advance(6);
    assert_eq!((body.remaining_bytes(), body.is_reusable()), (Some(1), false));
    body.advance(1);
    assert_eq!((body.remaining_bytes(), body.is_reusable()), (Some(0), true));
}
