//! Makes automatic compaction give way. While the process has other queries, each stretch of work is followed by a
//! longer pause. The runtime has no priorities, and a pause also relieves the node and the disk.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use datafusion::arrow::array::RecordBatch;
use futures::StreamExt;
use futures::stream::BoxStream;

use crate::error::Result;
use crate::service::Query;
use crate::write::data::lock;

/// Compaction gets a sixth of the time, so it slows other queries by at most a fifth even if it uses every core.
const PAUSE_PER_WORK: u32 = 5;
/// Timers are too coarse for shorter stretches.
const WORK_MIN: Duration = Duration::from_millis(2);
/// A longer stretch has mostly waited, for the origin or for a commit.
const WORK_MAX: Duration = Duration::from_millis(200);
/// Pauses end after this share of `query.timeout`, so that they do not cost the piece.
const TIMEOUT_DIVISOR: u32 = 3;

/// The speed of a compaction, by default full speed. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Pace(Option<Arc<Mutex<Stretch>>>);

/// The work since the last pause.
struct Stretch {
    query: Arc<Query>,
    /// In the query's time.
    start: Duration,
    /// The queries that the process had admitted before the last pause.
    admitted: u64,
}

impl Pace {
    pub(super) fn yielding(query: &Arc<Query>) -> Self {
        let admitted = query.service.admission.counts().admitted;
        let stretch = Stretch { query: Arc::clone(query), start: query.elapsed(), admitted };
        Self(Some(Arc::new(Mutex::new(stretch))))
    }

    pub(super) async fn give_way(&self) {
        let Some(stretch) = &self.0 else { return };
        let pause = lock(stretch).end();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    /// Gives way after each batch.
    pub(super) fn apply(
        &self,
        rows: BoxStream<'static, Result<RecordBatch>>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let pace = self.clone();
        let paced = rows.then(move |batch| {
            let pace = pace.clone();
            async move {
                pace.give_way().await;
                batch
            }
        });
        paced.boxed()
    }
}

impl Stretch {
    /// Returns the pause before the next stretch.
    fn end(&mut self) -> Duration {
        let (service, now) = (&self.query.service, self.query.elapsed());
        let work = now.saturating_sub(self.start);
        if work < WORK_MIN || now > service.config.timeout / TIMEOUT_DIVISOR {
            return Duration::ZERO;
        }
        let counts = service.admission.counts();
        let is_alone = counts.running <= 1 && counts.admitted == self.admitted;
        let pause = if is_alone { Duration::ZERO } else { work.min(WORK_MAX) * PAUSE_PER_WORK };
        (self.start, self.admitted) = (now + pause, counts.admitted);
        pause
    }
}
