//! Streams a new blob to its fragments. A fragment whose store fails to take a chunk is given up, and the blob is durable
//! once enough of the others are synced to their ends.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nilas_ec::message::Request;
use nilas_ec::{Blob, BlobId, Geometry, code};
use tokio::sync::{Notify, oneshot};

use super::place::BlobPlan;
use super::put_chunk;
use super::reserve::Reservation;
use crate::Local;
use crate::log::RENEWAL_INTERVAL;
use crate::transport::REQUEST_TIME_MAX;
use crate::transport::room::Room;

/// Chunks of one fragment that are on their way. They share syncs, so more of them fill a batch.
const WINDOW_CHUNKS: usize = 16;
/// How often a lease checks whether it must be renewed.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps a write ID valid. Dropping it asks the writer to free the blob, unless that was committed.
pub struct Lease(oneshot::Sender<()>);

impl Lease {
    /// Renews a write ID from now on.
    pub fn new(local: &Rc<Local>, id: BlobId) -> Lease {
        let (lease, mut ended) = oneshot::channel();
        let holder = Rc::clone(local);
        local.shard.spawn(async move {
            let (mut renewed_term, mut renewed_at) = (id.term, holder.now());
            loop {
                match holder.shard.reactor.timeout(LEASE_POLL_INTERVAL, &mut ended).await {
                    Ok(Ok(())) => return,
                    Ok(Err(_)) => break,
                    Err(_) => {}
                }
                // A new owner keeps the blob only if it hears of it soon.
                let term = holder.view().layout.active(id.stream).map_or(id.term, |it| it.term);
                let started = holder.now();
                if (term != renewed_term || started.since(renewed_at) >= RENEWAL_INTERVAL)
                    && holder
                        .ask_writer(id.stream, Request::Renew(id), REQUEST_TIME_MAX)
                        .await
                        .is_ok()
                {
                    (renewed_term, renewed_at) = (term, started);
                }
            }
            // A lease that is neither renewed nor ended expires.
            let _ = holder.ask_writer(id.stream, Request::Abandon(id), REQUEST_TIME_MAX).await;
        });
        Lease(lease)
    }

    /// Ends the lease of a blob that was committed.
    pub fn committed(self) {
        let _ = self.0.send(());
    }
}

/// How staging has ended.
#[derive(Debug)]
pub enum Staged {
    /// The geometry's quorum of fragments is synced.
    Durable(Blob),
    /// Fewer are, but enough to read it.
    Readable(Blob),
    /// Not even those.
    Lost,
}

/// Each fragment's chunks in flight; `None` for one that was given up.
#[derive(Default)]
struct Progress {
    pending: RefCell<Vec<Option<usize>>>,
    changed: Notify,
    /// They last until the last chunk has been sent, which may be after the stager has finished.
    reservations: RefCell<Vec<Reservation>>,
}

impl Progress {
    fn count(&self, matches: impl Fn(usize) -> bool) -> usize {
        self.pending.borrow().iter().flatten().filter(|pending| matches(**pending)).count()
    }
}

/// A blob that is being staged.
pub struct Stager {
    local: Rc<Local>,
    blob: Blob,
    quorum: usize,
    stripe: BytesMut,
    next_stripe: u32,
    progress: Rc<Progress>,
}

impl Stager {
    /// Places a blob of `length` bytes, at least one. `None` if too few stores have room for it to become durable.
    pub fn new(
        local: &Rc<Local>,
        id: BlobId,
        length: u64,
        tolerate: u8,
        geometry: Option<Geometry>,
    ) -> Option<Stager> {
        Some(Stager::with_plan(local, id, length, local.plan_blob(id, length, tolerate, geometry)?))
    }

    pub(super) fn with_plan(local: &Rc<Local>, id: BlobId, length: u64, plan: BlobPlan) -> Stager {
        let BlobPlan { geometry, holders, quorum, .. } = plan;
        assert!((geometry.quorum.into()..=holders.len()).contains(&quorum), "a plan has a quorum");
        let mut holders: Vec<_> = holders.into_iter().map(Some).collect();
        holders.resize(geometry.fragments(), None);
        let pending =
            RefCell::new(holders.iter().map(|holder| holder.as_ref().map(|_| 0)).collect());
        let chunk_bytes = local.node.settings.chunk_bytes;
        Stager {
            local: Rc::clone(local),
            blob: Blob { id, length, data: geometry.data, chunk_bytes, holders },
            quorum,
            stripe: BytesMut::new(),
            next_stripe: 0,
            progress: Rc::new(Progress { pending, ..Progress::default() }),
        }
    }

