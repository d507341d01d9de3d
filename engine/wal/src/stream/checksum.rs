//! What a stream stores so that readers can tell an incomplete archive from a complete one: the checksum of each file,
//! and a notice when it stops at a gap. Both are true whoever writes them and whenever, so they need no condition.

use bytes::Bytes;
use nilas_durable::Condition;

use super::Stream;
use crate::Problem;
use crate::archive::{
    CHECKSUM_BYTES_MAX, Checksum, GAP_NAME, GapNotice, Summing, checksum_name, seal, unseal,
};
use crate::history::History;
use crate::name::{FileName, Lsn};

/// How much is summed before the shard's other tasks may run.
const SUM_STEP_BYTES: usize = 256 << 10;

/// How far the server's WAL goes.
#[derive(Default)]
pub(super) struct Reach {
    at_connection: GapNotice,
    /// When the stream last found a gap.
    at_gap: GapNotice,
    stored: GapNotice,
}

impl Stream {
    /// The bucket must have this content under the name.
    pub(super) async fn put_checksum(&self, name: FileName, content: &[u8]) -> Result<(), Problem> {
        let mut summing = Summing::new();
        for step in content.chunks(SUM_STEP_BYTES) {
            self.reactor.pace(step.len() as u64).await;
            summing.update(step);
        }
        let key = self.entry.settings.location.key(checksum_name(name));
        let object = Bytes::from(seal(&summing.finish()));
        let Err(error) = self.objects.put(&key, object.clone(), Condition::None).await else {
            return Ok(());
        };
        // Only the response may have been lost.
        match self.objects.get(&key, None, CHECKSUM_BYTES_MAX).await {
            Ok(Some(stored)) if stored.bytes == object => Ok(()),
            _ => Err(error.into()),
        }
    }

    /// Damage in a file that the stream builds on would get a fresh checksum with the next upload.
    pub(super) async fn check_stored(&self, name: FileName, content: &[u8]) -> Result<(), Problem> {
        let location = &self.entry.settings.location;
        let key = location.key(checksum_name(name));
        let Some(object) = self.objects.get(&key, None, CHECKSUM_BYTES_MAX).await? else {
            return Ok(());
        };
        let checked = unseal::<Checksum>(&object.bytes)
            .map_err(|cause| format!("{} {cause}", checksum_name(name)))
            .and_then(|checksum| checksum.check_file(name, content));
        checked.map_err(|cause| {
            Problem::Refused(format!(
                "{location}/{name} is damaged: {cause}; put a good copy there, or delete it with \
                 its checksum and run `nilas wal reset {location}`"
            ))
        })
    }

    /// Remembers how far a server has the stream's timeline, and its own.
    pub(super) fn note_reach(&self, history: &History, timeline: u32, server_end: Lsn) {
        let own = self.position().and_then(|(own, _)| Some((own, history.end_of(own)?)));
        self.reach.borrow_mut().at_connection.reached =
            own.into_iter().chain([(timeline, server_end)]).collect();
    }

    /// The stream cannot get to that position.
    pub(super) async fn note_gap(&self) {
        let notice = self.reach.borrow().at_connection.clone();
        self.reach.borrow_mut().at_gap = notice;
        // If this fails, the next attempt to connect repeats it, and so does each flush.
        let _ = self.put_gap_notice().await;
    }

    pub(super) async fn put_gap_notice(&self) -> Result<(), Problem> {
        let notice = self.reach.borrow().at_gap.clone();
        if notice != self.reach.borrow().stored {
            let key = self.entry.settings.location.key(GAP_NAME);
            self.objects.put(&key, seal(&notice).into(), Condition::None).await?;
            self.reach.borrow_mut().stored = notice;
        }
        Ok(())
    }
}
