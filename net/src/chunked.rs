//! Incremental decoder for HTTP chunked bodies (RFC 9112 §7.1). The result does not depend on how
//! the input is split. Extensions and trailer fields are limited in size and discarded.

use crate::percent::hex_digit;
use crate::{Code, S3Error};

/// Includes the chunk extensions.
pub(crate) const CHUNK_LINE_BYTES_MAX: usize = 1024;
/// Limit on all trailer fields together.
pub(crate) const TRAILER_BYTES_MAX: usize = 4 * 1024;
/// Limit on the hexadecimal digits of a chunk size.
const SIZE_DIGITS_MAX: usize = 15;

/// The result of one decoding step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Bytes of the body, borrowed from the input.
    Data(&'a [u8]),
    /// The input is exhausted.
    NeedMore,
    /// The body is complete; bytes after it belong to the next request.
    Done,
}

/// A framing error in a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkedError {
    /// The size is not purely hexadecimal, or is too large.
    #[error(
        "A chunk of the request body has a malformed size. Send hexadecimal digits followed by CR LF."
    )]
    BadSize,
    #[error("A chunk-size line of the request body is longer than {CHUNK_LINE_BYTES_MAX} bytes.")]
    LineTooLong,
    #[error("A chunk of the request body does not end in CR LF.")]
    BadLineEnd,
    #[error("The trailer of the request body is longer than {TRAILER_BYTES_MAX} bytes.")]
    TrailerTooLong,
}

impl From<ChunkedError> for S3Error {
    fn from(error: ChunkedError) -> S3Error {
        S3Error::because(Code::BadRequest, error.to_string())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Size { digits: usize, line_bytes: usize },
    Padding { line_bytes: usize },
    Extension { line_bytes: usize },
    SizeLineFeed,
    Data,
    DataCarriageReturn,
    DataLineFeed,
    TrailerStart,
    Trailer,
    TrailerLineFeed,
    EndLineFeed,
    Done,
}

#[derive(Clone, Debug)]
pub struct ChunkedDecoder {
    state: State,
    /// The chunk size while it is being parsed, then the bytes left in the chunk.
    remaining: u64,
    trailer_bytes: usize,
    allows_padding: bool,
}

impl Default for ChunkedDecoder {
    fn default() -> Self {
        Self::new()
    }
}

impl ChunkedDecoder {
    pub fn new() -> ChunkedDecoder {
        let state = State::Size { digits: 0, line_bytes: 0 };
        ChunkedDecoder { state, remaining: 0, trailer_bytes: 0, allows_padding: false }
    }

    /// Creates a decoder for responses. Some servers pad the chunk size to a fixed width, with
    /// leading zeros or trailing blanks.
    pub(crate) fn allowing_padding() -> ChunkedDecoder {
        ChunkedDecoder { allows_padding: true, ..ChunkedDecoder::new() }
    }

    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Decodes the next step and advances `input` past the consumed bytes. Call repeatedly until
    /// [`Step::NeedMore`] or [`Step::Done`].
    pub fn step<'a>(&mut self, input: &mut &'a [u8]) -> Result<Step<'a>, ChunkedError> {
        while self.state != State::Done {
            if self.state == State::Data {
                let length = (input.len() as u64).min(self.remaining) as usize;
                if length == 0 {
                    return Ok(Step::NeedMore);
                }
                let (data, rest) = input.split_at(length);
                *input = rest;
                self.remaining -= length as u64;
                if self.remaining == 0 {
                    self.state = State::DataCarriageReturn;
                }
                return Ok(Step::Data(data));
            }
            let Some((&byte, rest)) = input.split_first() else { return Ok(Step::NeedMore) };
            *input = rest;
            self.state = self.after(byte)?;
        }
        Ok(Step::Done)
    }

    fn after(&mut self, byte: u8) -> Result<State, ChunkedError> {
        Ok(match self.state {
            State::Size { digits, line_bytes } => {
                return self.after_size(byte, digits, line_bytes + 1);
            }
            State::Padding { line_bytes } => padding(byte, line_bytes + 1)?,
            State::Extension { line_bytes } => extension(byte, line_bytes + 1)?,
            State::SizeLineFeed if byte != b'\n' => return Err(ChunkedError::BadLineEnd),
            State::SizeLineFeed if self.remaining == 0 => State::TrailerStart,
            State::SizeLineFeed => State::Data,
            State::DataCarriageReturn if byte == b'\r' => State::DataLineFeed,
            State::DataLineFeed if byte == b'\n' => State::Size { digits: 0, line_bytes: 0 },
            State::DataCarriageReturn | State::DataLineFeed => {
                return Err(ChunkedError::BadLineEnd);
            }
            State::TrailerStart if byte == b'\r' => State::EndLineFeed,
            State::TrailerStart | State::Trailer => self.after_trailer(byte)?,
            State::TrailerLineFeed if byte == b'\n' => State::TrailerStart,
            State::EndLineFeed if byte == b'\n' => State::Done,
            State::TrailerLineFeed | State::EndLineFeed => return Err(ChunkedError::BadLineEnd),
            State::Data | State::Done => unreachable!("no single byte is read in these"),
        })
    }

    fn after_size(
        &mut self,
        byte: u8,
        digits: usize,
        line_bytes: usize,
    ) -> Result<State, ChunkedError> {
        if let Some(digit) = hex_digit(byte) {
            let is_padded = self.allows_padding
                && self.remaining >> (4 * (SIZE_DIGITS_MAX - 1)) == 0
                && line_bytes <= CHUNK_LINE_BYTES_MAX;
            if digits >= SIZE_DIGITS_MAX && !is_padded {
                return Err(ChunkedError::BadSize);
            }
            self.remaining = self.remaining << 4 | u64::from(digit);
            return Ok(State::Size { digits: digits + 1, line_bytes });
        }
        match byte {
            _ if digits == 0 => Err(ChunkedError::BadSize),
            b'\r' => Ok(State::SizeLineFeed),
            b';' => Ok(State::Extension { line_bytes }),
            _ if self.allows_padding => padding(byte, line_bytes),
            _ => Err(ChunkedError::BadSize),
        }
    }

    fn after_trailer(&mut self, byte: u8) -> Result<State, ChunkedError> {
        self.trailer_bytes += 1;
        if self.trailer_bytes > TRAILER_BYTES_MAX {
            return Err(ChunkedError::TrailerTooLong);
        }
        match byte {
            b'\r' => Ok(State::TrailerLineFeed),
            b'\n' => Err(ChunkedError::BadLineEnd),
            _ => Ok(State::Trailer),
        }
    }
}

