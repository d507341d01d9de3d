//! Reports how much of one body was read, for callers that count more finely than the origin's counters do.

use super::AnswerBody;
use crate::meter::BodyMeter;

struct Tally<F: FnMut(u64)> {
    bytes: u64,
    report: F,
    /// The meter that the body had before.
    inner: Option<Box<dyn BodyMeter>>,
}

impl AnswerBody {
    /// Calls `report` with the number of bytes that were read, once the body has ended or is dropped.
    pub fn report_bytes_to(&mut self, report: impl FnMut(u64) + Send + 'static) {
        let inner = self.meter.take();
        self.meter(Box::new(Tally { bytes: 0, report, inner }));
    }
}

impl<F: FnMut(u64) + Send> BodyMeter for Tally<F> {
    fn passed(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if let Some(inner) = &mut self.inner {
            inner.passed(bytes);
        }
    }

    fn failed(&mut self) {
        if let Some(inner) = &mut self.inner {
            inner.failed();
        }
    }
}

impl<F: FnMut(u64)> Drop for Tally<F> {
    fn drop(&mut self) {
        (self.report)(self.bytes);
    }
}

impl<F: FnMut(u64)> std::fmt::Debug for Tally<F> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Tally({} bytes)", self.bytes)
    }
}
