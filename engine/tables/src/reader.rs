//! Reads objects for the table tasks. It uses the client read path, so warmed bytes get the same
//! checks as any others. It limits the reads in flight and the bytes per second requested from the
//! origin, and retries while the cache is busy.

use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_base::{ByteRange, Clock, Monotonic, doubled};
use nilas_cache::port::pressure::Pressure;
use nilas_cache::port::read::{ReadError, ReadPort, ReadRequest, ReadResponse, ResidentRanges};
use nilas_cache::settings::DATA_SECTOR_BYTES;
use nilas_catalog_client::Locations;
use nilas_net::range::{RangeForm, SingleRange};
use tokio::sync::Semaphore;

/// The number of attempts while the cache is busy.
const TRIES_MAX: u32 = 5;
/// The base of the exponential backoff between attempts.
const WAIT: Duration = Duration::from_millis(100);

/// The maximum size of one data read, which is the default block size.
const PIECE_BYTES_MAX: u64 = 2 << 20;
/// One second's budget is split into at least this many pieces, to keep the rate even.
const PIECES_A_SECOND_MIN: u64 = 16;

/// Why an object was not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadTrouble {
    /// The location is not in a bucket that this node serves.
    Elsewhere,
    /// A permanent failure, with its cause.
    Refused(String),
    /// A transient failure, with its cause.
    Later(String),
}

impl ReadTrouble {
    /// A human-readable error message.
    pub(crate) fn cause(&self) -> &str {
        match self {
            ReadTrouble::Elsewhere => "the file is not in a bucket that this node serves",
            ReadTrouble::Refused(cause) | ReadTrouble::Later(cause) => cause,
        }
    }
}

impl From<ReadError> for ReadTrouble {
    fn from(error: ReadError) -> ReadTrouble {
        match is_transient(&error) {
            true => ReadTrouble::Later(error.to_string()),
            false => ReadTrouble::Refused(error.to_string()),
        }
    }
}

/// Which bytes of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    Range(ByteRange),
    /// The last bytes of an object whose size is unknown.
    Last(u64),
}

impl Extent {
    /// The range, where it is known.
    pub(crate) fn range(self) -> Option<ByteRange> {
        match self {
            Extent::Range(range) => Some(range),
            Extent::Whole | Extent::Last(_) => None,
        }
    }

    fn form(self) -> RangeForm {
        RangeForm::Single(match self {
            Extent::Whole => return RangeForm::Absent,
            Extent::Range(range) => {
                SingleRange::FromTo { first: range.start, last: range.end.saturating_sub(1) }
            }
            Extent::Last(length) => SingleRange::Last { length },
        })
    }
}

/// The parameters of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub extent: Extent,
    /// The offset from which the object is cached as planning metadata, whatever its name.
    pub tail_start: Option<u64>,
    /// Whether the bytes are returned, or only cached.
    pub gives_bytes: bool,
}

impl Piece {
    /// A whole object that is cached as planning metadata and returned.
    pub(crate) const METADATA: Piece =
        Piece { extent: Extent::Whole, tail_start: Some(0), gives_bytes: true };
}

pub(crate) struct Reader {
    port: ReadPort,
    places: Locations,
    requests_max: usize,
    permits: Semaphore,
    /// A lower limit for data reads, so that planning metadata waits behind a few pieces at most.
    data_permits: Semaphore,
    pressure: Pressure,
    limiter: RateLimiter,
}

impl Reader {
    /// Creates a reader with limits on concurrent reads and on origin bytes per second.
    pub(crate) fn new(
        port: ReadPort,
        places: Locations,
        (requests_max, bytes_per_second): (usize, u64),
        clock: Clock,
        pressure: Pressure,
    ) -> Reader {
        Reader {
            port,
            places,
            requests_max,
            permits: Semaphore::new(requests_max),
            data_permits: Semaphore::new((requests_max * 3 / 4).max(1)),
            pressure,
            limiter: RateLimiter::new(bytes_per_second, clock),
        }
    }

    /// Changes the rate limit for reads that have not been charged yet.
    pub(crate) fn set_bytes_per_second(&self, rate: u64) {
        self.limiter.bytes_per_second.store(rate, Ordering::Relaxed);
    }

    /// How many reads it runs at once.
    pub(super) fn requests_max(&self) -> usize {
        self.requests_max
    }

    /// Maps locations to buckets and keys.
    pub(crate) fn places(&self) -> &Locations {
        &self.places
    }

