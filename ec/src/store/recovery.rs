//! Rebuilds a lane's index by following its batches from the tail. Only one batch is written at a time, so only the last
//! can be torn. It is dropped whole if anything in it is wrong; a flaw in any other is damage.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use nilas_base::ByteRange;

use super::batch::{Header, Slot};
use super::{Key, LaneArea, PAGE_BYTES, Ring, Tail};

/// What a lane holds.
#[derive(Debug)]
pub struct Recovery {
    /// The index.
    pub ring: Ring,
    /// The values of [`Key::Layout`] and [`Key::Replica`].
    pub headers: BTreeMap<Key, Bytes>,
    /// Why synced data may be missing. The lane must then count for nothing, though its chunks can be read.
    pub damage: Option<String>,
}

/// A batch whose front was read.
struct Found {
    position: u64,
    header: Header,
    slots: Vec<Slot>,
    front: Bytes,
}

impl Recovery {
    /// Recovers a lane. `read` returns a range of the file, which is always of whole pages.
    pub async fn run(
        lane: LaneArea,
        read: impl AsyncFn(ByteRange) -> io::Result<Bytes>,
    ) -> Recovery {
        let ring = Ring::new(lane, Tail::default());
        let mut recovery = Recovery { ring, headers: BTreeMap::new(), damage: None };
        if let Err(error) = recovery.walk(&Reader { lane, read }).await {
            recovery.damage = Some(error.to_string());
        }
        for (key, header) in &recovery.headers {
            if let Key::Replica(stream) = key {
                recovery.ring.release(*stream, header);
            }
        }
        recovery
    }

    async fn walk(
        &mut self,
        reader: &Reader<impl AsyncFn(ByteRange) -> io::Result<Bytes>>,
    ) -> io::Result<()> {
        let tail = reader.tail().await?;
        self.ring = Ring::new(reader.lane, tail);
        let (position, sequence) = self.ring.head();
        let mut next = reader.batch(position, sequence).await?;
        while let Some(batch) = next {
            let Found { position, header, .. } = batch;
            let after = reader.lane.next_position(position + header.bytes);
            next = reader.batch(after, header.sequence + 1).await?;
            if next.is_none() && header.sequence >= tail.durable {
                let whole = reader.read_ring(position, header.bytes).await?;
                if batch.slots.iter().any(|slot| slot.value(&whole).is_none()) {
                    break;
                }
            }
            self.apply(&batch);
        }
        let (position, sequence) = self.ring.head();
        if sequence < tail.durable || reader.has_batch_after(position, sequence).await? {
            return Err(io::Error::other(format!("batch {sequence} is unreadable")));
        }
        Ok(())
    }

    fn apply(&mut self, batch: &Found) {
        for slot in batch.slots.iter().filter(|slot| !matches!(slot.key, Key::Chunk(_))) {
            match (slot.value(&batch.front), slot.key) {
                (Some(_), Key::Record(..) | Key::Freed(_)) => {}
                (Some(value), key) => drop(self.headers.insert(key, Bytes::copy_from_slice(value))),
                (None, _) => {
                    self.damage =
                        Some(format!("batch {} has a corrupt record", batch.header.sequence));
                }
            }
        }
        self.ring.push(batch.header.bytes, &batch.slots);
    }
}

struct Reader<R> {
    lane: LaneArea,
    read: R,
}

impl<R: AsyncFn(ByteRange) -> io::Result<Bytes>> Reader<R> {
    async fn tail(&self) -> io::Result<Tail> {
        let offset = self.lane.offset;
        let pages = (self.read)(ByteRange::new(offset, offset + 2 * PAGE_BYTES)).await?;
        let tails = pages.chunks(PAGE_BYTES as usize).filter_map(|it| Tail::decode(it, &self.lane));
        let durable = tails.clone().map(|tail| tail.durable).max().unwrap_or(0);
        // The positions differ only after a crash between the writes that move them. The older one still holds then, and
        // must go on holding in case the newer one decays.
        let oldest = tails.min_by_key(|tail| tail.position);
        let oldest = oldest.ok_or_else(|| io::Error::other("both tail pages are corrupt"))?;
        Ok(Tail { durable, ..oldest })
    }

    async fn read_ring(&self, position: u64, bytes: u64) -> io::Result<Bytes> {
        let offset = self.lane.file_offset(position);
        (self.read)(ByteRange::new(offset, offset + bytes)).await
    }

    async fn batch(&self, position: u64, sequence: u64) -> io::Result<Option<Found>> {
        let mut front = self.read_ring(position, PAGE_BYTES).await?;
        let header = Header::decode(&self.lane, &front).filter(|it| it.sequence == sequence);
        let Some(header) = header else { return Ok(None) };
        if header.front_bytes > PAGE_BYTES {
            front = self.read_ring(position, header.front_bytes).await?;
        }
        Ok(header.slots(&front).map(|slots| Found { position, header, slots, front }))
    }

    /// Whether a later batch starts near the one that is missing, which was then synced before it.
    async fn has_batch_after(&self, mut position: u64, sequence: u64) -> io::Result<bool> {
        for _ in 0..3 {
            let room = self.lane.ring_bytes - position % self.lane.ring_bytes;
            let length = self.lane.batch_bytes.min(room);
            let bytes = self.read_ring(position, length).await?;
            let mut headers =
                bytes.chunks(PAGE_BYTES as usize).filter_map(|it| Header::decode(&self.lane, it));
            if headers.any(|header| header.sequence > sequence) {
                return Ok(true);
            }
            position += length;
        }
        Ok(false)
    }
}
