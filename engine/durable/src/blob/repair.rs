//! Rebuilds fragments from the others. One whose store is gone moves to a store that has none of the blob, and a chunk
//! that the scrubber cannot read is written again in its place.

use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use nilas_ec::message::{Refusal, Request};
use nilas_ec::placement::Presence;
use nilas_ec::{Blob, Holder, StoreId, code};

use super::fetch::Reader;
use super::place::stores_with_room;
use super::put_chunk;
use crate::transport::{REQUEST_TIME_MAX, SendError};
use crate::{Local, Unreadable};

const STRIPES_AT_ONCE: usize = 4;

impl Local {
    /// Whether a fragment is on a store that cannot be counted on.
    pub fn is_degraded(&self, blob: &Blob) -> bool {
        let directory = &self.view().directory;
        // A member that has not reported yet is present, but may have come back with another store.
        let is_healthy =
            |it: &Holder| directory.presence(it) == Presence::Present && directory.is_reachable(it);
        !blob.holders.iter().flatten().all(is_healthy)
    }

    fn is_gone(&self, holder: &Holder) -> bool {
        match self.view().directory.presence(holder) {
            Presence::Present => false,
            Presence::Lost | Presence::Draining => true,
            Presence::Offline => {
                let since =
                    *self.offline_since.borrow_mut().entry(holder.store).or_insert(self.now());
                self.now().since(since) >= self.node.settings.repair_delay
            }
        }
    }

    /// The fragments that should move now, each with its new holder. Those that had a holder come first.
    pub fn plan_repair(&self, blob: &Blob) -> Vec<(usize, Holder)> {
        let holders = blob.holders.iter().enumerate();
        let gone = holders.filter(|(_, holder)| holder.as_ref().is_none_or(|it| self.is_gone(it)));
        let mut gone: Vec<usize> = gone.map(|(fragment, _)| fragment).collect();
        if gone.is_empty() {
            return self.plan_spread(blob).into_iter().collect();
        }
        gone.sort_by_key(|fragment| blob.holders[*fragment].is_none());
        let staying: Vec<Holder> =
            blob.holders.iter().flatten().filter(|it| !self.is_gone(it)).cloned().collect();
        gone.into_iter().zip(self.spare_stores(blob, &staying)).collect()
    }

    /// The stores that could take a fragment of a blob, those first whose zones have the fewest of `holders`.
    fn spare_stores(&self, blob: &Blob, holders: &[Holder]) -> Vec<Holder> {
        let fragment_bytes = blob.length.div_ceil(blob.data.into());
        let mut stores = stores_with_room(&self.view().directory, blob.id, fragment_bytes);
        stores.retain(|store| blob.holders.iter().flatten().all(|it| it.store != store.store));
        self.node.fleet().zones.spread(holders, stores)
    }

    /// A move from the fullest zone to a much emptier one, for a blob with all its fragments that a zone could take along.
    fn plan_spread(&self, blob: &Blob) -> Option<(usize, Holder)> {
        let zones = &self.node.fleet().zones;
        if zones.is_empty() || self.is_degraded(blob) || self.survives_zone_loss(blob) {
            return None;
        }
        let holders: Vec<Holder> = blob.holders.iter().cloned().collect::<Option<_>>()?;
        let counts = holders.iter().map(|holder| zones.count_beside(holder, &holders));
        let (fragment, most) = counts.enumerate().max_by_key(|(_, count)| *count)?;
        let target = self.spare_stores(blob, &holders).into_iter().next()?;
        (zones.count_beside(&target, &holders) + 1 < most).then_some((fragment, target))
    }

    /// Whether a fragment must leave its store, and no other can take it. Only an upload or [`Local::restage`] ends that.
    pub fn is_beyond_repair(&self, blob: &Blob) -> bool {
        let gone = blob.holders.iter().flatten().filter(|it| self.is_gone(it)).count();
        gone > 0 && gone > self.spare_stores(blob, &[]).len()
    }

    /// Carries out [`Local::plan_repair`], and returns the blob with its new holders if that succeeds. A record must name
    /// the blob throughout.
    pub async fn repair(self: &Rc<Self>, blob: &Blob) -> Option<Blob> {
        let moves = self.plan_repair(blob);
        let targets: Vec<(usize, StoreId)> = moves.iter().map(|(it, to)| (*it, to.store)).collect();
        (!targets.is_empty()).then_some(())?;
        let reader = Reader::new(self, blob.clone());
        let stripes =
            stream::iter(blob.stripes(blob.whole())).map(|it| self.rebuild(&reader, it, &targets));
        let mut stripes = pin!(stripes.buffered(STRIPES_AT_ONCE));
        while let Some(rebuilt) = stripes.next().await {
            rebuilt.ok()?;
        }
        self.node.counters.repairs.add(moves.len() as u64);
        let mut repaired = blob.clone();
        moves.into_iter().for_each(|(fragment, holder)| repaired.holders[fragment] = Some(holder));
        Some(repaired)
    }

    /// Has every chunk of a blob checked, and rewrites the bad ones. Stops early once the blob is not `is_needed`.
    pub async fn scrub(
        self: &Rc<Self>,
        blob: &Blob,
        is_needed: impl Fn() -> bool,
    ) -> Result<(), Unreadable> {
        let (reader, mut repaired, mut outcome) = (Reader::new(self, blob.clone()), 0_u32, Ok(()));
        let stores = blob.holders.iter().enumerate();
        let stores: Vec<(usize, StoreId)> =
            stores.filter_map(|(it, holder)| Some((it, holder.as_ref()?.store))).collect();
        for stripe in blob.stripes(blob.whole()).take_while(|_| is_needed()) {
            let checks = stores.iter().map(|(fragment, store)| {
                self.send(
                    *store,
                    Request::CheckChunk(blob.chunk(stripe, *fragment)),
                    REQUEST_TIME_MAX,
                )
            });
            let checks = join_all(checks).await.into_iter().zip(&stores);
            let bad = checks.filter(|(check, _)| {
                matches!(check, Err(SendError::Refused(Refusal::Missing | Refusal::Corrupt)))
            });
            let bad: Vec<(usize, StoreId)> = bad.map(|(_, target)| *target).collect();
            self.node
                .counters
                .scrubbed_bytes
                .add((stores.len() * blob.chunk_length(stripe)) as u64);
            if !bad.is_empty() {
                match self.rebuild(&reader, stripe, &bad).await {
                    Ok(()) => bad.iter().for_each(|(fragment, _)| repaired |= 1 << fragment),
                    Err(error) => outcome = Err(error),
                }
            }
        }
        self.node.counters.repairs.add(repaired.count_ones().into());
        outcome
    }

    /// Writes some fragments' chunks of one stripe.
    async fn rebuild(
        self: &Rc<Self>,
        reader: &Reader,
        stripe: u32,
        targets: &[(usize, StoreId)],
    ) -> Result<(), Unreadable> {
        let blob = &reader.blob;
        let all: Vec<usize> = (0..blob.data.into()).collect();
        let padded = Bytes::from(reader.data_chunks(stripe, &all).await?.concat());
        let chunks = code::encode(blob.data, blob.parity(), &padded);
        let puts = targets.iter().map(|(fragment, store)| {
            put_chunk(
                self,
                *store,
                blob.chunk(stripe, *fragment),
                chunks[*fragment].clone(),
                || true,
            )
        });
        let is_synced = join_all(puts).await.into_iter().all(|is_synced| is_synced);
        if is_synced { Ok(()) } else { Err(Unreadable { is_permanent: false }) }
    }
}
