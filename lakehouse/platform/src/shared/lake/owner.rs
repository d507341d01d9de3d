//! Which directory runs a lake's workers, containers and databases. Any other serves only the tables.
//!
//! To the registry, a second directory looks like a lost Postgres, after which it pauses all workers. So the directory
//! that deploys first writes a claim, `_nilas/owner.json`. Each of its starts puts a new token into the claim and into
//! the directory. On another machine, that tells a directory that was moved from a copy that has fallen behind.
//! A copy of a running directory has the current token, so it first contests the claim, which a running owner renews.
//!
//! The claim is no lock: a displaced owner continues until its next check. Idempotency keys, ledgers and the claims of
//! containers protect the data meanwhile.

#[cfg(test)]
mod tests;

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nilas_origin::OriginSettings;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::directory::{self, Directory, Record};
use crate::shared::Context;
use crate::shared::document::{Document, Format};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::id::random_id;

const OBJECT: &str = "_nilas/owner.json";
/// `nilas up --take-over` creates it in `platform.path`.
const TAKE_OVER_FILE: &str = "take-over";
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a running owner gets to renew a contested claim.
const CONTEST_TIME: Duration = Duration::from_secs(45);

/// Why the claim is checked.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Occasion {
    Start,
    /// Time has passed.
    Poll,
    /// The registry has, or is about to get, a revision from this directory.
    OwnRevisions,
    /// Postgres is about to restore revisions, none of which this directory's key has made.
    ForeignRevisions,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Claim {
    /// A claim that came along with a copy does not count.
    location: String,
    token: String,
    #[serde(default)]
    is_contested: bool,
    #[serde(flatten)]
    place: Place,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Place {
    host: String,
    /// A digest of the machine's ID, since host names repeat.
    machine: String,
    path: String,
    /// All processes with an outside Postgres count as one owner.
    has_shared_postgres: bool,
}

impl Format for Claim {
    const VERSION: u32 = 1;
}

impl Place {
    fn new(context: &Context, directory: &Directory) -> Place {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let path = directory.path.canonicalize().unwrap_or_else(|_| directory.path.clone());
        Place {
            host: read("/proc/sys/kernel/hostname").trim().to_owned(),
            machine: hex::encode(
                &Sha256::digest(format!("nilas:{}", read("/etc/machine-id")))[..16],
            ),
            path: path.display().to_string(),
            has_shared_postgres: context.database.is_shared(),
        }
    }

    fn is_on_machine_of(&self, other: &Place) -> bool {
        self.host == other.host && self.machine == other.machine
    }
}

impl Claim {
    fn is_held_by(&self, place: &Place, tokens: &[String]) -> bool {
        if self.place.has_shared_postgres && place.has_shared_postgres {
            return true;
        }
        if self.place.is_on_machine_of(place) {
            self.place.path == place.path
        } else {
            tokens.contains(&self.token)
        }
    }

    /// Whether a directory that holds the claim may be a copy of an owner that still runs.
    fn may_run_elsewhere(&self, place: &Place, record: &Record) -> bool {
        record.is_running
            && !place.has_shared_postgres
            && !self.place.is_on_machine_of(place)
            && self.is_held_by(place, &record.tokens)
    }

    /// Whether its directory was on this machine, and has been moved or lost.
    fn is_abandoned(&self, place: &Place) -> bool {
        let record = Path::new(&self.place.path).join(directory::FILE);
        self.place.is_on_machine_of(place) && matches!(record.try_exists(), Ok(false))
    }
}

/// `None` for a local origin, which is copied along with its directory.
fn contender(context: &Context) -> Option<&Directory> {
    let platform = &context.platform;
    let is_local = matches!(platform.config.origin.settings, OriginSettings::LocalDirectory(_));
    platform.lake.directory.as_ref().filter(|_| !is_local)
}

/// Opens the lake, and fails with `Conflict` if this process may not run its workers.
pub(crate) async fn check(context: &Context, occasion: Occasion) -> Result<()> {
    let platform = &context.platform;
    let lake = super::open(platform).await?;
    let Some(directory) = contender(context) else { return Ok(()) };
    let document = platform.documents.at::<Claim>(platform.storage.path(OBJECT));
    let mut stored = document.read().await?;
    let (place, mut record) = (Place::new(context, directory), directory.read()?);
    let request = directory.path.join(TAKE_OVER_FILE);
    let is_start = occasion == Occasion::Start;
    if let Some(claim) = stored.as_ref().filter(|claim| claim.location == lake.location)
        && is_start
        && !request.exists()
        && claim.may_run_elsewhere(&place, &record)
    {
        stored = contest(&document, claim).await?;
    }
    let claim = stored.as_ref().filter(|claim| claim.location == lake.location);
    let is_held = claim.is_some_and(|claim| claim.is_held_by(&place, &record.tokens));
    match claim {
        _ if is_start && request.exists() => {}
        Some(claim) if is_held && !is_start && !claim.is_contested => return Ok(()),
        Some(claim) if is_held || (is_start && claim.is_abandoned(&place)) => {}
        Some(Claim { place, .. }) => {
            return displace(context, &format!("{} on {}", place.path, place.host));
        }
        None if is_start || occasion == Occasion::Poll => return Ok(()),
        None => {
            // The owner may run a release that writes no claim.
            let may_restore = place.has_shared_postgres || lake.source().is_some();
            if occasion == Occasion::ForeignRevisions && !may_restore {
                return displace(context, "another directory");
            }
        }
    }
    let new = Claim { location: lake.location, token: random_id(), is_contested: false, place };
    // The directory keeps both tokens, because the write of the claim may fail.
    record.tokens.retain(|token| claim.is_some_and(|claim| claim.token == *token));
    record.tokens.push(new.token.clone());
    record.is_running = true;
    directory.write(&record);
    let written = document.update(|current| {
        Ok(match current {
            Some(rival) if stored.as_ref() != Some(&rival) => rival,
            _ => new.clone(),
        })
    });
    match written.await {
        Ok(winner) if winner.is_held_by(&new.place, &record.tokens) => {}
        Ok(_) => {
            return Err(ErrorKind::Unavailable
                .error("another directory has just claimed this lake; try again"));
        }
        // With an outside catalog, workers need no bucket with conditional writes.
        Err(error) if is_held || claim.is_none() => {
            tracing::warn!("this directory's claim on the lake was not stored: {error}")
        }
        Err(error) => return Err(error),
    }
    platform.lake.has_claimed.store(true, Relaxed);
    // It is usually absent.
    let _ = fs::remove_file(request);
    Ok(())
}

/// Returns the claim once its owner has renewed it, or has had the time to.
async fn contest(document: &Document<'_, Claim>, claim: &Claim) -> Result<Option<Claim>> {
    let host = &claim.place.host;
    tracing::warn!(
        "this directory was not stopped on {host}; checking whether it still runs there"
    );
    let marking = document.update(|current| {
        Ok(Claim { is_contested: true, ..current.unwrap_or_else(|| claim.clone()) })
    });
    marking.await?;
    let deadline = Instant::now() + CONTEST_TIME;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let later = document.read().await?;
        if later.as_ref().is_none_or(|it| it.token != claim.token) || Instant::now() >= deadline {
            return Ok(later);
        }
    }
}

