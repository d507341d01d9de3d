//! Relays large data files in the `folders` where staging them would not be quicker.
//!
//! Write-back must still carry a writer through an outage. So each request here is only a try: if the origin refuses it,
//! cannot be reached or stalls, the request is written back after all, and so are the folder's next files. Two things
//! cannot be taken back, and fail as any relayed write does. One is a PUT whose last bytes were sent, and whose outcome
//! is then unknown. The other is the completion of an upload with a part that only the origin has.

mod body;
mod folders;

use std::rc::Rc;
use std::time::Duration;

use http::Method;
use nilas_ec::partition::{Call, Name, Reply, Wanted};
use nilas_origin::{OriginAnswer, OriginRequest, OriginResult, RequestBody, is_ambiguous};
use tokio::sync::oneshot;

use crate::call::{CallV2, ReplyV2};
use crate::put::early;
use crate::relay::Relays;
use crate::service::Service;
use crate::{deferred, multipart, request};
use body::KeptBody;
pub(crate) use folders::Folders;

/// How long the origin may stall before a try is given up. PyArrow gives up after 3 s.
const SILENCE_MAX: Duration = Duration::from_secs(2);

fn applies(service: &Service, name: &Name) -> bool {
    deferred::has_data_suffix(&name.key)
        && request::can_be_dirty(&name.key)
        && service.shared.folders.is_bypassed(name, service.local.now())
}

fn is_large(service: &Service, request: &OriginRequest) -> bool {
    let RequestBody::Stream(stream) = &request.body else { return false };
    stream.length.is_some_and(|length| length >= early::length_min(service))
}

/// Tries a PUT. `None` if the request, which then still has its body, is to be written back.
pub(crate) async fn put(
    service: &Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
) -> Option<OriginResult> {
    if !is_large(service, request) || !applies(service, name) {
        return None;
    }
    // A dirty key would have to be flushed first.
    if service.call(name, &Call::Lookup(name.clone(), Wanted::Last(0))).await != Ok(Reply::Clean) {
        return None;
    }
    let (mut kept, relayed) = KeptBody::new(service, request)?;
    let relays = Relays::new(service);
    relays.open(&name.bucket, &name.key).await.ok()?;
    let takes_writes = probe(service, name);
    let sending = async |relayed| {
        let mut response = Box::pin(service.forward(relayed, false));
        let early_result = tokio::select! {
            biased;
            result = &mut response => Some(result),
            () = kept.pass(&service.shard.reactor, &mut request.body, takes_writes) => None,
        };
        match early_result {
            // However it has failed, it has no effect without its last bytes.
            _ if !kept.is_whole() => Err(nilas_origin::OriginError::BodyAborted),
            Some(result) => result,
            None => match service.shard.reactor.timeout(SILENCE_MAX, &mut response).await {
                Ok(result) => result,
                Err(_) => {
                    service.shared.folders.reset(name);
                    response.await
                }
            },
        }
    };
    let result = Box::pin(relays.forward_with(relayed, sending)).await;
    if !result.as_ref().is_ok_and(|answer| (200..300).contains(&answer.status)) {
        service.shared.folders.reset(name);
        if !is_ambiguous(&result) {
            kept.restore(service, &mut request.body);
            return None;
        }
    }
    service.shared.counters.puts_relayed.add(1);
    Some(result)
}

/// Starts to find out whether the origin handles writes to a key, with an empty part of an upload that does not exist.
/// An origin that hangs or returns server errors would otherwise show that only after a PUT's last bytes.
fn probe(service: &Rc<Service>, name: &Name) -> impl Future<Output = bool> + use<> {
    let query = request::part_query("nilas-probe", 1);
    let request =
        OriginRequest::for_object(Method::PUT, &name.bucket, &name.key).with_raw_query(query);
    let ((sender, verdict), probing) = (oneshot::channel(), Rc::clone(service));
    service.shard.spawn(async move {
        let result =
            probing.shard.reactor.timeout(SILENCE_MAX, probing.forward(request, true)).await;
        let _ = sender.send(matches!(result, Ok(Ok(answer)) if matches!(answer.status, 400 | 404)));
    });
    async { verdict.await == Ok(true) }
}

/// Tries to create an upload at the origin, since the parts of a deferred one cannot be relayed cheaply.
pub(crate) async fn create(
    service: &Rc<Service>,
    name: &Name,
    request: &OriginRequest,
) -> Option<OriginAnswer> {
    if !applies(service, name) {
        return None;
    }
    let creating = multipart::create(service, name, request.copy_with_body(RequestBody::Empty));
    match service.shard.reactor.timeout(SILENCE_MAX, Box::pin(creating)).await {
        Ok(Ok(answer)) if answer.status == 200 => Some(answer),
        _ => {
            service.shared.folders.reset(name);
            None
        }
    }
}

/// Tries a part, like [`put`]. The log then lacks it, so the upload's completion is relayed.
pub(crate) async fn part(
    service: &Service,
    name: &Name,
    (upload_id, number): (&str, u16),
    request: &mut OriginRequest,
) -> Option<OriginAnswer> {
    if deferred::is_deferred(upload_id) || !applies(service, name) {
        return None;
    }
    if number == 1 && !is_large(service, request) {
        // The writer has turned to small files, whose uploads are quicker if they start without the origin.
        service.shared.folders.reset(name);
        return None;
    }
    let (mut kept, relayed) = KeptBody::new(service, request)?;
    let call = CallV2::BypassPart(name.clone(), upload_id.to_owned(), number);
    let reply = service.call_v2(name, &call, Service::BRIEF_PATIENCE).await;
    if !matches!(reply, Ok(ReplyV2::Plain(Reply::Relay))) {
        return None;
    }
    let reactor = &service.shard.reactor;
    let passing = async {
        kept.pass(reactor, &mut request.body, std::future::ready(true)).await;
        if kept.is_whole() {
            reactor.sleep(SILENCE_MAX).await;
        }
    };
    let answer = tokio::select! {
        biased;
        result = Box::pin(service.forward(relayed, false)) => result.ok().filter(|it| it.status == 200),
        () = passing => None,
    };
    if answer.is_some() {
        service.shared.counters.parts_relayed.add(1);
    } else {
        service.shared.folders.reset(name);
        kept.restore(service, &mut request.body);
    }
    answer
}
