//! The cost of a request: the buffers that its response can occupy, and the bytes that it
//! transfers. The buffers count against the memory limit, and the bytes against the share of the
//! request's lane.

use http::Method;
use http::header::RANGE;
use nilas_base::{KIB, MIB};
use nilas_net::range::{RangeForm, SingleRange, parse_range};

use super::Ticket;
use crate::{BODY_PART_BYTES_MAX, BODY_PARTS_MAX, OriginRequest, RequestBody};

/// The least charge: a head and a short body.
const MEMORY_BYTES_MIN: u64 = 16 * KIB;
/// Buffers of a body on a shard: the stream's two, the one being filled and the one being read.
const SHARD_BUFFERS: u64 = 4;
/// Buffers of a body on the control runtime: the parts that wait, the one being filled and the one being read.
const CONTROL_BUFFERS: u64 = BODY_PARTS_MAX as u64 + 2;
/// A buffer of a body that goes into the cache's own memory. Only unusual bodies, such as chunked ones, pass through it.
const CACHED_BUFFER_BYTES_MAX: u64 = 32 * KIB;
/// Assumed for a body of unknown length: a block of the default size.
const UNKNOWN_BYTES: u64 = 2 * MIB;

/// Where a request runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transport {
    Shard,
    Control,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(super) memory_bytes: u64,
    pub(super) transfer_bytes: u64,
    /// Whether it counts against the share of writes.
    pub(super) is_write: bool,
}

impl Cost {
    /// The cost of a request of the current task. The buffers of a request body are charged to its
    /// sender.
    pub(crate) fn of(request: &OriginRequest, transport: Transport) -> Cost {
        let received_bytes =
            if request.method == Method::GET { requested_bytes(request) } else { 0 };
        let sent_bytes = match &request.body {
            RequestBody::Empty => 0,
            RequestBody::Stream(stream) => stream.length.unwrap_or(UNKNOWN_BYTES),
        };
        let buffered_bytes_max = match transport {
            Transport::Shard => SHARD_BUFFERS * buffer_bytes_max(),
            Transport::Control => CONTROL_BUFFERS * BODY_PART_BYTES_MAX as u64,
        };
        Cost {
            memory_bytes: received_bytes.clamp(MEMORY_BYTES_MIN, buffered_bytes_max),
            transfer_bytes: received_bytes.saturating_add(sent_bytes),
            is_write: !request.is_read(),
        }
    }
}

/// The largest buffer that a shard may use for the response to a request of the current task.
pub(crate) fn buffer_bytes_max() -> u64 {
    match Ticket::current().is_for_cache {
        true => CACHED_BUFFER_BYTES_MAX,
        false => BODY_PART_BYTES_MAX as u64,
    }
}

fn requested_bytes(request: &OriginRequest) -> u64 {
    match request.headers.get(RANGE).map(|range| parse_range(range.as_bytes())) {
        Some(RangeForm::Single(SingleRange::FromTo { first, last })) => {
            last.saturating_sub(first).saturating_add(1)
        }
        Some(RangeForm::Single(SingleRange::Last { length })) => length,
        _ => UNKNOWN_BYTES,
    }
}
