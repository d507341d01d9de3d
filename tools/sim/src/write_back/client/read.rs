//! GET and HEAD. A response must have the ETag, length and bytes of the write that its metadata names.

use nilas_base::ByteRange;

use super::{Client, Exchange};
use crate::client::Ask;
use crate::client::answer::Answer;
use crate::cluster::history::WRITE_HEADER;
use crate::cluster::timeline::Period;
use crate::judge::range::{Wanted, wanted};
use crate::workload::draw_range;
use crate::write_back::linearizability::Test;
use crate::write_back::scenario::CHUNK_BYTES;

impl Client {
    /// Returns whether the read succeeded.
    pub(super) async fn read(&mut self, key: usize) -> bool {
        let length = self.rng.below(self.model.scene.scenario.object_bytes_max);
        let range = draw_range(&mut self.rng, length, CHUNK_BYTES);
        match self.rng.below(4) {
            0 => self.read_as(key, self.ask("HEAD", key)).await,
            1 => self.read_as(key, self.ask("GET", key).header("range", range)).await,
            _ => self.read_whole(key).await,
        }
    }

    /// Returns whether the read succeeded.
    pub(crate) async fn read_whole(&mut self, key: usize) -> bool {
        self.read_as(key, self.ask("GET", key)).await
    }

    async fn read_as(&mut self, key: usize, ask: Ask) -> bool {
        let range = ask.headers.first().map(|(_, range)| range.clone());
        let Exchange { period, answer, .. } = self.request(ask, None).await;
        let Some(answer) = answer else { return false };
        if let Some(etag) = answer.head.header("etag") {
            self.model.history.borrow_mut().note_etag(key, etag);
        }
        let test = match answer.head.status {
            404 => Ok(Test::Absent),
            416 if range.is_some() => Ok(Test::Present),
            200 | 206 => self.check_object(key, range.as_deref(), period, &answer),
            _ => Err("its status is wrong"),
        };
        match test {
            Ok(test) => self.model.history.borrow_mut().add_read(key, period, test),
            Err(wrong) => self.model.violation(&format!("key {key}: {wrong}: {:?}", answer.head)),
        }
        answer.is_whole
    }

    fn check_object(
        &self,
        key: usize,
        range: Option<&str>,
        period: Period,
        answer: &Answer,
    ) -> Result<Test, &'static str> {
        let (history, head) = (self.model.history.borrow(), &answer.head);
        let write = head.header(WRITE_HEADER).and_then(|id| id.parse().ok());
        let write = write.ok_or("its metadata is missing")?;
        let content = history.content(key, write).ok_or("it is not a write to this key")?;
        let length = content.bytes.len() as u64;
        let (status, slice) = match wanted(range, length) {
            Wanted::Whole => (200, ByteRange::new(0, length)),
            Wanted::Slice(slice) => (206, slice),
            Wanted::Nothing => return Err("its range is not satisfiable"),
        };
        if head.status != status
            || head.header("etag") != Some(&content.etag)
            || head.content_length() != Some(slice.len())
            || head.content_range() != (status == 206).then_some((slice, length))
        {
            return Err("its headers are not those of its write");
        }
        if !content.bytes[slice.start as usize..].starts_with(&answer.body) {
            return Err("its bytes are not those of its write");
        }
        // A response ends early if its version is replaced meanwhile.
        let is_raced = history.writes_to(key).any(|(_, it)| it.period.overlaps(period));
        if !answer.is_whole && !is_raced && !self.model.scenario.has_faults() {
            return Err("its body is cut without a fault");
        }
        Ok(Test::Write(write))
    }
}