fn padding(byte: u8, line_bytes: usize) -> Result<State, ChunkedError> {
    match byte {
        b'\r' => Ok(State::SizeLineFeed),
        _ if line_bytes > CHUNK_LINE_BYTES_MAX => Err(ChunkedError::LineTooLong),
        b' ' | b'\t' => Ok(State::Padding { line_bytes }),
        b';' => Ok(State::Extension { line_bytes }),
        _ => Err(ChunkedError::BadSize),
    }
}

fn extension(byte: u8, line_bytes: usize) -> Result<State, ChunkedError> {
    match byte {
        b'\r' => Ok(State::SizeLineFeed),
        b'\n' => Err(ChunkedError::BadLineEnd),
        _ if line_bytes > CHUNK_LINE_BYTES_MAX => Err(ChunkedError::LineTooLong),
        _ => Ok(State::Extension { line_bytes }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes `wire` split at `cuts`. Returns the body, the bytes after it, and whether it is
    /// complete.
    fn decode(wire: &[u8], cuts: &[usize]) -> Result<(Vec<u8>, Vec<u8>, bool), ChunkedError> {
        let mut decoder = ChunkedDecoder::new();
        let (mut body, mut rest, mut from) = (Vec::new(), Vec::new(), 0);
        for to in cuts.iter().copied().chain([wire.len()]) {
            let to = to.clamp(from, wire.len());
            let mut input = &wire[from..to];
            while let Step::Data(data) = decoder.step(&mut input)? {
                body.extend_from_slice(data);
            }
            rest.extend_from_slice(input);
            from = to;
        }
        Ok((body, rest, decoder.is_done()))
    }

    #[test]
    fn a_chunked_body_ends_after_its_trailer() {
        for (wire, body, rest) in [
            ("0\r\n\r\n", "", ""),
            ("5\r\nhello\r\n0\r\n\r\nGET ", "hello", "GET "),
            (
                "3;a=b\r\nabc\r\nA\r\n0123456789\r\n000\r\nX-T: v\r\nY: w\r\n\r\n",
                "abc0123456789",
                "",
            ),
        ] {
            let found = decode(wire.as_bytes(), &[]).expect("well formed");
            assert_eq!(found, (body.into(), rest.into(), true), "{wire:?}");
        }
    }

    #[test]
    fn malformed_chunks_are_refused() {
        let long_line = format!("1;{}\r\n", "x".repeat(CHUNK_LINE_BYTES_MAX + 1));
        let long_trailer = format!("0\r\na: {}\r\n\r\n", "x".repeat(TRAILER_BYTES_MAX));
        for (wire, expected) in [
            ("\r\n", ChunkedError::BadSize),
            ("g\r\n", ChunkedError::BadSize),
            ("-1\r\n", ChunkedError::BadSize),
            ("+1\r\n", ChunkedError::BadSize),
            (" 1\r\n", ChunkedError::BadSize),
            ("0x1\r\n", ChunkedError::BadSize),
            ("1\n", ChunkedError::BadSize),
            ("1 \r\n", ChunkedError::BadSize),
            ("1000000000000000\r\n", ChunkedError::BadSize),
            ("1;x\n", ChunkedError::BadLineEnd),
            ("1\rx", ChunkedError::BadLineEnd),
            ("1\r\nab\r\n", ChunkedError::BadLineEnd),
            ("1\r\na\rb", ChunkedError::BadLineEnd),
            ("0\r\n\rx", ChunkedError::BadLineEnd),
            ("0\r\n\n", ChunkedError::BadLineEnd),
            ("0\r\na: b\n", ChunkedError::BadLineEnd),
            (&long_line, ChunkedError::LineTooLong),
            (&long_trailer, ChunkedError::TrailerTooLong),
        ] {
            assert_eq!(decode(wire.as_bytes(), &[]).expect_err("malformed"), expected, "{wire:?}");
            assert_eq!(S3Error::from(expected).code, Code::BadRequest);
        }
    }

    proptest! {
        #[test]
        fn chunking_round_trips_for_any_split(
            chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..40), 0..6),
            cuts in proptest::collection::vec(0..300usize, 0..12),
        ) {
            let mut wire = Vec::new();
            for chunk in &chunks {
                wire.extend_from_slice(format!("{:X};e\r\n", chunk.len()).as_bytes());
                wire.extend_from_slice(chunk);
                wire.extend_from_slice(b"\r\n");
            }
            wire.extend_from_slice(b"0\r\n\r\nnext");
            let mut cuts = cuts;
            cuts.sort_unstable();
            let found = decode(&wire, &cuts).expect("well formed");
            prop_assert_eq!(found, (chunks.concat(), b"next".to_vec(), true));
        }
    }
}
