//! A client that sends one request at a time, checks every byte of the response, and tells the judge how it ended.
//! It can spell a range in every way that engines do, and abort or pause anywhere in the body.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::ByteRange;

use super::Scene;
use super::judge::{Failure, Object};
use super::scenario::PREFIXES;
use crate::client::answer::Head;
use crate::client::{Ask, Connection, Pace};
use crate::content::{bytes_of, first_difference};
use crate::key::{BUCKET, Key, Nature};

/// How a request names its range. All but the first reach the end of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spelling {
    /// `bytes=first-last`
    Closed,
    /// `bytes=first-`
    Open,
    /// `bytes=first-last`, where `last` lies beyond the object.
    BeyondEnd,
    /// `bytes=-length`
    Suffix,
    /// No range.
    Absent,
    /// No range, and a request for the checksums, as boto3 sends it.
    AbsentWithChecksums,
}

/// A GET, and how its response is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Get {
    pub range: ByteRange,
    pub spelling: Spelling,
    /// The client closes the connection after so many bytes. At zero, it does not wait for the headers.
    pub abort_after_bytes: Option<u64>,
    pub pause: Option<Pause>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    pub after_bytes: u64,
    pub duration: Duration,
    /// Whether the client pauses again each time that it has read as many bytes.
    pub repeats: bool,
}

impl Get {
    /// An exact range that is read to its end.
    pub(crate) fn exact(range: ByteRange) -> Get {
        Get { range, spelling: Spelling::Closed, abort_after_bytes: None, pause: None }
    }

    fn request(&self, object: &Object) -> Ask {
        let (request, ByteRange { start, end }) = (Ask::new("GET", path(object)), self.range);
        let range = match self.spelling {
            Spelling::Closed => format!("bytes={start}-{}", end - 1),
            Spelling::Open => format!("bytes={start}-"),
            Spelling::BeyondEnd => format!("bytes={start}-{}", 2 * end),
            Spelling::Suffix => format!("bytes=-{}", end - start),
            Spelling::Absent => return request,
            Spelling::AbsentWithChecksums => {
                return request.header("x-amz-checksum-mode", "ENABLED");
            }
        };
        request.header("range", range)
    }
}

pub(super) struct Client {
    scene: Rc<Scene>,
    /// Kept alive after a complete response.
    idle: Option<Connection>,
}

impl Client {
    pub(crate) fn new(scene: &Rc<Scene>) -> Client {
        Client { scene: Rc::clone(scene), idle: None }
    }

    /// Returns the bytes that were read, and whether the request succeeded.
    pub(crate) async fn get(&mut self, object: &Object, get: Get) -> (u64, Result<(), Failure>) {
        let description = format!("GET {} of {} bytes, {get:?}", object.key, object.length);
        let pending = self.scene.judge.borrow_mut().begin(object.prefix, false, description);
        let mut read_bytes = 0;
        let result = self.read(object, get, &mut read_bytes).await;
        let mut judge = self.scene.judge.borrow_mut();
        judge.taken(object, get, read_bytes);
        judge.end(pending, result);
        (read_bytes, result)
    }

    async fn read(
        &mut self,
        object: &Object,
        get: Get,
        read_bytes: &mut u64,
    ) -> Result<(), Failure> {
        let mut connection = self.send(&get.request(object)).await?;
        if get.abort_after_bytes == Some(0) {
            self.scene.reactor.sleep(self.scene.scenario.latency / 2).await;
            self.scene.judge.borrow_mut().coverage.aborted += 1;
            return Ok(());
        }
        let head = connection.receive_head().await.ok_or(DISCONNECTED)?;
        if !matches!(head.status, 200 | 206) {
            return Err(Failure::Status(head.status));
        }
        self.check_head(object, get, &head);
        let end = get.abort_after_bytes.unwrap_or(u64::MAX).min(get.range.len());
        let (mut next_pause, mut paused) = (get.pause, Duration::ZERO);
        while *read_bytes < end {
            let until = next_pause.map_or(end, |pause| pause.after_bytes.min(end));
            if let Some(pause) = next_pause.filter(|_| *read_bytes >= until) {
                self.scene.judge.borrow_mut().coverage.paused += u64::from(paused.is_zero());
                self.scene.reactor.sleep(pause.duration).await;
                paused = pause.duration;
                let after_bytes = *read_bytes + get.pause.map_or(0, |first| first.after_bytes);
                next_pause = pause.repeats.then_some(Pause { after_bytes, ..pause });
                continue;
            }
            let bytes_max = (until - *read_bytes).min(self.scene.scenario.block_bytes());
            let bytes = connection.receive_some(bytes_max as usize).await;
            let bytes = bytes.ok_or(Failure::Disconnected(paused))?;
            if let Some(at) =
                first_difference(object.version, get.range.start + *read_bytes, &bytes)
            {
                self.scene.judge.borrow_mut().violation(format!("{}: wrong byte {at}", object.key));
            }
            *read_bytes += bytes.len() as u64;
        }
        if *read_bytes < get.range.len() {
            self.scene.judge.borrow_mut().coverage.aborted += 1;
        } else if paused.is_zero() && !head.closes() {
            // A pause may have outlasted the node's keep-alive time.
            self.idle = Some(connection);
        }
        Ok(())
    }

