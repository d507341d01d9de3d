//! Admission on trial. If a full area took data only at its second fetch, a new partition that is larger than the memory
//! would always be fetched twice. So the area also takes first fetches, from an allowance. It earns that allowance from
//! data that turns out to be wanted again. A scan earns nothing, and so overwrites at most a third of the area.

use nilas_base::ByteRange;

use super::Area;

/// The allowance is at most one part in so many of the area, like the share of newcomers in memory.
const ALLOWANCE_DIVISOR: u64 = 3;
/// What a byte that is wanted again earns. Trials go on for as long as half of them succeed.
const EARNED_PER_BYTE: u64 = 2;

impl Area {
    /// Notes bytes that were fetched for the second time, or read for the first time since they were written.
    pub(super) fn earn_trial(&self, bytes: u64) {
        let bytes_max = self.usable_bytes() / ALLOWANCE_DIVISOR;
        self.trial_bytes.update(|allowed| bytes_max.min(allowed + EARNED_PER_BYTE * bytes));
    }

    /// Whether bytes that the policy has declined are admitted all the same.
    pub(super) fn admits_on_trial(&self, bytes: ByteRange) -> bool {
        if !self.is_under_pressure() || self.trial_bytes.get() < bytes.len() {
            return false;
        }
        self.trial_bytes.update(|allowed| allowed - bytes.len());
        self.allow_extra_carry(bytes);
        true
    }
}
