//! Zero-copy sends in the simulated network. A network card may reread a send's memory at any time
//! until its release, to retransmit it. So the network holds each send's parts for a random time,
//! and panics if their bytes have changed.

use std::collections::BTreeMap;
use std::time::Duration;

use nilas_base::Monotonic;

use super::Network;
use crate::io::parts::{Parts, SendPath};

/// One in this many releases is late, as with a stalled peer.
const LATE_ONE_IN: u64 = 4;
const LATE_DELAY_US_MAX: u64 = 3_000_000;
/// One in this many releases reports a copy.
const COPIED_ONE_IN: u64 = 64;

/// The unreleased sends by release time and sequence number, each with a copy of its original
/// bytes.
pub(super) type Releases = BTreeMap<(Monotonic, u64), (Parts, Vec<u8>)>;

fn bytes_of(parts: &Parts) -> Vec<u8> {
    parts.slices().collect::<Vec<_>>().concat()
}

impl Network {
    /// Takes the parts of a finished send, if it used zero copy.
    pub(super) fn keep_until_release(&mut self, parts: &mut Parts) {
        if !matches!(parts.path(), SendPath::ZeroCopy(_)) {
            return;
        }
        let mut at = self.arrival();
        if self.rng.chance(1, LATE_ONE_IN) {
            at = at.after(Duration::from_micros(self.rng.below(LATE_DELAY_US_MAX)));
        }
        self.sequence += 1;
        let bytes = bytes_of(parts);
        self.releases.insert((at, self.sequence), (parts.take_until_release(), bytes));
    }

    pub(super) fn next_release(&self) -> Option<Monotonic> {
        self.releases.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn release_due(&mut self) {
        while self.next_release().is_some_and(|at| at <= self.clock.now()) {
            let (_, (parts, bytes)) = self.releases.pop_first().expect("just seen");
            assert!(
                bytes_of(&parts) == bytes,
                "memory was reused while the kernel still sent from it"
            );
            if let SendPath::ZeroCopy(hold) = parts.path() {
                hold.report(self.rng.chance(1, COPIED_ONE_IN));
            }
        }
    }
}
