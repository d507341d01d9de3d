//! Admission on trial. If a full area took data only at its second fetch, a new partition that is larger than the memory
//! would always be fetched twice. So the area also takes first fetches, from an allowance. Every first fetch draws on it,
//! admitted or not, and data that is wanted again refills it. A scan keeps it overdrawn even if it meets some data that
//! was read before, and so overwrites at most a third of the area with new data.

use nilas_base::ByteRange;

use super::Area;
use crate::store::BlockId;

/// The allowance is at most one part in so many of the area, like the share of newcomers in memory.
const ALLOWANCE_DIVISOR: i64 = 3;
/// It is overdrawn by at most one part in so many, so that trials resume soon after a scan.
const OVERDRAFT_DIVISOR: i64 = 12;
/// What a byte that is wanted again earns. Trials go on for as long as half of them succeed.
const EARNED_PER_BYTE: i64 = 2;

impl Area {
    /// Notes bytes that the admission policy takes for a second fetch.
    pub(super) fn note_refetched(&self, block: BlockId, bytes: u64) {
        self.earn_trial(bytes);
        self.segments.borrow_mut().note_refetched(block, bytes);
    }

    /// Notes bytes that were fetched for the second time, or read for the first time since they were written.
    pub(super) fn earn_trial(&self, bytes: u64) {
        self.change_allowance(EARNED_PER_BYTE * bytes.cast_signed());
    }

    /// Whether bytes that the policy has declined are admitted all the same.
    pub(super) fn admits_on_trial(&self, bytes: ByteRange) -> bool {
        if !self.is_under_pressure() {
            return false;
        }
        self.change_allowance(-bytes.len().cast_signed());
        self.trial_bytes.get() >= 0
    }

    fn change_allowance(&self, bytes: i64) {
        let usable_bytes = self.usable_bytes().cast_signed();
        let (least, most) = (-usable_bytes / OVERDRAFT_DIVISOR, usable_bytes / ALLOWANCE_DIVISOR);
        self.trial_bytes.update(|allowed| (allowed + bytes).clamp(least, most));
    }
}
