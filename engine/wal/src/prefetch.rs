//! Loads the segments that a recovery will request next into the cache.
//! Any node can do so, whether or not it receives the stream.

use nilas_cache::port::read::{ReadPort, ReadRequest};
use nilas_net::range::RangeForm;

use crate::archive::{Location, checksum_name};
use crate::name::{FileName, Segment, SegmentSize};

/// Replaying a segment takes at least 50 ms, so four of them hide the time that S3 takes for one.
const SEGMENTS_AHEAD: usize = 4;

/// The reads of the segments after `segment`, and of their checksums. They are independent, and their failures do not matter.
pub fn prefetch(
    reads: &ReadPort,
    location: &Location,
    segment: Segment,
    size: SegmentSize,
) -> impl Iterator<Item = impl Future<Output = ()> + Send + use<>> {
    let following = std::iter::successors(Some(segment), move |it| Some(size.next(*it))).skip(1);
    let names = |it: Segment| [it.to_string(), checksum_name(FileName::Segment(it))];
    following.take(SEGMENTS_AHEAD).flat_map(names).map(|name| {
        let request = ReadRequest {
            bucket: location.bucket.clone(),
            key: location.key(name),
            range: RangeForm::Absent,
            tail_start: None,
            gives_bytes: false,
        };
        let reads = reads.clone();
        async move { drop(reads.read(request).await) }
    })
}
