//! One client's access to a device or snapshot, on its home shard.
//! Requests may run concurrently, and their futures may be dropped at any time.

use std::rc::Rc;

use bytes::Bytes;
use nilas_base::{Backoff, ByteRange};

use crate::content::Content;
use crate::device::{Device, RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Writer};
use crate::devices::Claim;
use crate::{Error, ErrorKind, Extent};

/// See the module. It counts as a client until it is dropped.
pub(crate) struct Handle {
    content: Rc<Content>,
    /// `None` for a snapshot.
    device: Option<(Rc<Device>, Claim)>,
    pub(crate) writer: Writer,
    size_bytes: u64,
}

impl Handle {
    pub(crate) fn of_device(device: Rc<Device>, claim: Claim, writer: Writer) -> Handle {
        device.clients.update(|clients| clients + 1);
        let mut handle = Handle::of_snapshot(Rc::clone(&device.content), device.size());
        (handle.device, handle.writer) = (Some((device, claim)), writer);
        handle
    }

    pub(crate) fn of_snapshot(content: Rc<Content>, size_bytes: u64) -> Handle {
        content.store.counters().clients.add(1);
        Handle { content, device: None, writer: Writer::default(), size_bytes }
    }

    /// The size in bytes when it was opened.
    pub(crate) fn size(&self) -> u64 {
        self.size_bytes
    }

    /// Whether it is a snapshot.
    pub(crate) fn is_read_only(&self) -> bool {
        self.device.is_none()
    }

    /// Reads. It waits for an unavailable origin for [`crate::Settings::request_time_max`].
    pub(crate) async fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error> {
        let (range, store) = (self.range(offset, length as u64)?, &self.content.store);
        self.content.read_ahead(range);
        let mut deadline = None;
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        loop {
            let result = self.content.read(range).await;
            // A closed device drops its content, which then looks like zeros.
            self.check_open()?;
            match result {
                Ok(bytes) => {
                    store.counters().read_bytes.add(length as u64);
                    return Ok(bytes);
                }
                Err(error) => {
                    let (now, limit) = (store.local.now(), store.settings().request_time_max);
                    let is_late = now >= *deadline.get_or_insert(now.after(limit));
                    if error.kind != ErrorKind::Unavailable || is_late {
                        return Err(error);
                    }
                }
            }
            store.reactor().sleep(backoff.advance()).await;
        }
    }

    /// Writes a copy of `data`, and waits while memory or the log is full. A crash keeps all of it or nothing.
    pub(crate) async fn write(&self, offset: u64, data: Bytes) -> Result<(), Error> {
        self.change(self.range(offset, data.len() as u64)?, Some(&data)).await?;
        self.content.store.counters().written_bytes.add(data.len() as u64);
        Ok(())
    }

    /// Sets a range to zeros, and frees the chunks that hold nothing else.
    pub(crate) async fn zero(&self, offset: u64, length: u64) -> Result<(), Error> {
        self.change(self.range(offset, length)?, None).await
    }

    async fn change(&self, range: ByteRange, data: Option<&[u8]>) -> Result<(), Error> {
        match &self.device {
            None => Err(Error::new(ErrorKind::Invalid, "a snapshot is read-only")),
            Some(_) if range.is_empty() => Ok(()),
            Some((device, _)) => device.write(self.writer, range, data).await,
        }
    }

    /// Waits until all writes that have completed on any handle of the device are durable.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        match &self.device {
            Some((device, _)) => device.flush().await,
            None => Ok(()),
        }
    }

    /// A flush that the metrics do not count, because no client has asked for it.
    pub(crate) async fn make_durable(&self) -> Result<(), Error> {
        match &self.device {
            Some((device, _)) => device.make_durable().await,
            None => Ok(()),
        }
    }

    /// The allocation from `offset` on, in at most `count_max` extents. They may cover less than `length`.
    pub(crate) fn extents(
        &self,
        offset: u64,
        length: u64,
        count_max: usize,
    ) -> Result<Vec<Extent>, Error> {
        Ok(self.content.extents(self.range(offset, length)?, count_max))
    }

    fn check_open(&self) -> Result<(), Error> {
        self.device.as_ref().map_or(Ok(()), |(device, _)| device.check_open())
    }

    fn range(&self, offset: u64, length: u64) -> Result<ByteRange, Error> {
        self.check_open()?;
        let end = offset.checked_add(length).filter(|end| *end <= self.size_bytes);
        let outside = || Error::new(ErrorKind::Invalid, "the range ends beyond the device");
        Ok(ByteRange::new(offset, end.ok_or_else(outside)?))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.content.store.counters().clients.subtract(1);
        if let Some((device, _)) = &self.device {
            device.clients.update(|clients| clients - 1);
        }
    }
}
