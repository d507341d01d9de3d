//! Copies of recent states in `_nilas/catalog.history/`, and the restoration of a lost state from them.
//!
//! Only a state that has been stored is copied, so a restoration never brings back a refused commit. A commit waits for
//! its copy unless it is part of a burst, which is copied once a second and at its end. A busy catalog thus writes few
//! copies, and a quiet one always has a copy of its last commit. The copies take turns in a few objects, so none is ever deleted.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Clock;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use serde::Deserialize;

use super::{State, StateStore, format};
use crate::error::{Kind, Result, bad_request, storage_failure};

const FOLDER: &str = "_nilas/catalog.history";
const COPIES: u64 = 8;
/// How long commits wait for a copy. They succeed without it.
const COPY_TIME_MAX: Duration = Duration::from_secs(10);

/// The member that a copy has beside those of the state.
#[derive(Deserialize)]
struct Stamp {
    saved_at_ms: u64,
}

struct Saved {
    at_ms: u64,
    state: Arc<State>,
}

/// The result of [`StateStore::restore`].
pub(crate) struct Restoration {
    pub(crate) state: Arc<State>,
    /// False if the state was intact.
    pub(crate) is_restored: bool,
    /// Damaged copies, which may have been newer.
    pub(crate) warnings: Vec<String>,
}

impl StateStore {
    /// Copies the state that a process finds at its start, if it is newer than all copies. An outdated one must not
    /// displace the copy from which it can be restored.
    pub(super) async fn save_first_copy(&self) {
        let Some(state) = self.newest().map(|it| it.state) else { return };
        // Its own place comes first, and usually settles it.
        for offset in 0..COPIES {
            let path = self.copy_path(state.counter.wrapping_add(offset) % COPIES);
            let Ok(found) = self.fetch(&path).await else { return };
            if found
                .and_then(|(json, _)| decode(&json))
                .is_some_and(|it| it.state.counter >= state.counter)
            {
                return;
            }
        }
        self.save_copy().await;
    }

    /// Copies the newest state that this process knows, unless it has a copy.
    pub(super) async fn save_copy(&self) {
        let saved = tokio::time::timeout(COPY_TIME_MAX, self.write_copy()).await;
        let saved = saved.unwrap_or_else(|_| Err(Kind::Unavailable.error("the node is too slow")));
        if let Err(error) = saved {
            tracing::warn!(
                "the catalog's state has no copy until the next commit: {}",
                error.message
            );
        }
    }

    async fn write_copy(&self) -> Result<()> {
        let mut copied = self.copied.lock().await;
        let Some(state) = self.newest().map(|it| it.state) else { return Ok(()) };
        // An empty state that was written by hand has no ID, and must not displace a copy.
        let Some(id) = state.write_ids.front().filter(|id| Some(*id) != copied.as_ref()) else {
            return Ok(());
        };
        let path = self.copy_path(state.counter % COPIES);
        let json = encode(&state, Clock::system().wall().0);
        let written = self.storage.store().put(&path, json.into()).await;
        written.map_err(|error| storage_failure(&format!("write {path}"), &error))?;
        *copied = Some(id.clone());
        Ok(())
    }

    /// Replaces a state that is missing, damaged or outdated with the newest one that is known.
    pub(crate) async fn restore(&self) -> Result<Restoration> {
        // The copies come first, so that a commit in between does not make the state look outdated.
        let (copies, warnings) = self.read_copies().await?;
        let seen = self.newest().map(|it| it.state);
        let found = self.fetch(self.object.path()).await?;
        let best = choose(&copies, seen);
        match found.as_ref().map(|(json, _)| (json, format::decode(json))) {
            Some((_, Ok(state)))
                if best.as_ref().is_none_or(|it| state.descends_from(it) != Some(false)) =>
            {
                return Ok(Restoration {
                    state: Arc::new(state),
                    is_restored: false,
                    warnings: Vec::new(),
                });
            }
            Some((json, Err(problem))) if format::is_newer(json) => {
                return Err(self.refusal(&problem));
            }
            _ => {}
        }
        let best = best.ok_or_else(|| {
            bad_request(format!(
                "{} has no usable copy of the state; restore a backup, or rebuild the state as \
                 docs/BUILT_IN_CATALOG.md describes",
                self.storage.root.join(FOLDER)
            ))
        })?;
        self.write_over(found, Arc::unwrap_or_clone(best)).await?;
        let state = self.current().await?;
        self.save_copy().await;
        tracing::warn!("the catalog's state was restored");
        Ok(Restoration { state, is_restored: true, warnings })
    }

