//! The peer protocol's decoder: no input panics, the result does not depend on how the bytes arrive, and a message
//! that is accepted encodes to itself.

use bytes::Bytes;
use nilas_net::peer::{DecodeError, Frame, FrameDecoder, PREAMBLE};

pub(crate) fn run(data: &[u8]) {
    let (frames, error) = decode(data, data.len().max(1));
    assert_eq!(decode(data, 7), (frames.clone(), error));
    for frame in frames {
        if let Frame::Message(stream, message) = &frame {
            let encoded = message.to_frame(*stream).expect("it came in one frame");
            assert_eq!(decode(&[&PREAMBLE, &encoded[..]].concat(), 64), (vec![frame], None));
        }
    }
}

/// The frames, with adjacent object bytes of a stream joined, and the error that ended them.
fn decode(data: &[u8], piece_bytes: usize) -> (Vec<Frame>, Option<DecodeError>) {
    let (mut decoder, mut frames) = (FrameDecoder::default(), Vec::new());
    for piece in data.chunks(piece_bytes) {
        decoder.push(Bytes::copy_from_slice(piece));
        loop {
            match (decoder.decode(), frames.last_mut()) {
                (Ok(Some(Frame::Data(stream, more))), Some(Frame::Data(last, bytes)))
                    if stream == *last =>
                {
                    *bytes = [&bytes[..], &more].concat().into();
                }
                (Ok(Some(frame)), _) => frames.push(frame),
                (Ok(None), _) => break,
                (Err(error), _) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}