/// After this, the directory can start on another machine without waiting.
pub(crate) fn record_stop(context: &Context) {
    if let Some(directory) =
        contender(context).filter(|_| context.platform.lake.has_claimed.load(Relaxed))
        && let Ok(record) = directory.read()
    {
        directory.write(&Record { is_running: false, ..record });
    }
}

fn displace(context: &Context, owner: &str) -> Result<()> {
    let message = format!(
        "{owner} runs this lake's workers, containers and databases, so only tables are served here; \
         to move them, stop it and restart with `nilas up DIRECTORY --take-over`, or with an empty \
         file named {TAKE_OVER_FILE} in platform.path"
    );
    context.platform.lake.displaced.send_replace(Some(message.clone()));
    Err(ErrorKind::Conflict.error(message))
}

/// Waits until any check has found another owner, and returns the message for clients.
pub(crate) async fn displaced(context: &Context) -> String {
    let mut displaced = context.platform.lake.displaced.subscribe();
    loop {
        let message = displaced.borrow_and_update().clone();
        if let Some(message) = message {
            return message;
        }
        tokio::select! {
            _ = displaced.changed() => {}
            // While the bucket does not respond, the claim stands.
            () = context.sleep(contender(context).map(|_| CHECK_INTERVAL)) => {
                let _ = check(context, Occasion::Poll).await;
            }
        }
    }
}

/// Whether a check has found another owner. That lasts until the process ends.
pub(crate) fn is_displaced(context: &Context) -> bool {
    context.platform.lake.displaced.borrow().is_some()
}
