//! Chooses the origin request that opens an object: the client's range, rounded to whole sectors and limited to two
//! blocks unless `later` extends it; the first part of a whole object; or a HEAD if only headers are missing. If a version is known, `revalidation`
//! chooses among these requests.

use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_origin::{OriginAnswer, Signer};

use crate::call::OpenWant;
use crate::object::identity::ObjectName;
use crate::object::mapping::{
    EMPTY_ETAG, Mapping, OBJECT_BYTES_MAX, StoreClass, Subject, content_range, strong_etag,
};
use crate::object::naming::{NameClass, name_class};
use crate::shard::Shard;
use crate::source::{Condition, Question};

/// The most bytes that the first response may bring into the cache. Readers fetch the rest of a longer object through
/// fills.
pub(crate) const FIRST_BODY_BYTES_MAX: u64 = 8 << 20;

/// A range of up to so many blocks is requested whole, although its client may hang up after the first byte.
pub(super) const FIRST_REQUEST_BLOCKS: u64 = 2;

/// A read that is longer than the request which opens its object.
#[derive(Clone, Copy, Debug)]
pub(super) struct LongRead {
    /// What is to be fetched for it.
    pub(super) sectors: ByteRange,
    /// The length that the client has requested.
    pub(super) bytes: u64,
}

/// One request to the sources.
#[derive(Debug)]
pub(crate) struct Plan {
    /// Whether the request is a HEAD.
    head: bool,
    range: Option<SingleRange>,
    /// Whether the node added the range itself. An empty object cannot satisfy it.
    range_is_ours: bool,
    if_none_match: Option<Box<str>>,
    /// Whether it is a HEAD in place of a conditional GET.
    replaces_get: bool,
    /// Whether the range was chosen from the known version. A newer version may be too short for it.
    is_part: bool,
    long_read: Option<LongRead>,
    /// The store of the object's class.
    pub class: StoreClass,
    /// Whether an error response also applies to the client's own request.
    pub is_as_asked: bool,
}

impl Plan {
    /// The request for a client's read. `known` is the cached mapping, which is stale or partial.
    pub(crate) fn new(
        shard: &Shard,
        name: &ObjectName,
        want: OpenWant,
        known: Option<&Mapping>,
    ) -> Plan {
        let class = class_of(&name.key);
        let facts_only = !want.body || known.is_some_and(|known| needs_only_headers(known, &want));
        let range_is_ours = !facts_only && requests_first_part(want, class, known);
        let range = if range_is_ours {
            Some(Some(SingleRange::FromTo { first: 0, last: FIRST_BODY_BYTES_MAX - 1 }))
        } else if facts_only {
            Some(None)
        } else {
            let class = if want.tail_start.is_some() { StoreClass::Metadata } else { class };
            request_range(
                want.range,
                shard.geometry.block_bytes,
                shard.settings.sector_bytes(class),
            )
        };
        // A partial mapping needs a full response, because a 304 has no checksums.
        let if_none_match = known
            .filter(|known| !want.checksums || known.is_complete())
            .filter(|known| &*known.etag != EMPTY_ETAG && known.is_described())
            .map(|known| known.etag.clone());
        let head = facts_only || range.is_none();
        Plan {
            head,
            range: range.flatten(),
            range_is_ours,
            if_none_match,
            replaces_get: false,
            is_part: false,
            long_read: long_read(shard, want, class).filter(|_| !head && known.is_none()),
            class,
            is_as_asked: head != want.body,
        }
    }

    /// A HEAD for an object whose bytes the node already has. Its response is not forwarded to any reader.
    pub(crate) fn of_facts(name: &ObjectName) -> Plan {
        Plan {
            head: true,
            range: None,
            range_is_ours: false,
            if_none_match: None,
            replaces_get: false,
            is_part: false,
            long_read: None,
            class: class_of(&name.key),
            is_as_asked: false,
        }
    }

    /// A request for the headers alone, whatever the client wants. Its bytes are then read through fills.
    pub(super) fn of_headers(name: &ObjectName, want: OpenWant) -> Plan {
        Plan { is_as_asked: !want.body, ..Plan::of_facts(name) }
    }

    /// As [`Plan::of_headers`], to revalidate a known version.
    pub(super) fn of_revalidation(name: &ObjectName, want: OpenWant) -> Plan {
        Plan { replaces_get: want.body, ..Plan::of_headers(name, want) }
    }

    /// A GET of a part of a known version, which revalidates that version too.
    pub(super) fn of_part(name: &ObjectName, part: ByteRange) -> Plan {
        let range = Some(single_range(part));
        Plan { head: false, range, is_part: true, is_as_asked: true, ..Plan::of_facts(name) }
    }

    /// Says what else the read needs, from the start of this request's range on.
    pub(super) fn with_long_read(self, long_read: Option<LongRead>) -> Plan {
        Plan { long_read, ..self }
    }

    pub(super) fn long_read(&self) -> Option<LongRead> {
        self.long_read
    }

    /// Replaces the range.
    pub(super) fn request(&mut self, range: ByteRange) {
        self.range = Some(single_range(range));
    }

    /// Whether a body with this range ends where it should, unlike that of an origin which ignores ranges.
    pub(super) fn is_served_by(&self, sent: ByteRange) -> bool {
        matches!(self.range, Some(SingleRange::FromTo { last, .. }) if sent.end <= last + 1)
    }

    pub(super) fn is_part(&self) -> bool {
        self.is_part
    }

    /// Whether a conditional GET must follow, because this origin's HEAD does not describe the object.
    pub(super) fn needs_get_after(&self, answer: &OriginAnswer) -> bool {
        self.replaces_get && matches!(answer.status, 200 | 405 | 501)
    }

