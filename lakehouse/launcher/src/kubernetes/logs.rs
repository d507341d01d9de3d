//! Reads a Pod's output. The end of a log stream says nothing about the Pod: proxies cut it, and it can stall when the
//! kubelet rotates the file. So it is opened again until the status shows the end, and timestamps remove the repeats.
//! Lines in a rotated file are lost, which is why the last one is also in the container's termination message.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{AsyncBufReadExt, AsyncReadExt};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc::Sender;
use tokio::time::sleep;

use super::api::{self, Stream, text};
use super::manifest::CONTAINER;
use super::pod::Tracker;
use super::status::Status;

/// The rest of a longer line is dropped.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// How long a stream may be silent while the Pod runs, and after it has ended.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const FINAL_SILENCE_MAX: Duration = Duration::from_secs(5);
const FINAL_READS_MAX: usize = 3;

/// Sends all lines to `output`, and returns when the Pod has ended.
pub(super) async fn copy(tracker: Arc<Tracker>, output: Sender<String>) {
    let mut reader =
        Reader { tracker: &tracker, output, position: Position::default(), last: String::new() };
    let mut backoff = api::backoff();
    while !tracker.status.borrow().has_ended() {
        let _ = reader.read(true).await;
        tokio::select! {
            () = sleep(backoff.advance()) => {}
            () = tracker.until(Status::has_ended) => {}
        }
    }
    let mut backoff = api::backoff();
    for _ in 0..FINAL_READS_MAX {
        // Once it is gone, its name may be that of another Pod.
        if tracker.status.borrow().is_gone || reader.read(false).await.is_ok() {
            break;
        }
        sleep(backoff.advance()).await;
    }
    let message = text(&tracker.status.borrow().termination()["message"]).trim_end().to_owned();
    if !reader.last.starts_with(&message) {
        reader.send(message).await;
    }
    let interruption = tracker.status.borrow().interruption();
    if let Some(reason) = interruption.filter(|_| !tracker.is_stopping()) {
        reader.send(format!("the Pod {} has ended: {reason}", tracker.name)).await;
    }
}

struct Reader<'a> {
    tracker: &'a Tracker,
    output: Sender<String>,
    position: Position,
    last: String,
}

impl Reader<'_> {
    async fn read(&mut self, follow: bool) -> io::Result<()> {
        let name = &self.tracker.name;
        let mut path =
            format!("pods/{name}/log?container={CONTAINER}&timestamps=true&follow={follow}");
        if let Some(time) = self.position.resume() {
            path += &format!("&sinceTime={time:.0}");
        }
        let open = async { Ok(self.tracker.api.stream(&path).await?) };
        let mut stream = self.unless_silent(open).await?;
        loop {
            let line = self.unless_silent(read_line(&mut stream)).await?;
            // The next request has all of a line that was cut off.
            if line.is_empty() || (follow && !line.ends_with(b"\n")) {
                return Ok(());
            }
            if let Some(line) = self.position.advance(&String::from_utf8_lossy(&line)) {
                self.send(line.to_owned()).await;
            }
        }
    }

    async fn unless_silent<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let ended = async {
            self.tracker.until(Status::has_ended).await;
            sleep(FINAL_SILENCE_MAX).await;
        };
        tokio::select! {
            biased;
            result = tokio::time::timeout(SILENCE_MAX, step) => result?,
            () = ended => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn send(&mut self, line: String) {
        self.last.clone_from(&line);
        let _ = self.output.send(line).await;
    }
}

/// A line with its line break, which only the last may lack.
async fn read_line(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    loop {
        let length = stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        let is_complete = line.pop_if(|byte| *byte == b'\n').is_some();
        line.truncate(LINE_BYTES_MAX as usize);
        if is_complete {
            line.push(b'\n');
        }
        if is_complete || length == 0 {
            return Ok(line);
        }
    }
}

/// How much of a log has been read. A request can only name the second at which to continue.
#[derive(Default)]
struct Position {
    newest: Option<Timestamp>,
    /// The lines with that time. Some runtimes give one time to all lines of a write.
    lines_at_newest: usize,
    /// While a stream repeats old lines: how many of those it has yet to repeat.
    repeats: Option<usize>,
}

impl Position {
    /// Begins a new stream, and returns the time from which it is needed.
    fn resume(&mut self) -> Option<Timestamp> {
        self.repeats = Some(self.lines_at_newest);
        self.newest
    }

    /// The text of a line, if it is new. A line without a time is an error message of the kubelet.
    fn advance<'a>(&mut self, line: &'a str) -> Option<&'a str> {
        let (time, text) = line.split_once(' ')?;
        let time = Some(time.parse::<Timestamp>().ok()?);
        match &mut self.repeats {
            Some(_) if time < self.newest => return None,
            Some(left @ 1..) if time == self.newest => {
                *left -= 1;
                return None;
            }
            _ => self.repeats = None,
        }
        if time > self.newest {
            (self.newest, self.lines_at_newest) = (time, 0);
        }
        self.lines_at_newest += usize::from(time == self.newest);
        Some(text.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    proptest! {
        #[test]
        fn each_line_is_read_once_wherever_streams_break(
            mut lines in prop::collection::vec((0..3_i64, 0..3, "( ?a){0,2}"), 0..20),
            breaks in prop::collection::vec(any::<Index>(), 0..5),
        ) {
            lines.sort();
            let (mut position, mut read) = (Position::default(), Vec::new());
            for length in breaks.iter().map(|it| it.index(lines.len() + 1)).chain([lines.len()]) {
                let since = position.resume().map_or(0, |time| time.as_second());
                for (second, tenth, text) in lines.iter().filter(|it| it.0 >= since).take(length) {
                    let line = format!("1970-01-01T08:00:0{second}.{tenth}00000000+08:00 {text}\n");
                    read.extend(position.advance(&line).map(str::to_owned));
                }
                prop_assert_eq!(position.advance("unable to retrieve container logs\n"), None);
            }
            prop_assert_eq!(read, lines.into_iter().map(|it| it.2).collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn the_rest_of_a_long_line_does_not_become_a_line() {
        let long = "x".repeat(LINE_BYTES_MAX as usize);
        let log = futures::io::Cursor::new(format!("{long}{long}y\nlast"));
        let mut stream: Stream = Box::pin(log);
        for expected in [&format!("{long}\n"), "last", ""] {
            assert!(read_line(&mut stream).await.unwrap() == expected.as_bytes());
        }
    }
}
