//! Reads a range of a blob. It asks only for the data chunks that hold the range, and decodes a stripe from any others if
//! one of those cannot be had.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use nilas_base::ByteRange;
use nilas_ec::message::{Refusal, Request, Response};
use nilas_ec::placement::Presence;
use nilas_ec::{Blob, code};

use crate::Local;
use crate::transport::{REQUEST_TIME_MAX, SendError};

/// The bytes that one reader asks for ahead, in chunks.
const READ_AHEAD_CHUNKS: usize = 8;

/// A stripe has too few good chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// Whether that stays so even if all nodes come back.
    pub is_permanent: bool,
}

/// Reads the stripes of one blob.
pub(super) struct Reader {
    local: Rc<Local>,
    pub(super) blob: Blob,
    /// A bit for each fragment that has failed before, and is therefore tried last.
    suspects: Cell<u32>,
}

impl Local {
    /// The bytes of a range within a blob, stripe by stripe.
    pub fn fetch(
        self: &Rc<Self>,
        blob: &Blob,
        range: ByteRange,
    ) -> impl Stream<Item = Result<Vec<Bytes>, Unreadable>> + use<> {
        let reader = Rc::new(Reader::new(self, blob.clone()));
        let stripes = stream::iter(blob.stripes(range)).map(move |stripe| {
            let reader = Rc::clone(&reader);
            async move {
                let pieces = reader.blob.pieces(stripe, range);
                let wanted: Vec<usize> = pieces.iter().map(|(fragment, _)| *fragment).collect();
                let chunks = reader.data_chunks(stripe, &wanted).await?;
                Ok(chunks
                    .into_iter()
                    .zip(pieces)
                    .map(|(chunk, (_, part))| chunk.slice(part))
                    .collect())
            }
        });
        stripes.buffered((READ_AHEAD_CHUNKS / usize::from(blob.data)).max(2))
    }
}

impl Reader {
    pub(super) fn new(local: &Rc<Local>, blob: Blob) -> Reader {
        let view = local.view();
        let mut suspects = 0;
        for (fragment, holder) in blob.holders.iter().enumerate() {
            let is_reachable = holder.as_ref().is_some_and(|it| view.directory.is_reachable(it));
            suspects |= u32::from(!is_reachable) << fragment;
        }
        Reader { local: Rc::clone(local), blob, suspects: Cell::new(suspects) }
    }

    fn is_suspect(&self, fragment: usize) -> bool {
        self.suspects.get() & (1 << fragment) != 0
    }

    /// The chunks of some data fragments of a stripe.
    pub(super) async fn data_chunks(
        &self,
        stripe: u32,
        wanted: &[usize],
    ) -> Result<Vec<Bytes>, Unreadable> {
        let (data, fragments) = (usize::from(self.blob.data), self.blob.holders.len());
        let own = self.local.node.superblock.store;
        let is_remote = |it: usize| self.blob.holders[it].as_ref().is_none_or(|it| it.store != own);
        let mut order: Vec<usize> = (0..fragments).collect();
        order.sort_by_key(|it| {
            (self.is_suspect(*it), data > 1 && !wanted.contains(it), is_remote(*it))
        });
        let is_direct = data > 1 && !wanted.iter().any(|fragment| self.is_suspect(*fragment));
        let mut needed = if is_direct { wanted.len() } else { data };
        let (mut chunks, mut lost) = (vec![None; fragments], 0);
        // A store that did not respond gets a second chance after the others.
        let mut retries = fragments;
        while needed > 0 {
            if order.len() < needed {
                return Err(Unreadable { is_permanent: lost > fragments - data });
            }
            let asked: Vec<usize> = order.drain(..needed).collect();
            let responses =
                join_all(asked.iter().map(|fragment| self.chunk(stripe, *fragment))).await;
            for (fragment, response) in asked.into_iter().zip(responses) {
                match response {
                    Ok(chunk) => chunks[fragment] = Some(chunk),
                    Err(Unreadable { is_permanent: true }) => lost += 1,
                    Err(_) if retries > 0 => {
                        retries -= 1;
                        order.push(fragment);
                    }
                    Err(_) => {}
                }
            }
            if let Some(chunks) = wanted.iter().map(|fragment| chunks[*fragment].clone()).collect()
            {
                return Ok(chunks);
            }
            needed = data - chunks.iter().flatten().count();
        }
        let decoded =
            code::decode(self.blob.data, &chunks).ok_or(Unreadable { is_permanent: true })?;
        Ok(wanted.iter().map(|fragment| decoded[*fragment].clone()).collect())
    }

    async fn chunk(&self, stripe: u32, fragment: usize) -> Result<Bytes, Unreadable> {
        let holder =
            self.blob.holders[fragment].as_ref().ok_or(Unreadable { is_permanent: true })?;
        let request = Request::GetChunk(self.blob.chunk(stripe, fragment));
        let is_permanent = match self.local.send(holder.store, request, REQUEST_TIME_MAX).await {
            Ok(Response::Bytes(chunk)) if chunk.0.len() == self.blob.chunk_length(stripe) => {
                return Ok(chunk.0);
            }
            Ok(_) | Err(SendError::Refused(Refusal::Missing | Refusal::Corrupt)) => true,
            Err(_) => self.local.view().directory.presence(holder) == Presence::Lost,
        };
        self.suspects.update(|suspects| suspects | 1 << fragment);
        Err(Unreadable { is_permanent })
    }
}