    /// Reads a piece of an object. The rate limit is charged afterwards, because the size may be unknown.
    pub(crate) async fn read(
        &self,
        location: &str,
        piece: Piece,
    ) -> Result<ReadResponse, ReadTrouble> {
        let (bucket, key) = self.object(location)?;
        let _permit = self.permits.acquire().await.expect("it is never closed");
        self.limiter.wait().await;
        let read = retry_while_busy(|| self.port.read(inner_read(bucket, key, piece))).await?;
        self.limiter.spend(read.origin_bytes());
        Ok(read)
    }

    /// Splits a data range into the pieces that [`Reader::preload`] takes.
    pub(crate) fn pieces(&self, range: ByteRange) -> impl Iterator<Item = ByteRange> + use<> {
        let even = self.limiter.rate() / PIECES_A_SECOND_MIN;
        let unit: u64 = 1 << even.clamp(DATA_SECTOR_BYTES, PIECE_BYTES_MAX).ilog2();
        let starts = (range.start / unit..range.end.div_ceil(unit)).map(move |index| index * unit);
        starts.filter_map(move |start| ByteRange::new(start, start + unit).intersection(range))
    }

    /// Loads a piece of a file's data into the cache, where it is protected until it is read. Returns the number of
    /// bytes that were missing. Before those are requested, the read yields to clients and is charged to the rate
    /// limit.
    pub(crate) async fn preload(
        &self,
        location: &str,
        file_bytes: u64,
        piece: ByteRange,
        uses: u8,
    ) -> Result<u64, ReadTrouble> {
        let (bucket, key) = self.object(location)?;
        let _data_permit = self.data_permits.acquire().await.expect("it is never closed");
        let mut sectors = piece.rounded_out(DATA_SECTOR_BYTES);
        sectors.end = sectors.end.min(file_bytes);
        let held = self.resident(location, sectors).await?;
        let lacking_bytes = |range: ByteRange| {
            let parts = held.iter().filter_map(|part| part.intersection(range));
            range.len() - parts.map(ByteRange::len).sum::<u64>()
        };
        // An isolated piece is cached without the rest of its sectors.
        let missing_bytes = if lacking_bytes(piece) == 0 { 0 } else { lacking_bytes(sectors) };
        if missing_bytes > 0 {
            self.pressure.admit(missing_bytes).await;
            self.limiter.pay(missing_bytes).await;
        }
        let _permit = self.permits.acquire().await.expect("it is never closed");
        let piece = Piece { extent: Extent::Range(piece), tail_start: None, gives_bytes: false };
        retry_while_busy(|| self.port.preload(inner_read(bucket, key, piece), uses)).await?;
        Ok(missing_bytes)
    }

    /// Brings a piece into the caches of the other zones, and returns the bytes that they fetched.
    pub(super) async fn preload_other_zones(
        &self,
        location: &str,
        piece: ByteRange,
        uses: u8,
    ) -> Result<u64, ReadTrouble> {
        let name = self.object(location)?;
        let _data_permit = self.data_permits.acquire().await.expect("it is never closed");
        let origin_bytes =
            retry_while_busy(|| self.port.preload_other_zones(name, piece, uses)).await?;
        if origin_bytes > 0 {
            self.limiter.pay(origin_bytes).await;
        }
        Ok(origin_bytes)
    }

    /// The parts of a range of an object that the node holds.
    pub(crate) async fn resident(
        &self,
        location: &str,
        range: ByteRange,
    ) -> Result<Vec<ByteRange>, ReadTrouble> {
        let name = self.object(location)?;
        retry_while_busy(|| self.port.resident(name, range)).await
    }

    /// Like [`Reader::resident`], by tier.
    pub(super) async fn resident_by_tier(
        &self,
        location: &str,
        range: ByteRange,
    ) -> Result<ResidentRanges, ReadTrouble> {
        let name = self.object(location)?;
        retry_while_busy(|| self.port.resident_by_tier(name, range)).await
    }

    /// Whether this node holds all of these bytes of an object.
    pub(super) async fn holds(&self, location: &str, extent: Extent) -> Result<bool, ReadTrouble> {
        let name = self.object(location)?;
        retry_while_busy(|| self.port.holds(name, extent.form())).await
    }

    /// A count that grows whenever the node evicts table metadata; `None` if it is too busy to say.
    pub(super) async fn metadata_evictions(&self) -> Option<u64> {
        retry_while_busy(|| self.port.metadata_evictions()).await.ok()
    }

