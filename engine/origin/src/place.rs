//! Places among the requests in flight at the origin: so many requests, and so much memory for the
//! bodies of their answers on their way. Taken in order; kept until an answer's body has ended.

use std::sync::Arc;

use http::Method;
use http::header::RANGE;
use nilas_net::range::{RangeForm, SingleRange, parse_range};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::port::PortLimits;
use super::{BODY_PART_BYTES_MAX, BODY_PARTS_MAX, OriginError, OriginRequest};

/// What an answer's body holds at most on its way: the parts that wait, the one being received and
/// the one being read.
const BODY_BYTES_MAX: u64 = ((BODY_PARTS_MAX + 2) * BODY_PART_BYTES_MAX) as u64;
/// What the least answer is counted with.
const SMALL_BODY_BYTES: u64 = 16 << 10;
/// The grain in which memory is counted.
const UNIT_BYTES: u64 = 1 << 10;

/// All places; clones are the same ones.
#[derive(Clone, Debug)]
pub(super) struct Places {
    requests: Arc<Semaphore>,
    requests_max: usize,
    units: Arc<Semaphore>,
    units_max: u32,
    /// Counts the shards' reads that wait for a place.
    waiting: Arc<Semaphore>,
    waiting_max: usize,
    /// Held by the first of them.
    first: Arc<Mutex<()>>,
}

/// One request's place, given back when dropped.
#[derive(Debug)]
pub(super) struct Place {
    _request: OwnedSemaphorePermit,
    _units: OwnedSemaphorePermit,
}

impl Places {
    pub(super) fn new(limits: PortLimits) -> Places {
        let units_max = u32::try_from(limits.bytes_max / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        Places {
            requests: Arc::new(Semaphore::new(limits.in_flight_max)),
            requests_max: limits.in_flight_max,
            units: Arc::new(Semaphore::new(units_max as usize)),
            units_max,
            waiting: Arc::new(Semaphore::new(limits.queue_max)),
            waiting_max: limits.queue_max,
            first: Arc::default(),
        }
    }

    /// Waits for a place, in turn, for a request whose answer's body is counted with so much.
    pub(super) async fn take(&self, body_bytes: u64) -> Place {
        let open = "the semaphores are never closed";
        let units = self.units_for(body_bytes);
        let _request = Arc::clone(&self.requests).acquire_owned().await.expect(open);
        let _units = Arc::clone(&self.units).acquire_many_owned(units).await.expect(open);
        Place { _request, _units }
    }

    /// The same for a read that does not pass through the port's queue, by the same rules. It is `Busy` if too many
    /// wait, or if it is the first of them until the future of `give_up` completes.
    pub(super) async fn queue_for<F: Future<Output = ()>>(
        &self,
        body_bytes: u64,
        give_up: impl FnOnce() -> F,
    ) -> Result<Place, OriginError> {
        if self.waiting.available_permits() == self.waiting_max
            && let Ok(_request) = Arc::clone(&self.requests).try_acquire_owned()
            && let Ok(_units) =
                Arc::clone(&self.units).try_acquire_many_owned(self.units_for(body_bytes))
        {
            return Ok(Place { _request, _units });
        }
        let _waiting = self.waiting.try_acquire().map_err(|_| OriginError::Busy)?;
        let _first = self.first.lock().await;
        tokio::select! {
            biased;
            place = self.take(body_bytes) => Ok(place),
            () = give_up() => Err(OriginError::Busy),
        }
    }

    fn units_for(&self, body_bytes: u64) -> u32 {
        body_bytes.div_ceil(UNIT_BYTES).min(u64::from(self.units_max)) as u32
    }

    pub(super) fn is_mostly_free(&self) -> bool {
        self.requests.available_permits() > self.requests_max.div_ceil(2)
            && self.units.available_permits() > self.units_max as usize / 2
    }

    /// Memory reserved, and the most that may be.
    pub(super) fn reserved_bytes(&self) -> (u64, u64) {
        let max = u64::from(self.units_max) * UNIT_BYTES;
        (max - self.units.available_permits() as u64 * UNIT_BYTES, max)
    }
}

/// What the answer's body may hold on its way.
pub(super) fn body_bytes(request: &OriginRequest) -> u64 {
    if request.method != Method::GET {
        return SMALL_BODY_BYTES;
    }
    let asked = match request.headers.get(RANGE).map(|range| parse_range(range.as_bytes())) {
        Some(RangeForm::Single(SingleRange::FromTo { first, last })) => {
            last.saturating_sub(first).saturating_add(1)
        }
        Some(RangeForm::Single(SingleRange::Last { length })) => length,
        _ => BODY_BYTES_MAX,
    };
    asked.clamp(SMALL_BODY_BYTES, BODY_BYTES_MAX)
}
