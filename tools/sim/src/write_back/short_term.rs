//! Short terms: those with fewer replicas than the tolerance plus one, as seen in the layouts that the origin receives.
//! Such a term may inherit a write that was never acknowledged, and show it. If one of its stores is lost, the log goes
//! on from the last full term, and that write may vanish. The manual states this exception, and `history` excuses it.

use nilas_base::Monotonic;
use nilas_ec::layout::Layout;
use nilas_ec::{StoreId, StreamId};

use super::history::Key;
use crate::cluster::timeline::{NEVER, Period};
use crate::key::BUCKET;

struct ShortTerm {
    stream: StreamId,
    term: u64,
    period: Period,
    stores: Vec<StoreId>,
    keys: Vec<usize>,
}

/// The short terms and the losses of one run.
#[derive(Default)]
pub(crate) struct ShortTerms {
    terms: Vec<ShortTerm>,
    /// When each store was lost or damaged.
    losses: Vec<(StoreId, Monotonic)>,
}

impl ShortTerms {
    pub(crate) fn note_layout(&mut self, layout: &Layout, keys: &[Key], now: Monotonic) {
        for short in self.terms.iter_mut().filter(|it| it.period.end == NEVER) {
            if layout.active(short.stream).is_none_or(|active| active.term != short.term) {
                short.period.end = now;
            }
        }
        for (&stream, log) in &layout.logs {
            let Some(active) = &log.active else { continue };
            let is_known =
                self.terms.iter().any(|it| (it.stream, it.term) == (stream, active.term));
            if is_known || active.replicas.len() > usize::from(log.tolerate) {
                continue;
            }
            let is_in_log = |key: &usize| layout.partition(BUCKET, &keys[*key].name) == stream;
            self.terms.push(ShortTerm {
                stream,
                term: active.term,
                period: Period { start: now, end: NEVER },
                stores: active.replicas.iter().map(|replica| replica.store).collect(),
                keys: (0..keys.len()).filter(is_in_log).collect(),
            });
        }
    }

    pub(crate) fn note_loss(&mut self, store: StoreId, now: Monotonic) {
        self.losses.push((store, now));
    }

    /// Whether a store is a replica in a short term now.
    pub(crate) fn has_store(&self, store: StoreId) -> bool {
        self.terms.iter().any(|it| it.period.end == NEVER && it.stores.contains(&store))
    }

    /// For each short term of a key's partition that lost a store, the period since the last full term.
    pub(crate) fn lost(&self, key: usize) -> impl Iterator<Item = Period> {
        let has_loss = |term: &&ShortTerm| {
            self.losses
                .iter()
                .any(|(store, at)| term.stores.contains(store) && *at <= term.period.end)
        };
        let terms = move || self.terms.iter().filter(move |term| term.keys.contains(&key));
        terms().filter(has_loss).map(move |lost| {
            let mut period = lost.period;
            for earlier in terms().rev() {
                if earlier.period.end == period.start {
                    period.start = earlier.period.start;
                }
            }
            period
        })
    }
}