    async fn write_over(
        &self,
        found: Option<(Bytes, UpdateVersion)>,
        mut state: State,
    ) -> Result<()> {
        let store = self.storage.store();
        let failure = |error| storage_failure(&format!("restore {}", self.object), &error);
        let mut mode = PutMode::Create;
        if let Some((json, version)) = found {
            let kept = self.storage.path(&format!("{FOLDER}/replaced.json"));
            store.put(&kept, json.into()).await.map_err(failure)?;
            mode = PutMode::Update(version);
        }
        // With the same bytes it would have its old ETag, on which an abandoned write could still succeed.
        state.advance();
        let json = format::encode(&state).into();
        store.put_opts(self.object.path(), json, mode.into()).await.map(drop).map_err(failure)
    }

    /// Also returns a warning for each damaged one.
    async fn read_copies(&self) -> Result<(Vec<Saved>, Vec<String>)> {
        let (mut copies, mut warnings) = (Vec::new(), Vec::new());
        for number in 0..COPIES {
            let path = self.copy_path(number);
            let Some((json, _)) = self.fetch(&path).await? else { continue };
            match decode(&json) {
                Some(copy) => copies.push(copy),
                None => warnings
                    .push(format!("the copy {path} is damaged, and may have had later commits")),
            }
        }
        Ok((copies, warnings))
    }

    async fn fetch(&self, path: &Path) -> Result<Option<(Bytes, UpdateVersion)>> {
        let failure = |error| storage_failure(&format!("read {path}"), &error);
        let response = match self.storage.uncached().get(path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            response => response.map_err(failure)?,
        };
        let version = UpdateVersion { e_tag: response.meta.e_tag.clone(), version: None };
        Ok(Some((response.bytes().await.map_err(failure)?, version)))
    }

    fn copy_path(&self, number: u64) -> Path {
        self.storage.path(&format!("{FOLDER}/{number}.json"))
    }
}

/// The last copy, or a successor of it, since processes can copy out of order. The highest counter alone could belong to
/// a state that the owner has replaced on purpose. `seen` is the state in this process's memory.
fn choose(copies: &[Saved], seen: Option<Arc<State>>) -> Option<Arc<State>> {
    let Some(last) = copies.iter().max_by_key(|it| it.at_ms) else { return seen };
    let successors = copies.iter().filter(|it| it.state.descends_from(&last.state) == Some(true));
    let best = &successors.max_by_key(|it| it.state.counter).unwrap_or(last).state;
    seen.filter(|seen| best.descends_from(seen) == Some(false)).or_else(|| Some(Arc::clone(best)))
}

fn encode(state: &State, saved_at_ms: u64) -> Vec<u8> {
    let mut json = format::encode(state);
    assert_eq!(json.pop(), Some(b'}'));
    json.extend(format!(",\"saved_at_ms\":{saved_at_ms}}}").bytes());
    json
}

fn decode(json: &[u8]) -> Option<Saved> {
    let Stamp { saved_at_ms } = serde_json::from_slice(json).ok()?;
    Some(Saved { at_ms: saved_at_ms, state: Arc::new(format::decode(json).ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(state: &State) -> Arc<State> {
        let mut next = state.clone();
        next.advance();
        Arc::new(next)
    }

    fn chosen(in_order: &[&State], seen: Option<&Arc<State>>) -> Arc<State> {
        let copies = in_order.iter().zip(1..).map(|(it, ms)| decode(&encode(it, ms)).unwrap());
        choose(&copies.collect::<Vec<_>>(), seen.cloned()).unwrap()
    }

    #[test]
    fn the_newest_state_of_the_current_lineage_is_chosen() {
        let first = after(&State::default());
        let (second, after_rollback) = (after(&first), after(&first));
        let third = after(&second);
        assert_eq!(chosen(&[&first, &third, &second], None), third);
        assert_eq!(chosen(&[&second, &third, &after_rollback], None), after_rollback);
        assert_eq!(chosen(&[&first, &second], Some(&third)), third);
        assert_eq!(chosen(&[&third], Some(&first)), third);
        assert_eq!(chosen(&[&third], Some(&Arc::default())), third);
        assert_eq!(chosen(&[], Some(&first)), first);
    }
}
