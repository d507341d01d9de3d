//! Limits the harm that one node's false failure reports can do.
//!
//! In SWIM, a report that a member is dead is final. But a node that is cut off, or that nobody can dial, gets no
//! response to its probes and declares healthy members dead. Its reports reach the others if it can still send, or as
//! soon as it is back. Two rules counter that:
//!
//! - A report of a death is accepted only for a member that this node has suspected for a while, and that has thus had
//!   its chance to respond. Any other report counts as a suspicion. A real death is preceded by five seconds of gossip
//!   about the suspicion, so it spreads as quickly as without the rule.
//! - A node that receives no gossip, or suspects most members, assumes that it may be isolated. It then reports no
//!   deaths and takes over no logs.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{Codec, PostcardCodec, State};
use nilas_base::Monotonic;
use nilas_net::peer::MemberState;

use super::{Identity, SUSPECT_TIME};

/// How long a live member needs at most to refute a suspicion.
const REFUTE_TIME: Duration = Duration::from_secs(2);

/// A member with its state, as gossip carries it.
pub(super) type Record = foca::Member<Identity>;

/// The members that this node suspects.
#[derive(Default)]
pub(super) struct Suspicions {
    by_name: BTreeMap<String, Suspicion>,
    /// Set when most members are suspect, and cleared when none is. The first deaths must not restore the majority.
    pub(super) is_outnumbered: bool,
}

struct Suspicion {
    record: Record,
    since: Monotonic,
    /// When the member is declared dead, in the cases in which `foca` has no timer for that.
    deadline: Option<Monotonic>,
}

impl Suspicions {
    /// Updates the suspicions from the current records of the other live members.
    pub(super) fn follow<'a>(&mut self, live: impl Iterator<Item = &'a Record>, now: Monotonic) {
        let mut earlier = std::mem::take(&mut self.by_name);
        let mut unsuspected = 1;
        for record in live {
            if record.state() != State::Suspect {
                unsuspected += 1;
                continue;
            }
            let name = &record.id().0.name;
            let suspicion = match earlier.remove(name) {
                Some(suspicion) if suspicion.record == *record => suspicion,
                _ => Suspicion { record: record.clone(), since: now, deadline: None },
            };
            self.by_name.insert(name.clone(), suspicion);
        }
        let suspects = self.by_name.len();
        self.is_outnumbered = suspects > unsuspected || (self.is_outnumbered && suspects > 0);
    }

    /// Whether a report would declare the live member `known` dead before it has had time to respond.
    pub(super) fn is_premature(&self, report: &Record, known: &Record, now: Monotonic) -> bool {
        let (Identity(reported), Identity(member)) = (report.id(), known.id());
        let is_fatal = report.state() == State::Down
            && reported.incarnation == member.incarnation
            && reported.rank >= member.rank;
        // `Membership::remove` makes such a record, at the member's own request.
        let is_departure = reported.state == MemberState::Leaving && reported.rank > member.rank;
        let has_had_time = || {
            let suspicion = self.by_name.get(&member.name);
            suspicion.is_some_and(|it| it.record == *known && now.since(it.since) >= REFUTE_TIME)
        };
        is_fatal && !is_departure && !has_had_time()
    }

    /// Makes the suspicions of the chosen members end in their death, unless they are refuted in time.
    pub(super) fn set_deadlines(&mut self, is_chosen: impl Fn(&str) -> bool, now: Monotonic) {
        for (_, suspicion) in self.by_name.iter_mut().filter(|(name, _)| is_chosen(name)) {
            // This node may have been paused, with a refutation waiting to be read.
            let deadline = suspicion.since.after(SUSPECT_TIME).max(now.after(REFUTE_TIME / 2));
            suspicion.deadline.get_or_insert(deadline);
        }
    }

    /// The deaths that are due.
    pub(super) fn expired(&self, now: Monotonic) -> Vec<Record> {
        let due = self.by_name.values().filter(|it| it.deadline.is_some_and(|at| at <= now));
        due.map(|suspicion| with_state(&suspicion.record, State::Down)).collect()
    }
}

pub(super) fn with_state(record: &Record, state: State) -> Record {
    Record::new(record.id().clone(), record.incarnation(), state)
}

/// A gossip packet with updates. `foca::Header` documents the layout: the header, the number of updates, the updates.
pub(super) struct Packet {
    pub(super) header: foca::Header<Identity>,
    pub(super) updates: Vec<Record>,
}

impl Packet {
    /// `None` if it has no list of updates or is malformed.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Packet> {
        let header = PostcardCodec.decode_header(&mut bytes).ok()?;
        let (count, mut rest) = bytes.split_first_chunk()?;
        let mut updates = Vec::new();
        for _ in 0..u16::from_be_bytes(*count) {
            updates.push(PostcardCodec.decode_member(&mut rest).ok()?);
        }
        rest.is_empty().then_some(Packet { header, updates })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        PostcardCodec.encode_header(&self.header, &mut bytes).expect("a vector has room");
        let count = u16::try_from(self.updates.len()).expect("updates are never added to a packet");
        bytes.extend(count.to_be_bytes());
        for update in &self.updates {
            PostcardCodec.encode_member(update, &mut bytes).expect("a vector has room");
        }
        bytes
    }
}
