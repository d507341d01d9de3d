//! A response as it arrives, in pieces of any size. Status and length are always checked, the
//! bytes on request. Does no I/O, and allocates nothing for a good response to a read.

use nilas_net::chunked::{ChunkedDecoder, Step};

use crate::answer::{HEADERS_MAX, content_length, parse_head};
use crate::error::{Error, Result};
use crate::request::{Expected, Target};

/// Bytes of a body that are kept as text.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// What is done with a body's bytes; they are always counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// Compared with what was expected.
    Compare,
    /// Copied out of the kernel, as any client does.
    Copy,
    /// Discarded in the kernel.
    Discard,
    /// Kept as text, with the ETag.
    Keep,
}

enum Framing {
    /// The beginning of a head that came in pieces.
    Head(Vec<u8>),
    Length(u64),
    Chunked(ChunkedDecoder),
}

pub(super) struct Response<'a> {
    target: &'a Target,
    reading: Reading,
    framing: Framing,
    status: u16,
    text: Vec<u8>,
    pub(super) etag: String,
    pub(super) body_bytes: u64,
    pub(super) closes: bool,
}

impl<'a> Response<'a> {
    pub(super) fn new(target: &'a Target, reading: Reading) -> Response<'a> {
        let (framing, text, etag) = (Framing::Head(Vec::new()), Vec::new(), String::new());
        Response { target, reading, framing, status: 0, text, etag, body_bytes: 0, closes: false }
    }

    pub(super) fn is_complete(&self) -> bool {
        match &self.framing {
            Framing::Head(_) => false,
            Framing::Length(length) => self.body_bytes >= *length,
            Framing::Chunked(decoder) => decoder.is_done(),
        }
    }

    /// Whether the bytes still to come will not be looked at.
    pub(super) fn only_counts(&self) -> bool {
        self.reading == Reading::Discard && matches!(self.framing, Framing::Length(_))
    }

    pub(super) fn feed(&mut self, mut piece: &[u8]) -> Result<()> {
        while !piece.is_empty() {
            if self.is_complete() {
                return Err(self.wrong("bytes after the end of the response"));
            }
            match &mut self.framing {
                Framing::Head(begun) if begun.is_empty() => return self.feed_head(piece),
                Framing::Head(begun) => {
                    let joined = [begun, piece].concat();
                    return self.feed_head(&joined);
                }
                Framing::Length(length) => {
                    let body;
                    let rest = (*length - self.body_bytes) as usize;
                    (body, piece) = piece.split_at(piece.len().min(rest));
                    self.feed_body(body)?;
                }
                Framing::Chunked(decoder) => match decoder.step(&mut piece) {
                    Ok(Step::Data(body)) => self.feed_body(body)?,
                    Ok(Step::NeedMore | Step::Done) => {}
                    Err(_) => return Err(self.wrong("a malformed chunk")),
                },
            }
        }
        Ok(())
    }

    fn feed_head(&mut self, received: &[u8]) -> Result<()> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let Some(head_bytes) = parse_head(&mut head, received)? else {
            self.framing = Framing::Head(received.to_vec());
            return Ok(());
        };
        let header = |name: &str| {
            let found = head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
            found.map_or(&[][..], |header| header.value)
        };
        self.status = head.code.expect("a complete head has a status");
        self.closes = header("connection").eq_ignore_ascii_case(b"close");
        if self.status != self.target.status || self.reading == Reading::Keep {
            self.reading = Reading::Keep;
            self.etag = String::from_utf8_lossy(header("etag")).into_owned();
        }
        self.framing = if let Expected::Length(length) = self.target.expected {
            if self.status == self.target.status && content_length(head.headers)? != length {
                return Err(self.wrong(&format!("a length other than {length}")));
            }
            Framing::Length(0)
        } else if header("transfer-encoding").eq_ignore_ascii_case(b"chunked") {
            Framing::Chunked(ChunkedDecoder::new())
        } else {
            Framing::Length(content_length(head.headers)?)
        };
        self.feed(&received[head_bytes..])
    }

    fn feed_body(&mut self, body: &[u8]) -> Result<()> {
        let at = self.body_bytes as usize;
        self.body_bytes += body.len() as u64;
        match (self.reading, &self.target.expected) {
            (Reading::Compare, Expected::Body(all))
                if all.get(at..at + body.len()) != Some(body) =>
            {
                return Err(Error::Corrupt(self.target.path.clone()));
            }
            (Reading::Keep, _) => {
                self.text.extend(body.iter().take(TEXT_BYTES_MAX - self.text.len()))
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a complete response is the expected one.
    pub(super) fn check(&self) -> Result<()> {
        if self.status != self.target.status {
            // Only the code: S3's error documents can repeat the request's session token.
            let code = self.element("Code").unwrap_or("no S3 error code");
            let (status, wanted) = (self.status, self.target.status);
            return Err(self.wrong(&format!("status {status} ({code}) instead of {wanted}")));
        }
        match &self.target.expected {
            Expected::Body(all) if all.len() as u64 != self.body_bytes => {
                Err(self.wrong(&format!("{} bytes instead of {}", self.body_bytes, all.len())))
            }
            _ => Ok(()),
        }
    }

    /// The text of the first XML element of this name in a body that was kept.
    pub(super) fn element(&self, name: &str) -> Option<&str> {
        let text = self.text.utf8_chunks().next()?.valid();
        Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
    }

    pub(super) fn wrong(&self, what: &str) -> Error {
        Error::Answer(format!("{} gave {what}", self.target.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(expected: Expected, wire: &str, piece_bytes: usize) -> Result<()> {
        let target = Target { expected, ..Target::page("/key") };
        let mut response = Response::new(&target, Reading::Compare);
        wire.as_bytes().chunks(piece_bytes).try_for_each(|piece| response.feed(piece))?;
        assert!(response.is_complete());
        response.check()
    }

    #[test]
    fn every_framing_is_checked_however_it_is_cut() {
        let head = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n";
        let chunked =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n";
        let body = |text: &'static str| Expected::Body(text.into());
        for size in 1..80 {
            for wire in [chunked, &format!("{head}abc")] {
                read(body("abc"), wire, size).unwrap();
                assert!(matches!(read(body("abd"), wire, size), Err(Error::Corrupt(_))));
                assert!(read(body("abcd"), wire, size).is_err());
                assert!(read(body("abc"), &format!("{wire}x"), size).is_err());
            }
            read(Expected::Length(3), head, size).unwrap();
            assert!(read(Expected::Length(4), head, size).is_err());
        }
    }

    #[test]
    fn a_refusal_shows_its_code_and_nothing_else_of_its_body() {
        let wire = "HTTP/1.1 403 No\r\ncontent-length: 24\r\n\r\n<Code>Denied</Code>token";
        let text = read(Expected::Any, wire, 9).unwrap_err().to_string();
        assert_eq!(text, "wrong answer: /key gave status 403 (Denied) instead of 200");
    }
}
