//! Shares are groups of blocks with a guaranteed or a maximum part of a tier. This file has the limits, which the
//! memory store and the device both apply. The caller assigns blocks to shares.

/// Pinned blocks take at most this part of a tier, so that a broad rule cannot starve other reads.
const PINNED_FRACTION_MAX: f64 = 0.5;
/// A device's guarantees are scaled down to this sum. A log that has to keep nearly everything rewrites nearly everything
/// for each segment that it frees.
const DEVICE_GUARANTEED_MAX: f64 = 0.75;
/// The limit for a device's guarantees and pins together.
const DEVICE_KEPT_MAX: f64 = 0.8;

/// The number of a share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareId(u8);

impl ShareId {
    /// The blocks that no rule covers. They have no limits, and are not counted.
    pub const NONE: ShareId = ShareId(0);

    /// The share with this number; zero is [`ShareId::NONE`].
    pub const fn new(number: u8) -> ShareId {
        ShareId(number)
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The limits of all shares, as fractions of a tier.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareLimits {
    limits: Vec<Limit>,
    is_for_device: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Limit {
    share: ShareId,
    guaranteed: f64,
    max: Option<f64>,
}

impl ShareLimits {
    /// Adds the limits of a share. The caller ensures that all guarantees add up to at most one.
    #[must_use]
    pub fn with(mut self, share: ShareId, guaranteed: f64, max: Option<f64>) -> ShareLimits {
        assert!(share != ShareId::NONE && self.of(share).is_none(), "a share has one limit");
        assert!(max.is_none_or(|max| guaranteed <= max), "a guarantee is within its maximum");
        self.limits.push(Limit { share, guaranteed, max });
        self
    }

    fn of(&self, share: ShareId) -> Option<&Limit> {
        self.limits.iter().find(|limit| limit.share == share)
    }

    /// The shares that have limits.
    pub(crate) fn shares(&self) -> impl Iterator<Item = ShareId> {
        self.limits.iter().map(|limit| limit.share)
    }

    /// Whether any share has a guarantee.
    pub fn has_guarantees(&self) -> bool {
        self.guaranteed() > 0.0
    }

    fn guaranteed(&self) -> f64 {
        self.limits.iter().map(|limit| limit.guaranteed).sum()
    }

    /// The limits as a cache device applies them.
    #[must_use]
    pub fn for_device(&self) -> ShareLimits {
        let scale = DEVICE_GUARANTEED_MAX / self.guaranteed().max(DEVICE_GUARANTEED_MAX);
        let scaled = |limit: &Limit| Limit { guaranteed: limit.guaranteed * scale, ..*limit };
        ShareLimits { limits: self.limits.iter().map(scaled).collect(), is_for_device: true }
    }

    /// The bytes of a tier up to which other blocks cannot evict those of the share.
    pub fn guaranteed_bytes(&self, share: ShareId, capacity_bytes: u64) -> u64 {
        self.of(share).map_or(0, |limit| part(limit.guaranteed, capacity_bytes))
    }

    /// How many bytes of a tier a share may hold, if that is limited.
    pub fn max_bytes(&self, share: ShareId, capacity_bytes: u64) -> Option<u64> {
        Some(part(self.of(share)?.max?, capacity_bytes))
    }

    /// How many bytes of a tier can be pinned: what the guarantees leave, up to half.
    pub fn pinned_bytes_max(&self, capacity_bytes: u64) -> u64 {
        let kept_max = if self.is_for_device { DEVICE_KEPT_MAX } else { 1.0 };
        part((kept_max - self.guaranteed()).clamp(0.0, PINNED_FRACTION_MAX), capacity_bytes)
    }
}

fn part(fraction: f64, bytes: u64) -> u64 {
    (fraction * bytes as f64).round() as u64
}

/// The usage of one tier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareUsage {
    /// The size of the tier, of which the limits are fractions.
    pub capacity_bytes: u64,
    /// Pinned blocks also count towards their shares.
    pub pinned_bytes: u64,
    /// The bytes that each share holds.
    pub held: ShareBytes,
}

impl ShareUsage {
    /// Adds the usage of another shard.
    pub fn add(&mut self, other: &ShareUsage) {
        self.capacity_bytes += other.capacity_bytes;
        self.pinned_bytes += other.pinned_bytes;
        self.held.add_all(&other.held);
    }
}

/// A number of bytes for each share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareBytes(Vec<u64>);

impl ShareBytes {
    /// The bytes of one share.
    pub fn of(&self, share: ShareId) -> u64 {
        self.0.get(share.index()).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, share: ShareId, bytes: u64) {
        if share != ShareId::NONE {
            self.0.resize(self.0.len().max(share.index() + 1), 0);
            self.0[share.index()] += bytes;
        }
    }

    pub(crate) fn subtract(&mut self, share: ShareId, bytes: u64) {
        if share != ShareId::NONE && bytes > 0 {
            self.0[share.index()] -= bytes;
        }
    }

    pub(crate) fn add_all(&mut self, other: &ShareBytes) {
        for (number, bytes) in (0..=u8::MAX).zip(&other.0) {
            self.add(ShareId(number), *bytes);
        }
    }
}
