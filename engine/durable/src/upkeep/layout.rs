//! Reads the layout object and changes it by conditional PUT. The store remembers the newest layout that the node has
//! seen, so one that has disappeared or gone back is noticed after a restart too.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method};
use nilas_base::Monotonic;
use nilas_cache::object::identity::NameRef;
use nilas_cache::source::object_request;
use nilas_ec::layout::{Document, FORMAT_VERSION, Guards, Layout};
use nilas_ec::store::Key;
use nilas_ec::wire;
use nilas_net::checksum::{Algorithm, checksum};
use nilas_origin::{OriginAnswer, RequestBody, Signer};
use tokio::sync::Mutex;

use super::{Destination, Upload};
use crate::{Local, View};

const READ_INTERVAL: Duration = Duration::from_secs(5);
/// The interval after a read that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two reads, however many newer revisions peers report.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(20);
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const LAYOUT_BYTES_MAX: usize = 16 << 20;
/// How often a change is tried while other nodes change the layout too.
const UPDATE_TRIES_MAX: u32 = 12;

/// Why the layout was not read or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LayoutError(String);

/// The first shard's state of the layout.
#[derive(Default)]
pub(crate) struct LayoutKeeper {
    /// The ETag that the origin last gave; `None` if there is no object. Locked during reads and changes. If the view has
    /// a newer layout from a member, a change fails its condition and reads the object again.
    etag: Mutex<Option<HeaderValue>>,
    /// The ID and revision of the newest layout ever seen, and whether it had logs. `None` until the store is recovered.
    newest: Cell<Option<(u64, u64, bool)>>,
    /// When the last read began that has confirmed the layout.
    pub(super) read_at: Cell<Option<Monotonic>>,
    /// How often the origin has returned or stored the object.
    pub(super) origin_responses: Cell<u64>,
}

impl LayoutKeeper {
    /// Whether the layout can be read, which needs the recovered store.
    pub(crate) fn is_ready(&self) -> bool {
        self.newest.get().is_some()
    }
}

pub(super) async fn watch(local: Rc<Local>) {
    let reactor = &local.shard.reactor;
    while !local.node.is_recovered() {
        reactor.sleep(READ_INTERVAL_MIN).await;
    }
    let stored = local.lanes.borrow().get(&0).and_then(|lane| lane.stored_layout.clone());
    local.keeper.newest.set(Some(stored.and_then(|it| wire::decode(&it)).unwrap_or_default()));
    loop {
        let due = local.now().after(READ_INTERVAL);
        let is_read = local.read_layout().await.is_ok();
        let interval = if is_read { due.since(local.now()) } else { RETRY_INTERVAL };
        reactor.sleep(READ_INTERVAL_MIN).await;
        let _ = reactor.timeout(interval, local.node.read_layout.notified()).await;
    }
}

impl Local {
    /// Whether the newest layout that this store has seen, also before this start, had logs. Only for the first shard.
    pub fn has_seen_logs(&self) -> bool {
        self.keeper.newest.get().is_none_or(|(_, _, had_logs)| had_logs)
    }

    /// Reads the layout now. Only for the first shard.
    pub async fn read_layout(&self) -> Result<Arc<Layout>, LayoutError> {
        self.read_locked(&mut *self.keeper.etag.lock().await).await
    }

    /// Changes the layout, and returns it as it is then. `change` gets it with the next revision, and is called again after
    /// a conflict or a lost response, so it must recognise its own work. Only for the first shard.
    pub async fn update_layout(
        &self,
        change: impl Fn(&mut Layout),
    ) -> Result<Arc<Layout>, LayoutError> {
        Ok(Arc::clone(&self.update_document(|layout, _| change(layout)).await?.layout))
    }

