//! Admission on trial. The `second-touch` policy keeps scans out by admitting data only at its
//! second fetch. On its own, it would fetch every new partition that is larger than memory twice.
//!
//! A full area therefore also admits first fetches, from an allowance. Every first fetch draws on
//! it, whether admitted or not, and only reuse refills it. A scan keeps it overdrawn even if some
//! of its data was read before, and so overwrites at most a third of the area with new data.

use nilas_base::ByteRange;

use super::Area;
use crate::store::BlockId;

/// The allowance is at most a third of the area, like the share of new blocks in memory.
const ALLOWANCE_DIVISOR: i64 = 3;
/// Limits the overdraft, so that trials resume soon after a scan.
const OVERDRAFT_DIVISOR: i64 = 12;
/// The allowance earned per reused byte. Trials continue for as long as half of them succeed.
const EARNED_PER_BYTE: i64 = 2;

impl Area {
    /// Records bytes that the admission policy considers a second fetch.
    pub(super) fn note_refetched(&self, block: BlockId, bytes: u64) {
        self.earn_trial(bytes);
        self.segments.borrow_mut().note_refetched(block, bytes);
    }

    /// Credits bytes that were fetched a second time, or read for the first time since they were
    /// written.
    pub(super) fn earn_trial(&self, bytes: u64) {
        self.change_allowance(EARNED_PER_BYTE * bytes.cast_signed());
    }

    /// Whether bytes that the policy declined are admitted on trial.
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