    pub(super) fn is_head(&self) -> bool {
        self.head
    }

    /// The range for the owner node, which sends the requests for the later parts itself.
    pub(super) fn range_for_owner(&self) -> Option<SingleRange> {
        self.long_read.map(|read| single_range(read.sectors)).or(self.range)
    }

    /// Builds the request.
    pub(crate) fn question<'a>(
        &'a self,
        subject: Subject<'a>,
        signer: &'a Signer,
        is_own: bool,
    ) -> Question<'a> {
        let condition = match &self.if_none_match {
            Some(etag) => Condition::IfChanged(etag),
            None => Condition::None,
        };
        let (facts_only, range) = (self.head, self.range);
        Question { subject, signer, facts_only, is_own, range, condition }
    }

    /// Whether an uncacheable response may be correct and only fail to prove the object's length: a body of unknown
    /// length, or less than the requested range. A HEAD then provides the length, and fills fetch the bytes.
    pub(super) fn needs_head_after(&self, answer: &OriginAnswer, is_own: bool) -> bool {
        if self.is_part && answer.status == 416 {
            return true;
        }
        if self.head || strong_etag(&answer.headers).is_none() {
            return false;
        }
        match (answer.status, self.range, content_range(&answer.headers)) {
            // An origin that ignores ranges is of no use to fills, so a client's read is relayed instead.
            (200, range, _) => answer.length.is_none() && (range.is_none() || is_own),
            (206, Some(range), Some((sent, length))) => matches!(
                RangeForm::Single(range).resolve(length),
                Resolved::Slice(asked) if asked != sent && asked.contains(sent)
            ),
            _ => false,
        }
    }

    /// The plan for a retry without the range, if the node added the range itself and the origin responded with 416.
    pub(crate) fn without_range(mut self, status: u16) -> Option<Plan> {
        if !self.range_is_ours || status != 416 {
            return None;
        }
        (self.range, self.range_is_ours) = (None, false);
        Some(self)
    }
}

fn single_range(range: ByteRange) -> SingleRange {
    SingleRange::FromTo { first: range.start, last: range.end - 1 }
}

/// A client's range of an unknown object, if it names both ends and the first request does not cover it.
fn long_read(shard: &Shard, want: OpenWant, class: StoreClass) -> Option<LongRead> {
    let RangeForm::Single(SingleRange::FromTo { first, last }) = want.range else { return None };
    // Some clients request the rest of an object by a very large number.
    if want.is_own || last >= OBJECT_BYTES_MAX {
        return None;
    }
    let (range, sector_bytes) =
        (ByteRange::new(first, last + 1), shard.settings.sector_bytes(class));
    let asked = first_question((first, last + 1), shard.geometry.block_bytes, sector_bytes);
    (asked.end < range.end)
        .then(|| LongRead { sectors: range.rounded_out(sector_bytes), bytes: range.len() })
}

/// Whether a read of a whole object starts with a request for its first part. The rest of a large object is then
/// fetched in parallel, and no response is aborted. If checksums are wanted too, one response brings everything.
fn requests_first_part(want: OpenWant, class: StoreClass, known: Option<&Mapping>) -> bool {
    want.range == RangeForm::Absent
        && !want.checksums
        && class == StoreClass::Data
        && known.is_none_or(|known| known.length > FIRST_BODY_BYTES_MAX)
}

/// The store of a key's class.
pub(crate) fn class_of(key: &str) -> StoreClass {
    match name_class(key) {
        NameClass::Metadata => StoreClass::Metadata,
        NameClass::DataFile | NameClass::Plain => StoreClass::Data,
    }
}

/// Whether the bytes are probably cached and only the whole object's checksums are missing.
fn needs_only_headers(known: &Mapping, want: &OpenWant) -> bool {
    want.checksums && !known.is_complete()
}

/// The range to request: `Some(None)` for the whole object, or `None` if a HEAD must come first.
fn request_range(
    form: RangeForm,
    block_bytes: u64,
    sector_bytes: u64,
) -> Option<Option<SingleRange>> {
    let single = match form {
        RangeForm::Absent => return Some(None),
        RangeForm::Single(single) => single,
        RangeForm::Other => return None,
    };
    let (start, end) = match single {
        SingleRange::Last { length } if length <= FIRST_BODY_BYTES_MAX => {
            // Extend the suffix so that it includes a sector border at or before the first wanted byte.
            return Some(Some(SingleRange::Last { length: length + sector_bytes - 1 }));
        }
        SingleRange::Last { .. } => {
            return Some(Some(SingleRange::Last { length: FIRST_BODY_BYTES_MAX }));
        }
        SingleRange::From { first } => (first, u64::MAX),
        SingleRange::FromTo { first, last } => (first, last.saturating_add(1)),
    };
    let asked = first_question((start, end), block_bytes, sector_bytes);
    Some(Some(single_range(asked)))
}

/// The first range to request of an unknown object, for a read of `start..end`, in whole sectors. A read that is longer
/// than [`FIRST_REQUEST_BLOCKS`] is cut at the end of its first block.
pub fn first_question((start, end): (u64, u64), block_bytes: u64, sector_bytes: u64) -> ByteRange {
    let block_end = (start / block_bytes).saturating_add(1).saturating_mul(block_bytes);
    let whole_bytes_max = (FIRST_REQUEST_BLOCKS * block_bytes).min(FIRST_BODY_BYTES_MAX);
    let end = if end.saturating_sub(start) <= whole_bytes_max { end } else { block_end };
    ByteRange::new(start, end.max(start)).rounded_out(sector_bytes)
}
