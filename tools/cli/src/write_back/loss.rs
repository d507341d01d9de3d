//! The two commands that give up acknowledged writes: `discard` and `accept-loss`.
//! Each says what will be lost and needs `yes` on a terminal, or `--yes`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use nilas_base::counted;
use serde_json::{Value, json};

use super::status::{numbers_text, unavailable_logs};
use super::{PATH, Scope};
use crate::admin::{AdminPort, list, number, text};
use crate::exit::{Exit, Failure};
use crate::output::warn;

/// How the operator agrees to a loss.
pub(crate) enum Consent {
    Given,
    Ask,
}

impl Consent {
    /// Fails if there is neither `--yes` nor a terminal to ask on.
    pub(crate) fn new(has_flag: bool) -> Result<Consent, Failure> {
        match has_flag {
            true => Ok(Consent::Given),
            false if io::stdin().is_terminal() && io::stderr().is_terminal() => Ok(Consent::Ask),
            false => Err(Exit::InvalidInput.because(
                "this command loses acknowledged writes, and there is no terminal to ask on; \
                 add --yes to confirm it",
            )),
        }
    }

    pub(crate) fn obtain(&self, consequence: &str) -> Result<(), Failure> {
        if matches!(self, Consent::Ask) {
            warn(consequence);
        }
        self.confirm()
    }

    /// The same for a consequence that has been shown.
    fn confirm(&self) -> Result<(), Failure> {
        if matches!(self, Consent::Given) {
            return Ok(());
        }
        let _ = write!(io::stderr(), "This cannot be undone. Type yes to continue: ");
        let mut line = String::new();
        match io::stdin().read_line(&mut line) {
            Ok(_) if line.trim().eq_ignore_ascii_case("yes") => Ok(()),
            _ => Err("not confirmed; nothing was changed".to_owned().into()),
        }
    }
}

/// Drops a stuck version. The node decides whether it is stuck, because the status may list only some keys.
pub(super) async fn discard(
    port: &AdminPort,
    object: &Scope,
    consent: Consent,
) -> Result<(Value, String), Failure> {
    let page = port.page(PATH).await?;
    let reason = list(&page["stuck"])
        .find(|it| it["bucket"] == object.bucket && it["key"] == object.path)
        .map(|it| format!("It is stuck: {}\n", text(&it["reason"])));
    consent.obtain(&format!(
        "The acknowledged write to {object} will be lost.\n{}\
         Reads will return the origin's version, if there is one. To keep a copy, run `nilas get` first.",
        reason.unwrap_or_default()
    ))?;
    let body = json!({"bucket": object.bucket, "key": object.path});
    port.order(&format!("{PATH}/discard"), &body).await?;
    Ok((json!({"discarded": body}), format!("Discarded the stuck write to {object}.")))
}

/// Recovers one unavailable partition or named log, or all of them.
pub(super) async fn accept(
    port: &AdminPort,
    only: Option<u64>,
    consent: Consent,
) -> Result<(Value, String), Failure> {
    let page = port.page(PATH).await?;
    if let Some(problem) = page["problem"].as_str() {
        return Err(format!("no partition can be recovered now: {problem}").into());
    }
    let is_meant = |number: u64| only.is_none_or(|only| only == number);
    let partitions = list(&page["unavailable_partitions"]).map(number);
    let partitions: Vec<u64> = partitions.filter(|it| is_meant(*it)).collect();
    let logs = unavailable_logs(&page).map(|log| (number(&log["number"]), text(&log["name"])));
    let logs: Vec<(u64, String)> = logs.filter(|(number, _)| is_meant(*number)).collect();
    if partitions.is_empty() && logs.is_empty() {
        let Some(partition) = only else {
            let text = "No partition is unavailable; nothing was changed.";
            return Ok((json!({"accepted": []}), text.to_owned()));
        };
        return Err(format!(
            "partition {partition} is not unavailable; `nilas write-back status` lists those that are"
        )
        .into());
    }
    // A forecast that fails for one log must not hold up the others. The node checks each loss again.
    let forecast = port.page(&format!("{PATH}/loss")).await.unwrap_or_default();
    let forecasts: Vec<&Value> =
        list(&forecast["logs"]).filter(|it| is_meant(number(&it["number"]))).collect();
    // A refusal shows that this node misjudges the others, so nothing that it calls lost can be trusted.
    if let Some(refusal) = forecasts.iter().find_map(|it| it["refusal"].as_str()) {
        return Err(format!("nothing was changed: {refusal}").into());
    }
    warn(&consequence(&partitions, &logs, &forecasts));
    consent.confirm()?;
    // The node refuses a partition that can recover without a loss, which must not stop the others.
    let (mut accepted, mut refusals) = (Vec::new(), String::new());
    for partition in partitions.iter().copied().chain(logs.iter().map(|log| log.0)) {
        match port.order(&format!("{PATH}/accept-loss"), &json!({"partition": partition})).await {
            Ok(_) => accepted.push(partition),
            Err(Failure { exit: Exit::Failed, message }) => {
                refusals += &format!("\npartition {partition}: {message}");
            }
            Err(failure) => return Err(failure),
        }
    }
    let count = counted(accepted.len() as u64, if logs.is_empty() { "partition" } else { "log" });
    if !refusals.is_empty() {
        return Err(format!("the loss was accepted for {count}, but not for all:{refusals}").into());
    }
    let text = format!(
        "Accepted the loss for {count}. `nilas write-back status` shows when they are available \
         again.\nThen check what was written shortly before the failure."
    );
    Ok((json!({"accepted": accepted}), text))
}

fn consequence(partitions: &[u64], logs: &[(u64, String)], forecasts: &[&Value]) -> String {
    let loss = |wanted: u64| loss_text(forecasts.iter().find(|it| it["number"] == wanted).copied());
    let mut by_loss: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for partition in partitions {
        by_loss.entry(loss(*partition)).or_default().push(*partition);
    }
    let mut text = String::new();
    for (loss, partitions) in by_loss {
        let count = counted(partitions.len() as u64, "partition");
        text += &format!("{count} ({}) will {loss}.\n", numbers_text(partitions.iter().copied()));
    }
    for (number, name) in logs {
        text += &format!("{name} will {}.\n", loss(*number));
    }
    if !partitions.is_empty() {
        text += "Dirty objects of over 32 KiB are also lost, whatever their age, if too many of \
                 their fragments were on the missing stores. The status lists them as stuck.\n";
    }
    text + "If the missing stores can come back, restart their nodes instead."
}

fn loss_text(forecast: Option<&Value>) -> String {
    let forecast = forecast.unwrap_or(&Value::Null);
    let nodes = list(&forecast["nodes"]).map(text).collect::<Vec<_>>().join(" and ");
    match forecast["remains"].as_str() {
        Some("behind") => format!(
            "continue from the copy on {nodes}, and lose the last acknowledged writes if only \
             missing stores held them"
        ),
        Some("outdated") => format!(
            "continue from an outdated copy on {nodes}, lose all later writes that the origin \
             lacks, and may upload old versions over newer ones"
        ),
        Some("nothing") => {
            "lose every acknowledged write that the origin lacks, since no copy is left".to_owned()
        }
        _ => "continue from the replicas that remain, and lose the acknowledged writes that only \
              missing stores held"
            .to_owned(),
    }
}
