//! Finds the end of a response body, and decides whether the connection can be reused. The reader
//! buffers nothing, so a body of known length can be received directly into the caller's memory.

use super::ResponseError;
use crate::chunked::{ChunkedDecoder, Step};

#[derive(Clone, Debug)]
pub(super) enum Framing {
    /// Bytes still to come.
    Length(u64),
    Chunked(ChunkedDecoder),
    UntilClose,
}

/// The reader of one response body. After an error it must not be used again.
#[derive(Clone, Debug)]
pub struct BodyReader {
    framing: Framing,
    keep_alive: bool,
}

impl BodyReader {
    pub(super) fn new(framing: Framing, keep_alive: bool) -> BodyReader {
        BodyReader { framing, keep_alive }
    }

    /// Decodes the next step and advances `input` past the consumed bytes. Call repeatedly until
    /// [`Step::NeedMore`] or [`Step::Done`].
    pub fn step<'a>(&mut self, input: &mut &'a [u8]) -> Result<Step<'a>, ResponseError> {
        match &mut self.framing {
            Framing::Chunked(decoder) => decoder.step(input).map_err(|_| ResponseError::BadChunk),
            Framing::Length(0) => Ok(Step::Done),
            _ if input.is_empty() => Ok(Step::NeedMore),
            Framing::Length(remaining) => {
                let (data, rest) = input.split_at((input.len() as u64).min(*remaining) as usize);
                *remaining -= data.len() as u64;
                *input = rest;
                Ok(Step::Data(data))
            }
            Framing::UntilClose => Ok(Step::Data(std::mem::take(input))),
        }
    }

    /// Bytes of the body that are still to come, if that is known. The caller may receive up to
    /// that many into its own memory, and report them with [`BodyReader::advance`].
    pub fn remaining_bytes(&self) -> Option<u64> {
        match self.framing {
            Framing::Length(remaining) => Some(remaining),
            Framing::Chunked(_) | Framing::UntilClose => None,
        }
    }

    /// Counts bytes of the body that the caller received without [`BodyReader::step`].
    ///
    /// # Panics
    /// If [`BodyReader::remaining_bytes`] does not allow that many.
    pub fn advance(&mut self, count_bytes: usize) {
        let remaining = self.remaining_bytes().and_then(|it| it.checked_sub(count_bytes as u64));
        self.framing = Framing::Length(remaining.expect("the bytes lie within a known length"));
    }

    /// Reports that the origin closed the connection in an orderly way, after all input was decoded.
    /// That ends a body without a length, and truncates any other that is incomplete.
    pub fn end_of_stream(&mut self) -> Result<(), ResponseError> {
        self.keep_alive = false;
        if matches!(self.framing, Framing::UntilClose) {
            self.framing = Framing::Length(0);
        }
        if self.is_done() { Ok(()) } else { Err(ResponseError::Truncated) }
    }

    pub fn is_done(&self) -> bool {
        match &self.framing {
            Framing::Length(remaining) => *remaining == 0,
            Framing::Chunked(decoder) => decoder.is_done(),
            Framing::UntilClose => false,
        }
    }

    /// Whether the body is complete and the origin keeps the connection open. A caller that has
    /// received bytes beyond the body must close the connection all the same.
    pub fn is_reusable(&self) -> bool {
        self.keep_alive && self.is_done()
    }
}
