//! Copies what belongs to no table or database: the deployments' code and state, users' objects, and secrets.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use futures_util::{StreamExt, stream};

use super::Result;
use super::copier::{Copier, Group};
use super::inventory::{Entry, Groups};
use super::layout::{Layout, MANAGED_FOLDERS, PLATFORM_FOLDERS, Part, is_managed};
use super::paths::without_scheme;
use super::report::{Outcome, summary};
use super::source::Listing;
use super::state::State;
use super::transfer::TRANSFERS_MAX;
use crate::exit::Exit;
use crate::up::offline::Lake;

const EXAMPLES_MAX: usize = 5;

/// It runs after the tables, so that every deployment in the copied registry has its code.
pub(super) async fn copy_objects(
    copier: &Copier,
    state: &State,
    tables: &Groups,
    outcome: &mut Outcome,
) -> Result<Vec<Entry>> {
    copier.destination.set_step("code and other objects");
    let layout = Layout::of(state, &copier.destination.store);
    let of_tables = BTreeSet::from_iter(tables.values().flatten().map(|it| &*it.name));
    let mut listing = list(copier).await?;
    listing.retain(|name, _| layout.part(name) == Part::Other && !of_tables.contains(&**name));
    let names = listing.keys().map(|it| &**it);
    copier.destination.announce(names.filter(|name| !is_managed(name))).await?;

    let (group, mut lost) = (Group::new(copier), BTreeSet::new());
    let mut results = stream::iter(&listing)
        .map(|(name, found)| async { group.mirror_found(&copier.route_of(name), *found).await })
        .buffer_unordered(TRANSFERS_MAX);
    while let Some(result) = results.next().await {
        match result {
            Ok(_) => {}
            // It was deleted since the listing.
            Err(failure) if failure.exit == Exit::NotFound && copier.source.is_live() => {}
            Err(failure) if failure.exit == Exit::NotFound => drop(lost.insert(failure.message)),
            Err(failure) => return Err(failure),
        }
    }
    drop(results);
    outcome.problems.extend(summary("other objects", lost));
    Ok(group.into_entries())
}

/// Without the tables' default folders, which have most of the objects.
async fn list(copier: &Copier) -> Result<Listing> {
    let mut listing = Listing::new();
    for folder in PLATFORM_FOLDERS {
        listing.extend(copier.source.list_all(folder).await?);
    }
    for (name, found) in copier.source.list_folder("").await? {
        if !name.ends_with('/') {
            listing.insert(name, found);
        } else if !MANAGED_FOLDERS.contains(&&*name) {
            listing.extend(copier.source.list_all(&name).await?);
        }
    }
    Ok(listing)
}

/// Copies secrets between directories, and notes what would be lost with the original's directory.
pub(super) fn copy_local_files(original: &Lake, copy: &Lake, outcome: &mut Outcome) -> Result<()> {
    match (
        original.secrets_path.as_deref().filter(|it| names_in(it).next().is_some()),
        &copy.secrets_path,
    ) {
        (Some(from), Some(to)) => copy_secrets(from, to)
            .map_err(|error| format!("cannot copy {}: {error}", from.display()))?,
        (Some(from), None) => outcome
            .notes
            .push(format!("secrets are never put into a bucket; keep {}", from.display())),
        (None, _) => {}
    }
    if let Some(mut folder) = original.data_path.clone() {
        let mut others = Vec::new();
        for segment in without_scheme(&original.location).split('/') {
            let names = names_in(&folder).filter(|name| name != segment && name != "lost+found");
            others.extend(names.map(|name| folder.join(name).display().to_string()));
            folder.push(segment);
        }
        if !others.is_empty() {
            let omitted = others.len().saturating_sub(EXAMPLES_MAX);
            others.truncate(EXAMPLES_MAX);
            others.extend((omitted > 0).then(|| format!("and {omitted} more")));
            outcome.notes.push(format!(
                "outside {}, only files of tables are copied; check {}",
                original.location,
                others.join(", ")
            ));
        }
    }
    outcome.notes.push("keys, settings, containers' volumes, and workers' queues and state are not copied; workers start paused, and maintenance is off unless the configuration that starts the copy sets platform.maintenance".to_owned());
    Ok(())
}

/// Without hidden files.
fn names_in(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|it| it.file_name().to_string_lossy().into_owned())
        .filter(|it| !it.starts_with('.'))
}

fn copy_secrets(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if from.join(&name).is_dir() {
            copy_secrets(&from.join(&name), &to.join(&name))?;
        } else {
            let draft = tempfile::NamedTempFile::new_in(to)?;
            fs::copy(from.join(&name), &draft)?;
            draft.as_file().sync_all()?;
            draft.persist(to.join(&name))?;
        }
    }
    Ok(())
}