    fn check_head(&self, object: &Object, get: Get, head: &Head) {
        let is_whole = matches!(get.spelling, Spelling::Absent | Spelling::AbsentWithChecksums);
        let content_range = (!is_whole).then_some((get.range, object.length));
        if head.version() != Some(object.version)
            || head.content_length() != Some(get.range.len())
            || head.content_range() != content_range
        {
            let violation = format!("{}: wrong headers for {get:?}: {head:?}", object.key);
            self.scene.judge.borrow_mut().violation(violation);
        }
    }

    pub(crate) async fn head(&mut self, object: &Object) {
        self.call(object.prefix, Ask::new("HEAD", path(object)), None).await;
    }

    pub(crate) async fn list(&mut self, prefix: usize) {
        let encoded = PREFIXES[prefix].replace('/', "%2F").replace('=', "%3D");
        let query = format!("list-type=2&prefix={encoded}");
        self.call(prefix, Ask { query, ..Ask::new("GET", format!("/{BUCKET}")) }, None).await;
    }

    /// Uploads an object in two halves, with a pause between them. Returns whether that succeeded.
    pub(crate) async fn put(&mut self, object: &Object, pause: Duration) -> bool {
        let request = Ask { body_bytes: object.length, ..Ask::new("PUT", path(object)) };
        self.call(object.prefix, request, Some((object, pause))).await
    }

    /// Returns whether the copy succeeded.
    pub(crate) async fn copy(&mut self, source: &Object, target: &Object) -> bool {
        let request = Ask::new("PUT", path(target)).header("x-amz-copy-source", path(source));
        self.call(target.prefix, request, None).await
    }

    /// A request whose response has no bytes of an object. Returns whether it succeeded.
    async fn call(
        &mut self,
        prefix: usize,
        request: Ask,
        upload: Option<(&Object, Duration)>,
    ) -> bool {
        let description = format!("{} {} {}", request.method, request.path, request.query);
        let is_write = request.method == "PUT";
        let pending = self.scene.judge.borrow_mut().begin(prefix, is_write, description);
        let result = self.exchange(&request, upload).await;
        self.scene.judge.borrow_mut().end(pending, result);
        result.is_ok()
    }

    async fn exchange(
        &mut self,
        request: &Ask,
        upload: Option<(&Object, Duration)>,
    ) -> Result<(), Failure> {
        let mut connection = self.send(request).await?;
        if let Some((object, pause)) = upload {
            let mut body = bytes_of(object.version, ByteRange::new(0, object.length));
            // If the node refuses the upload early, its response says why.
            let _ = connection.send(body.split_to(body.len() / 2)).await;
            self.scene.reactor.sleep(pause).await;
            let _ = connection.send(body).await;
        }
        let response = connection.answer(request.method, Pace::FAST).await;
        let response = response.filter(|it| it.is_whole).ok_or(DISCONNECTED)?;
        match response.head.status {
            200 => Ok(()),
            status => Err(Failure::Status(status)),
        }
    }

    async fn send(&mut self, request: &Ask) -> Result<Connection, Failure> {
        let connection = match self.idle.take() {
            Some(connection) => connection,
            None => Connection::open(&self.scene.reactor).await.map_err(|_| DISCONNECTED)?,
        };
        connection.send_head(request).await.map_err(|_| DISCONNECTED)?;
        Ok(connection)
    }
}

/// The node closed the connection of a client that had not paused.
const DISCONNECTED: Failure = Failure::Disconnected(Duration::ZERO);

fn path(object: &Object) -> String {
    Key { name: object.key.clone(), nature: Nature::TableData }.path()
}