    /// Reserves room at the stores, before any bytes are written. Returns false if too few have it. Without this, a blob
    /// can be lost because others have taken the room first.
    pub async fn reserve(&mut self) -> bool {
        let room = Room {
            blob: self.blob.id,
            chunks: self.blob.stripes(self.blob.whole()).end,
            chunk_bytes: self.blob.chunk_length(0) as u32,
        };
        let mut verdicts = FuturesUnordered::new();
        for (fragment, holder) in self.blob.holders.iter().enumerate() {
            let Some(holder) = holder else { continue };
            let (reservation, verdict) = Reservation::start(&self.local, holder.store, room);
            self.progress.reservations.borrow_mut().push(reservation);
            verdicts.push(async move { (fragment, verdict.await == Ok(true)) });
        }
        // A spare fragment is not worth waiting for.
        let mut granted = 0;
        while granted < self.quorum && granted + verdicts.len() >= self.quorum {
            match verdicts.next().await {
                Some((_, true)) => granted += 1,
                Some((fragment, false)) => self.progress.pending.borrow_mut()[fragment] = None,
                None => break,
            }
        }
        granted >= self.quorum
    }

    /// Takes the next bytes, which must be within its length. Returns false once the blob is lost.
    pub async fn write(&mut self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            let length = self.blob.stripe_range(self.next_stripe).len() as usize;
            assert!(length > 0, "more bytes than the blob's length");
            let piece = bytes.split_to(bytes.len().min(length - self.stripe.len()));
            if piece.len() == length {
                self.send_stripe(piece).await;
                continue;
            }
            self.stripe.reserve(length - self.stripe.len());
            self.stripe.extend_from_slice(&piece);
            if self.stripe.len() == length {
                let stripe = std::mem::take(&mut self.stripe).freeze();
                self.send_stripe(stripe).await;
            }
        }
        self.progress.count(|_| true) >= self.blob.data.into()
    }

    async fn send_stripe(&mut self, stripe: Bytes) {
        while self.progress.count(|pending| pending >= WINDOW_CHUNKS) > 0 {
            self.progress.changed.notified().await;
        }
        let semaphore = Arc::clone(&self.local.chunks_in_flight);
        let permits = semaphore.acquire_many_owned(self.blob.holders.len() as u32).await;
        let mut permits = permits.expect("the semaphore is never closed");
        let chunks = code::encode(self.blob.data, self.blob.parity(), &stripe);
        for (fragment, chunk) in chunks.into_iter().enumerate() {
            let (Some(pending), Some(holder)) =
                (&mut self.progress.pending.borrow_mut()[fragment], &self.blob.holders[fragment])
            else {
                continue;
            };
            *pending += 1;
            let (local, progress) = (Rc::clone(&self.local), Rc::clone(&self.progress));
            let (store, id) = (holder.store, self.blob.chunk(self.next_stripe, fragment));
            let (permit, quorum) = (permits.split(1), self.quorum);
            self.local.shard.spawn(async move {
                // A spare fragment is not worth waiting for.
                let is_needed = || {
                    progress.pending.borrow()[fragment].is_some()
                        && progress.count(|_| true) <= quorum
                };
                let is_synced = put_chunk(&local, store, id, chunk, is_needed).await;
                let pending = &mut progress.pending.borrow_mut()[fragment];
                *pending = pending.filter(|_| is_synced).map(|pending| pending - 1);
                progress.changed.notify_one();
                drop(permit);
            });
        }
        self.next_stripe += 1;
    }

    /// Waits for the fragments, after all bytes were written. Those beyond the quorum may still be on their way.
    pub async fn finish(mut self) -> Staged {
        assert_eq!(self.next_stripe, self.blob.stripes(self.blob.whole()).end, "bytes are missing");
        let synced = || self.progress.count(|pending| pending == 0);
        while synced() < self.quorum && self.progress.count(|pending| pending > 0) > 0 {
            self.progress.changed.notified().await;
        }
        let synced = synced();
        for (holder, pending) in self.blob.holders.iter_mut().zip(&*self.progress.pending.borrow())
        {
            *holder = holder.take().filter(|_| pending.is_some());
        }
        match synced {
            _ if synced >= self.quorum => Staged::Durable(self.blob),
            _ if synced >= self.blob.data.into() => Staged::Readable(self.blob),
            _ => Staged::Lost,
        }
    }
}