    /// Makes the next read of an object revalidate it with the origin.
    pub(crate) async fn revalidate(&self, location: &str) -> Result<(), ReadTrouble> {
        let name = self.object(location)?;
        retry_while_busy(|| self.port.forget(name)).await
    }

    /// Ends the pins of an object on this node.
    pub(super) async fn unpin(&self, location: &str) {
        if let Ok(name) = self.object(location) {
            // If this fails, the pins expire by themselves.
            let _ = retry_while_busy(|| self.port.unpin(name)).await;
        }
    }

    /// Marks an object to be evicted before others.
    pub(crate) async fn demote(&self, location: &str) {
        if let Ok(name) = self.object(location) {
            // If this fails, the normal eviction policy applies.
            let _ = retry_while_busy(|| self.port.demote(name)).await;
        }
    }

    fn object<'a>(&self, location: &'a str) -> Result<(&'a str, &'a str), ReadTrouble> {
        self.places.object(location).ok_or(ReadTrouble::Elsewhere)
    }
}

/// Retries while the cache is busy. Origin errors are retried by the origin client, not here.
async fn retry_while_busy<T, F>(request: impl Fn() -> F) -> Result<T, ReadTrouble>
where
    F: Future<Output = Result<T, ReadError>>,
{
    for tried in 1..TRIES_MAX {
        match request().await {
            Err(ReadError::Busy) => tokio::time::sleep(doubled(WAIT, tried, Duration::MAX)).await,
            ended => return Ok(ended?),
        }
    }
    Ok(request().await?)
}

fn inner_read(bucket: &str, key: &str, piece: Piece) -> ReadRequest {
    let range = piece.extent.form();
    let Piece { tail_start, gives_bytes, .. } = piece;
    ReadRequest { bucket: bucket.to_owned(), key: key.to_owned(), range, tail_start, gives_bytes }
}

/// Whether the same read may succeed later, once the origin has recovered or the node has valid credentials.
fn is_transient(error: &ReadError) -> bool {
    match error {
        ReadError::Busy | ReadError::Unavailable(_) | ReadError::Stopping => true,
        // S3 rejects an expired session token with 400, and the response to a HEAD has no code to say so.
        ReadError::Status(status) => matches!(status, 400 | 401 | 403 | 408 | 429 | 500..),
        ReadError::Unproven | ReadError::TooLarge(_) => false,
    }
}

/// A rate limiter in bytes per second. A read that exceeds the budget delays the next one.
struct RateLimiter {
    bytes_per_second: AtomicU64,
    clock: Clock,
    free_at: Mutex<Monotonic>,
}

impl RateLimiter {
    fn new(bytes_per_second: u64, clock: Clock) -> RateLimiter {
        let free_at = Mutex::new(clock.now());
        RateLimiter { bytes_per_second: bytes_per_second.into(), clock, free_at }
    }

    fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed).max(1)
    }

    async fn wait(&self) {
        let free_at = *self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = free_at.since(self.clock.now());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    /// Charges `bytes`, and waits until the budget covers them.
    async fn pay(&self, bytes: u64) {
        tokio::time::sleep(self.spend(bytes).since(self.clock.now())).await;
    }

    /// Charges `bytes`, and returns the time at which the budget covers them.
    fn spend(&self, bytes: u64) -> Monotonic {
        let time = Duration::from_secs_f64(bytes as f64 / self.rate() as f64);
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        *free_at = (*free_at).max(self.clock.now()).after(time);
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::UnixMillis;

    use super::*;

    #[test]
    fn charged_bytes_delay_later_reads() {
        let clock = Clock::simulated(UnixMillis(0));
        let limiter = RateLimiter::new(1000, clock.clone());
        let free_at = || *limiter.free_at.lock().expect("nobody panicked");
        limiter.spend(5000);
        limiter.spend(2000);
        assert_eq!(free_at(), Monotonic(7_000_000_000));
        clock.advance_to(Monotonic(60_000_000_000));
        limiter.spend(1000);
        assert_eq!(free_at(), Monotonic(61_000_000_000), "time that has passed is not saved up");
    }

    #[test]
    fn errors_are_classified_as_transient_or_permanent() {
        assert!(is_transient(&ReadError::Busy));
        for status in [400, 401, 403, 429, 500, 503] {
            assert!(is_transient(&ReadError::Status(status)), "{status}");
        }
        assert!(!is_transient(&ReadError::Status(404)));
        assert!(!is_transient(&ReadError::Unproven));
    }
}
