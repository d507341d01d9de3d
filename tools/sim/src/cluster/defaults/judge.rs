//! Replays a request against the origin as it was at each moment of that request, and looks for the node's response
//! among the results. An origin that fails now and then could have failed any request.

use nilas_base::Monotonic;

use crate::client::answer::Answer;
use crate::cluster::history::{History, WRITE_HEADER};
use crate::cluster::judge::{Judge, Read};
use crate::cluster::origin::{Query, list_entry};
use crate::cluster::rights::{Access, Identity};
use crate::cluster::scenario::Scenario;
use crate::cluster::timeline::Period;
use crate::history::WriteId;
use crate::key::{Key, KeyId};

/// One finished read, to be compared with the origin.
pub(super) struct Comparison<'a> {
    pub scenario: &'a Scenario,
    pub history: &'a History,
    pub read: &'a Read,
    pub query: Query<'a>,
    pub identity: Identity,
}

impl Comparison<'_> {
    /// Says what is wrong with a response, if anything is.
    pub(super) fn check(&self, answer: &Answer) -> Result<(), String> {
        let status = answer.head.status;
        if status >= 500 && self.scenario.lost_one_in.is_some() {
            return Ok(());
        }
        let states = self.states();
        if matches!(status, 200 | 206) {
            let is_gone = states.iter().any(|(write, access)| {
                *access != Access::Full
                    || self.history.writes[write.0].version != answer.head.version()
            });
            let judge = Judge { scenario: self.scenario, history: self.history };
            judge.check_object(self.read, answer)?;
            judge.check_end(self.read, answer, is_gone)?;
        }
        if states.iter().any(|(write, access)| self.gives(answer, *write, *access)) {
            return Ok(());
        }
        if !matches!(status, 200 | 206 | 304 | 412) {
            return Err(format!("the origin would not have responded so; it had {states:?}"));
        }
        self.check_exempt(answer, &states)
    }

    /// The key's last write and the identity's access, at each moment of the request.
    fn states(&self) -> Vec<(WriteId, Access)> {
        let (history, key) = (self.history, self.read.key);
        let mut states = Vec::new();
        for at in moments(history, self.read.period) {
            for access in history.rights.at(self.identity, key, at) {
                states.extend(history.current_at(key, at).map(|write| (write, access)));
            }
        }
        states.dedup();
        states
    }

    /// Whether the origin responds so in this state. The bytes have been checked against the write that the headers name.
    fn gives(&self, answer: &Answer, write: WriteId, access: Access) -> bool {
        let (status, _) = self.query.outcome(self.history, write, access);
        let is_named = || answer.head.header(WRITE_HEADER) == Some(&write.0.to_string());
        status == answer.head.status && (!matches!(status, 200 | 206) || is_named())
    }

    fn check_exempt(&self, answer: &Answer, states: &[(WriteId, Access)]) -> Result<(), String> {
        let (mut writes, mut accesses): (Vec<_>, Vec<_>) = states.iter().copied().unzip();
        let mut was_allowed = false;
        let confirmations = self.history.confirmations.iter();
        for earlier in
            confirmations.filter(|it| self.history.writes[it.write.0].key == self.read.key)
        {
            writes.extend(self.version_stands(earlier).then_some(earlier.write));
            accesses.extend(self.permission_stands(earlier).then_some(earlier.access));
            was_allowed |= earlier.identity == self.identity;
        }
        let explains = |access| writes.iter().any(|write| self.gives(answer, *write, access));
        if accesses.into_iter().any(explains) {
            return Ok(());
        }
        let identity = self.identity;
        Err(if !explains(Access::Full) {
            format!("it is stale; the origin had {states:?}")
        } else if was_allowed {
            format!("the origin does not allow {identity:?} that now; it had {states:?}")
        } else {
            format!("the origin has never allowed {identity:?} this object")
        })
    }
}

/// Checks that a listing shows all keys under its prefix as they were at one moment of the request.
pub(super) fn check_listing(
    Judge { scenario, history }: Judge<'_>,
    prefix: &str,
    period: Period,
    answer: &Answer,
) -> Result<(), String> {
    if answer.head.status >= 500 && scenario.lost_one_in.is_some() {
        return Ok(());
    }
    let xml = String::from_utf8_lossy(&answer.body);
    let shows = |key: &Key, write: WriteId| match history.writes[write.0].version {
        Some(version) if key.name.starts_with(prefix) => xml.contains(&list_entry(key, version)),
        _ => !xml.contains(&format!("<Key>{}</Key>", key.name)),
    };
    let is_state_at = |at| {
        let mut keys = history.keys.iter().enumerate();
        keys.all(|(id, key)| history.current_at(KeyId(id), at).any(|write| shows(key, write)))
    };
    if answer.head.status != 200 || !moments(history, period).any(is_state_at) {
        return Err(format!("the origin would not have listed {xml}"));
    }
    Ok(())
}

/// The start of a period, and each moment in it at which the origin changed.
fn moments(history: &History, period: Period) -> impl Iterator<Item = Monotonic> {
    let writes = history.writes.iter().map(|write| write.committed);
    let changes = writes.chain(history.rights.rules.iter().map(|rule| rule.since));
    changes.filter(move |at| (period.start..=period.end).contains(at)).chain([period.start])
}
