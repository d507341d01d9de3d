//! A clone is a head that names the map of another device's snapshot, so that snapshot must outlive it. The two heads
//! cannot change together, and a clone is therefore made in three steps. First, the revision of the head under its name
//! is read. Second, the source records a [`Hold`]. Third, the clone's head is written, on condition that it still has
//! that revision.
//! The source drops a hold only after it has seen no clone and has raised that revision, so a late third step fails.

use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_ec::Durability;
use serde::{Deserialize, Serialize};

use crate::format::{Ancestor, ChunkMap, Extension, Head, Hold, SECTOR_BYTES};
use crate::store::{Store, StoredHead};
use crate::{Error, ErrorKind};

/// The clones of clones in a row. A head names all its ancestors.
const ANCESTORS_MAX: usize = 64;
const HEADS_IN_FLIGHT_MAX: usize = 16;
/// The clones that an error names.
const NAMES_SHOWN_MAX: usize = 5;

/// What the third step needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) device: String,
    pub(crate) snapshot: String,
    /// From the first step; `None` if there was no head.
    pub(crate) revision: Option<u64>,
}

impl Store {
    /// Gives the head of a new device the content of a snapshot. `old` is the head that it will replace.
    pub(crate) async fn inherit(
        &self,
        (name, old): (&str, Option<&StoredHead>),
        source: &Source,
        (head, extension): (&mut Head, &mut Extension),
    ) -> Result<(), Error> {
        let stored = self.live_head(&source.device).await?;
        let snapshot = stored.head.snapshot(&source.snapshot)?;
        let Extension { mut ancestors, holds, .. } = stored.extended(extension.layout);
        let is_held = holds.iter().any(|it| it.snapshot == source.snapshot && it.clone == name);
        if !is_held || old.map(|old| old.head.revision) != source.revision {
            return Err(Error::interrupted(name));
        }
        if ancestors.len() >= ANCESTORS_MAX {
            let message = format!(
                "{} is the last of {ANCESTORS_MAX} clones in a row; copy it to a new device instead",
                source.device
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let (lineage, get) =
            (self.lineage(&source.device, &stored), async |key, range| self.get(key, range).await);
        let map = ChunkMap::load(&lineage, &snapshot.map, &[], &get).await?;
        let (Source { device, snapshot: name, .. }, Head { incarnation, epoch, .. }) =
            (source.clone(), &stored.head);
        ancestors.push(Ancestor {
            device,
            snapshot: name,
            incarnation: *incarnation,
            epoch: *epoch,
        });
        extension.ancestors = ancestors;
        head.epoch = head.epoch.max(*epoch);
        (head.size_bytes, head.allocated_bytes) = (snapshot.size_bytes, map.allocated_bytes());
        head.map.clone_from(&snapshot.map);
        Ok(())
    }

    /// Fails if one of a device's holds has a clone. Otherwise they may all be dropped.
    pub(crate) async fn check_no_clones(
        &self,
        device: &str,
        holds: Vec<Hold>,
    ) -> Result<(), Error> {
        let held = self.holds_of_clones(device, holds).await?;
        if held.is_empty() {
            return Ok(());
        }
        let shown = held.iter().take(NAMES_SHOWN_MAX);
        let shown = shown.map(|it| format!("{} of {device}@{}", it.clone, it.snapshot));
        let message = format!(
            "nothing was deleted, because clones still need the data: {}; delete them first, and see \
             `nilas block list` for any others",
            shown.collect::<Vec<_>>().join(", ")
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// The holds that have a clone. The others will never get one.
    pub(crate) async fn holds_of_clones(
        &self,
        device: &str,
        holds: Vec<Hold>,
    ) -> Result<Vec<Hold>, Error> {
        let checks = stream::iter(holds).map(|hold| async move {
            Ok::<_, Error>(self.has_clone(device, &hold).await?.then_some(hold))
        });
        let checked: Vec<_> = checks.buffered(HEADS_IN_FLIGHT_MAX).try_collect().await?;
        Ok(checked.into_iter().flatten().collect())
    }

    async fn has_clone(&self, device: &str, hold: &Hold) -> Result<bool, Error> {
        loop {
            let old = self.head(&hold.clone).await?;
            if let Some(live) = old.as_ref().filter(|old| !old.head.is_deleted) {
                let source = live.extension.as_ref().and_then(|it| it.ancestors.last());
                return Ok(
                    source.is_some_and(|it| it.device == device && it.snapshot == hold.snapshot)
                );
            }
            let never_used =
                Head { is_deleted: true, ..Head::new(0, SECTOR_BYTES, Durability::Local) };
            let tombstone = old.as_ref().map_or(&never_used, |old| &old.head);
            if self.swap_head(&hold.clone, old.as_ref(), tombstone, None).await?.is_some() {
                return Ok(false);
            }
        }
    }
}
