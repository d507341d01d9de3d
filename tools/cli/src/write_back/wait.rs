//! The commands that wait for the cluster: `enable`, `flush` and `drain`. They poll the status, and say on standard
//! error what they are waiting for. The nodes do the work, so interrupting a command changes nothing.

use std::time::Duration;

use nilas_base::counted;
use serde_json::{Value, json};

use super::backlog::{backlog_text, holds_text, is_complete, longest_hold};
use super::status::{nodes_in_state, problems};
use super::{PATH, Scope};
use crate::admin::{AdminPort, list, number};
use crate::exit::Failure;
use crate::progress::Progress;

/// The pause between two requests. Each status request reaches every member.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Failed flushes in a row without progress. A flush waits 30 s, and one large upload can outlast two.
const STALLED_FLUSHES_MAX: u32 = 4;

/// A progress bar, and the reasons for waiting that were printed last.
struct Watch<'a> {
    port: &'a AdminPort,
    progress: Progress,
    reasons: Vec<String>,
}

impl Watch<'_> {
    fn new(port: &AdminPort) -> Watch<'_> {
        Watch { port, progress: Progress::on_terminal(0), reasons: Vec::new() }
    }

    /// Prints the reasons that are new.
    fn explain(&mut self, reasons: Vec<String>) {
        for reason in reasons.iter().filter(|it| !self.reasons.contains(it)) {
            self.progress.note(&format!("nilas: {reason}"));
        }
        self.reasons = reasons;
    }

    /// The next status that lists the policies, which a node without a valid layout cannot do.
    async fn status(&mut self) -> Result<Value, Failure> {
        loop {
            let reason = match self.port.attempt(PATH, None).await? {
                Ok(page) if lists_policies(&page) => return Ok(page),
                Ok(page) => {
                    let doubt = page["problem"].as_str().or(page["layout_doubt"].as_str());
                    doubt.unwrap_or("it lists no policies").to_owned()
                }
                Err(reason) => reason,
            };
            self.explain(vec![format!("waiting for the node: {reason}")]);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn lists_policies(page: &Value) -> bool {
    page["problem"].is_null() && (is_complete(page) || list(&page["policies"]).next().is_some())
}

/// Adds a policy and waits until it is active.
pub(super) async fn enable(
    port: &AdminPort,
    scope: &Scope,
    body: &Value,
) -> Result<(Value, String), Failure> {
    let mut watch = Watch::new(port);
    watch.progress.draw("testing the origin...");
    let response = port.order(&format!("{PATH}/enable"), body).await?;
    for warning in list(&response["warnings"]).filter_map(Value::as_str) {
        watch.progress.note(&format!("nilas: warning: {warning}"));
    }
    watch.progress.draw("waiting until the policy is active...");
    loop {
        let page = watch.status().await?;
        let policy = list(&page["policies"]).find(|it| scope.names(it));
        match policy.map(|it| (it, it["state"].as_str())) {
            Some((_, Some("announced"))) => watch.explain(activation_reasons(&page)),
            Some((policy, Some("active"))) => {
                let mut document = policy.clone();
                document["warnings"] = response["warnings"].clone();
                return Ok((document, enabled_text(scope, &page)));
            }
            _ => return Err(format!("{scope} was drained before it became active").into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What an announced policy waits for.
pub(super) fn activation_reasons(page: &Value) -> Vec<String> {
    let missing = nodes_in_state(page, "missing").map(|node| {
        format!("waiting for member {node}, which has no store; set [write_back] and restart it")
    });
    let silent = nodes_in_state(page, "unknown")
        .map(|node| format!("waiting for member {node}, which does not respond"));
    let always = "the policy takes effect 10 s after all live members have seen it".to_owned();
    std::iter::once(always).chain(missing).chain(silent).collect()
}

fn enabled_text(scope: &Scope, page: &Value) -> String {
    let promise = match number(&page["tolerate"]) {
        0 => "Losing one store loses acknowledged writes.".to_owned(),
        nodes => format!("Acknowledged writes survive the loss of {}.", counted(nodes, "node")),
    };
    format!(
        "Write-back is active for {scope}. {promise}\n\
         Write these keys only through Nilas, and run `nilas write-back drain` before removing it."
    )
}

/// Flushes, and repeats a flush that fails while the backlog moves.
pub(super) async fn flush(
    port: &AdminPort,
    scope: Option<&Scope>,
) -> Result<(Value, String), Failure> {
    let (path, body) = (format!("{PATH}/flush"), Scope::body(scope));
    let mut progress = Progress::on_terminal(0);
    progress.draw("flushing...");
    let (mut before, mut stalled) = (Value::Null, 0);
    while let Err(reason) = port.attempt(&path, Some(&body)).await? {
        let page = port.attempt(PATH, None).await?.unwrap_or_default();
        stalled = if has_moved(&before["backlog"], &page["backlog"]) { 0 } else { stalled + 1 };
        if stalled == STALLED_FLUSHES_MAX {
            let causes =
                problems(&page).into_iter().map(|it| format!("\n{} {}", it.cause, it.cure));
            let causes = causes.chain(holds_text(&page).map(|holds| format!("\n{holds}")));
            return Err(format!(
                "the flush makes no progress: {reason}. The nodes keep uploading; check the origin \
                 and `nilas write-back status`.{}",
                causes.collect::<String>()
            )
            .into());
        }
        if let Some((sentence, _)) = longest_hold(&page).filter(|_| stalled == 1) {
            progress.note(&format!("nilas: {sentence}"));
        }
        progress.draw(&format!("flushing; the backlog is {}", backlog_text(&page)));
        before = page;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let place = scope.map(|it| format!(" under {it}")).unwrap_or_default();
    Ok((json!({"flushed": body}), format!("The origin has all earlier writes{place}.")))
}

/// Whether something has reached the origin between two readings of the backlog.
fn has_moved(before: &Value, now: &Value) -> bool {
    let has_fallen =
        |field: &&str| now[field].as_u64().is_some_and(|it| it < number(&before[field]));
    ["dirty_keys", "dirty_bytes", "oldest_age_ms"].iter().any(has_fallen)
}

/// Drains one policy or all, and waits until the nodes have removed them.
pub(super) async fn drain(
    port: &AdminPort,
    scope: Option<&Scope>,
) -> Result<(Value, String), Failure> {
    let body = Scope::body(scope);
    port.order(&format!("{PATH}/drain"), &body).await?;
    let mut watch = Watch::new(port);
    let mut held_key = None;
    loop {
        let page = watch.status().await.map_err(|failure| {
            let advice = "The drain continues; `nilas write-back status` shows it on any member";
            failure.exit.because(format!("{}. {advice}", failure.message))
        })?;
        let policies =
            || list(&page["policies"]).filter(|it| scope.is_none_or(|own| own.names(it)));
        if policies().next().is_none() {
            let remaining = list(&page["policies"]).count();
            let document = json!({"drained": body, "remaining_policies": remaining});
            return Ok((document, drained_text(scope, remaining)));
        }
        if policies().any(|it| it["state"] != "draining") {
            return Err("a policy was enabled during the drain; repeat the command"
                .to_owned()
                .into());
        }
        match is_complete(&page) {
            true => watch.progress.set_remaining(number(&page["backlog"]["dirty_bytes"])),
            false => watch.progress.draw("draining; the backlog is unknown"),
        }
        watch.explain(drain_reasons(&page));
        if let Some((sentence, key)) = longest_hold(&page)
            && held_key.replace(key.clone()) != Some(key)
        {
            watch.progress.note(&format!("nilas: {sentence}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What keeps a drain from finishing, other than uploads that are under way.
pub(super) fn drain_reasons(page: &Value) -> Vec<String> {
    let unresolved = (number(&page["backlog"]["unresolved"]) > 0).then(|| {
        "waiting for unresolved attempts: an upload or delete without a definite response may still \
         reach the origin until cache.ambiguous_write_hold has passed"
            .to_owned()
    });
    let problems = problems(page).into_iter().map(|it| format!("{} {}", it.cause, it.cure));
    unresolved.into_iter().chain(problems).collect()
}

fn drained_text(scope: Option<&Scope>, remaining: usize) -> String {
    match scope {
        Some(scope) if remaining > 0 => {
            format!(
                "Write-back is off for {scope}, and the origin has all of it. Other policies remain."
            )
        }
        _ => "Write-back is off. The origin has every write and can be used without Nilas."
            .to_owned(),
    }
}