    /// The same for the whole object.
    pub(crate) async fn update_document(
        &self,
        change: impl Fn(&mut Layout, &mut Guards),
    ) -> Result<Arc<Document>, LayoutError> {
        let mut etag = self.keeper.etag.lock().await;
        let mut cause = String::new();
        for tries in 1..=UPDATE_TRIES_MAX {
            let view = self.node.view();
            if !view.is_known || view.problem.is_some() || tries > 1 {
                self.read_locked(&mut etag).await?;
            }
            let document = self.node.document();
            let current = &document.layout;
            let id = if current.revision == 0 { self.random() } else { current.id };
            let next = Layout {
                format: FORMAT_VERSION,
                id,
                revision: current.revision + 1,
                ..(**current).clone()
            };
            let (mut changed, mut guards) = (next.clone(), document.guards.clone());
            change(&mut changed, &mut guards);
            if changed == next && guards == document.guards {
                return Ok(document);
            }
            changed.format = changed.required_format();
            let changed = Document::new(changed, guards);
            let Err((upload, error)) = self.write(changed, &mut etag).await else {
                return Ok(self.node.document());
            };
            self.node.failed_uploads().note(upload, || Destination::Layout);
            cause = error;
            self.shard.reactor.sleep(self.jittered(READ_INTERVAL_MIN * tries)).await;
        }
        Err(LayoutError(format!("cannot write {}: {cause}", self.describe_layout())))
    }

    /// Tries once to store the layout unchanged, but for its revision.
    pub(super) async fn rewrite_layout(&self) -> Upload {
        let mut etag = self.keeper.etag.lock().await;
        let Ok(layout) = self.read_locked(&mut etag).await else { return Upload::Undecided };
        if layout.revision == 0 {
            return Upload::Undecided;
        }
        let next = Layout { revision: layout.revision + 1, ..(*layout).clone() };
        let document = Document::new(next, self.node.document().guards.clone());
        match self.write(document, &mut etag).await {
            Ok(()) => Upload::Accepted,
            Err((upload, _)) => upload,
        }
    }

    fn describe_layout(&self) -> String {
        let settings = &self.node.settings;
        format!("the write-back layout {}/{}", settings.layout_bucket, settings.layout_key)
    }

    async fn read_locked(
        &self,
        etag: &mut Option<HeaderValue>,
    ) -> Result<Arc<Layout>, LayoutError> {
        let recovering = || LayoutError("the write-back store is still being recovered".to_owned());
        let (id, revision, had_logs) = self.keeper.newest.get().ok_or_else(recovering)?;
        // Peers report only revisions that the origin had before.
        let (started, reported) = (self.now(), self.node.peer_revision.get());
        let fetched = self.fetch_layout().await;
        let view = self.node.view();
        let (found, new_etag) = match fetched {
            Ok(fetched) => fetched,
            Err(cause) => {
                let problem = format!("cannot read {}: {cause}", self.describe_layout());
                if !view.is_known {
                    self.note_problem(&problem, false);
                }
                return Err(LayoutError(problem));
            }
        };
        self.keeper.origin_responses.update(|count| count + 1);
        let is_readable = found.is_ok();
        let (flaw, is_harmless) = match found {
            Ok(found)
                if found.layout.revision >= revision.max(reported)
                    && (found.layout.id == id || revision == 0) =>
            {
                *etag = new_etag;
                let layout = self.accept(found);
                self.note_read(started);
                return Ok(layout);
            }
            Ok(found) if found.layout.revision == 0 => ("has disappeared".to_owned(), true),
            Ok(found) => {
                ("was replaced by an older or another one".to_owned(), found.layout.logs.is_empty())
            }
            Err(flaw) => (flaw, false),
        };
        let problem = format!(
            "{} {flaw}; write-back is halted and deletes nothing until revision {} or later of \
             that object is restored",
            self.describe_layout(),
            revision.max(reported),
        );
        if view.problem.is_none() && !view.layout.logs.is_empty() {
            // Unless the bucket is versioned, this may be the only copy.
            let (revision, copy) = (view.layout.revision, self.node.document().encode());
            let copy = String::from_utf8_lossy(&copy);
            tracing::error!(revision, "this node's copy of the layout: {copy}");
        }
        let is_unused = is_harmless && !had_logs && reported <= revision;
        self.note_problem(&problem, is_unused || !view.layout.logs.is_empty());
        // No member can activate a policy in a layout that has disappeared or gone back.
        if is_readable && reported <= revision {
            self.note_read(started);
        }
        Err(LayoutError(problem))
    }

    fn note_read(&self, started: Monotonic) {
        self.keeper.read_at.set(Some(started));
        self.confirm_layout(started);
    }

    /// Takes a newer layout object from a member, which has it from the origin. Only for the first shard.
    pub(super) fn adopt_layout(&self, object: &[u8]) {
        let (view, Ok(found)) = (self.node.view(), Document::decode(object)) else { return };
        let is_same_layout = found.layout.id == view.layout.id || view.layout.revision == 0;
        if is_same_layout && view.is_known && view.problem.is_none() {
            self.accept(found);
        }
    }

