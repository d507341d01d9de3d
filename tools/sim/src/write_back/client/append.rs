//! Appends to the table as PyIceberg does: data files, a manifest and a manifest list, mostly as multipart uploads.
//! An append is given up at its first failure.

use std::time::Duration;

use super::Client;
use crate::write_back::coverage::FaultCount;
use crate::write_back::history::Content;
use crate::write_back::table::Append;

impl Client {
    /// Starts at a random time while the faults go on.
    pub(crate) async fn append(mut self, append: Append) {
        let duration_us = self.model.scene.scenario.duration.as_micros() as u64;
        let pause = Duration::from_micros(self.rng.below(duration_us));
        self.model.scene.reactor.sleep(pause).await;
        let data = append.data_files.map(|key| (key, self.draw_parts()));
        let metadata = append.metadata.map(|(key, it)| (key, Content::new(it.clone(), vec![it])));
        for (key, content) in data.into_iter().chain(metadata) {
            let is_written = if self.rng.chance(1, 6) {
                self.put(key, Content::new(content.bytes, Vec::new())).await
            } else {
                self.upload(key, content).await
            };
            if !is_written {
                return;
            }
            if self.rng.chance(1, 4) {
                self.read(key).await;
            }
        }
        self.model.count_fault(FaultCount::Appends);
    }
}
