//! Copies the archives of one database: its base backups and its WAL, while the source may add to them and prune them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::Result;
use super::copier::{Copier, Group};
use super::inventory::Entry;
use super::source::{Found, Listing};
use super::store::unless_missing;
use super::transfer::TRANSFERS_MAX;
use crate::exit::Exit;

/// A checksum is written just after its file.
const CHECKSUM_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5)];

pub(super) struct Archives<'a> {
    group: Group<'a>,
    /// What a backup that is restored has lost. The database may still be recoverable without it.
    lost: RefCell<BTreeSet<String>>,
}

impl<'a> Archives<'a> {
    pub(super) fn new(copier: &'a Copier) -> Archives<'a> {
        Archives { group: Group::new(copier), lost: RefCell::default() }
    }

    /// The objects that were copied, and the failures of those that are lost.
    pub(super) fn finish(self) -> (Vec<Entry>, BTreeSet<String>) {
        (self.group.into_entries(), self.lost.into_inner())
    }

    /// Returns whether the archive has a base backup. Its WAL is listed later, and so reaches that backup's end.
    pub(super) async fn copy(&self, archive: &str) -> Result<bool> {
        let source = &self.group.copier.source;
        let mut has_backup = false;
        for backup in source.list_folder(&format!("{archive}backups/")).await?.keys() {
            // The manifest is written last, so a listing after it has all parts.
            let manifest = format!("{backup}manifest.json");
            let path = source.store.path(&manifest);
            let Some(found) = unless_missing(source.find_now(&path).await)? else { continue };
            let mut parts = source.list_all(backup).await?;
            parts.retain(|name, _| name.ends_with(".tar.zst"));
            parts.insert(manifest.into(), found);
            let copies = stream::iter(&parts).map(|(name, found)| self.mirror(name, *found));
            copies.buffer_unordered(TRANSFERS_MAX).try_collect::<()>().await?;
            has_backup = true;
        }
        // A segment that is completed during a listing can be missing from it under both of its names.
        for includes_partial in [true, false] {
            let listing = source.list_folder(archive).await?;
            let names = listing.keys().filter(|name| {
                let is_skipped = name.ends_with('/') || name.ends_with(".checksum");
                !is_skipped && !self.group.has(name) && (includes_partial || !is_partial(name))
            });
            let copies = stream::iter(names).map(|name| self.copy_wal_file(name, &listing));
            copies.buffer_unordered(TRANSFERS_MAX).try_collect::<()>().await?;
        }
        Ok(has_backup)
    }

    /// A partial segment may be longer than its checksum says, but never shorter. So the checksum is copied first.
    async fn copy_wal_file(&self, name: &str, listing: &Listing) -> Result<()> {
        let (source, checksum) = (&self.group.copier.source, format!("{name}.checksum"));
        let is_growing = is_partial(name) && source.is_live();
        let copy = async {
            let found = match listing.get(checksum.as_str()) {
                Some(found) if !is_growing => Some(*found),
                _ if name.ends_with(".json") => None,
                _ => self.wait_for_checksum(name, listing[name]).await?,
            };
            if let Some(found) = found {
                self.mirror(&checksum, found).await?;
            }
            if is_growing {
                return self.mirror(name, source.find_now(&source.store.path(name)).await?).await;
            }
            self.mirror(name, listing[name]).await
        };
        match copy.await {
            // The segment has been completed.
            Err(failure) if failure.exit == Exit::NotFound && is_growing => {
                self.group.remove(&checksum);
                Ok(())
            }
            result => result,
        }
    }

    /// An archive of an earlier release has no checksums, so only a new file is worth waiting for.
    async fn wait_for_checksum(&self, name: &str, file: Found) -> Result<Option<Found>> {
        let (copier, route) = (self.group.copier, self.group.copier.route_of(name));
        let is_copied = copier.copied(&route).is_some_and(|it| it.source == Some(file.version));
        let is_new = copier.source.is_live() && !is_copied;
        let (path, mut pauses) = (format!("{}.checksum", route.from), CHECKSUM_PAUSES.into_iter());
        loop {
            match (unless_missing(copier.source.find_now(&path).await)?, pauses.next()) {
                (None, Some(pause)) if is_new => tokio::time::sleep(pause).await,
                (found, _) => return Ok(found),
            }
        }
    }

    async fn mirror(&self, name: &str, found: Found) -> Result<()> {
        let copier = self.group.copier;
        match self.group.mirror_found(&copier.route_of(name), found).await {
            Err(failure) if failure.exit == Exit::NotFound && !copier.source.is_live() => {
                self.lost.borrow_mut().insert(failure.message);
                Ok(())
            }
            result => result.map(drop),
        }
    }
}

fn is_partial(name: &str) -> bool {
    name.ends_with(".partial")
}