    fn note_problem(&self, problem: &str, is_known: bool) {
        let view = self.node.view();
        if view.problem.as_deref() != Some(problem) || view.is_known != is_known {
            if view.problem.is_none() {
                tracing::error!("{problem}");
            }
            self.node.publish(View {
                is_known,
                problem: Some(problem.to_owned()),
                ..(*view).clone()
            });
        }
    }

    fn accept(&self, document: Document) -> Arc<Layout> {
        let (view, layout) = (self.node.view(), Arc::clone(&document.layout));
        // A member may have supplied a newer one while the origin was responding.
        if view.is_known && view.problem.is_none() && view.layout.revision >= layout.revision {
            return Arc::clone(&view.layout);
        }
        if view.problem.is_some() {
            tracing::info!("{} is readable and current", self.describe_layout());
        }
        let newest = (layout.id, layout.revision, !layout.logs.is_empty());
        if self.keeper.newest.replace(Some(newest)) != Some(newest) {
            self.lanes.borrow().get(&0).map(|lane| lane.put(Key::Layout, wire::encode(&newest)));
        }
        self.doubt_if_renamed(&document);
        self.node.set_document(document);
        let directory = view.directory.clone();
        self.node.publish(View {
            is_known: true,
            layout: Arc::clone(&layout),
            problem: None,
            directory,
        });
        layout
    }

    /// The object, or what is wrong with its content, and its ETag.
    async fn fetch_layout(
        &self,
    ) -> Result<(Result<Document, String>, Option<HeaderValue>), String> {
        let answer = self.ask_for_layout(Method::GET, HeaderMap::new(), RequestBody::Empty).await?;
        match (answer.status, answer.headers.get(ETAG).cloned()) {
            (200, Some(etag)) => {
                let body = self
                    .shard
                    .reactor
                    .timeout(REQUEST_TIME_MAX, answer.body.collect(LAYOUT_BYTES_MAX));
                let body = body
                    .await
                    .map_err(|_| "the origin is too slow")?
                    .map_err(|it| it.to_string())?;
                Ok((Document::decode(&body), Some(etag)))
            }
            (404, _) => Ok((Ok(Document::default()), None)),
            _ => Err(describe(&answer)),
        }
    }

    /// Replaces the object if it still has `etag`, and accepts the new one.
    async fn write(
        &self,
        layout: Document,
        etag: &mut Option<HeaderValue>,
    ) -> Result<(), (Upload, String)> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        match etag {
            Some(etag) => headers.insert(IF_MATCH, etag.clone()),
            None => headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*")),
        };
        let content = layout.encode();
        // A bucket with Object Lock refuses a PUT without a checksum.
        let md5 = checksum(Algorithm::Md5, &content).base64();
        headers.insert("content-md5", md5.try_into().expect("base64 is valid in headers"));
        let body = RequestBody::whole(content.into());
        let answer = self.ask_for_layout(Method::PUT, headers, body).await;
        let answer = answer.map_err(|cause| (Upload::Failed, cause))?;
        let Some(new) = answer.headers.get(ETAG).filter(|_| answer.status == 200) else {
            return Err((Upload::of_answer(&answer), describe(&answer)));
        };
        self.keeper.origin_responses.update(|count| count + 1);
        self.node.failed_uploads().note(Upload::Accepted, || Destination::Layout);
        *etag = Some(new.clone());
        self.accept(layout);
        Ok(())
    }

    async fn ask_for_layout(
        &self,
        method: Method,
        headers: HeaderMap,
        body: RequestBody,
    ) -> Result<OriginAnswer, String> {
        let settings = &self.node.settings;
        let name = NameRef { bucket: &settings.layout_bucket, key: &settings.layout_key };
        let mut request = object_request(method, &name.to_name(), Signer::Node, headers);
        request.body = body;
        let answer = self.shard.reactor.timeout(REQUEST_TIME_MAX, self.ask_origin(request)).await;
        answer.map_err(|_| "the origin is too slow")?.map_err(|error| error.to_string())
    }
}

fn describe(answer: &OriginAnswer) -> String {
    let code = answer.error_code().unwrap_or("without an error code");
    let advice = match answer.status {
        403 => "; allow this node to list that bucket, and to read and write that key",
        404 => "; create that bucket, or change write_back.layout",
        _ => "",
    };
    format!("the origin responded with status {} ({code}){advice}", answer.status)
}
