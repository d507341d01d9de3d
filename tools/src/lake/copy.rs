//! `nilas lake copy`: decides whether the destination may be written, and runs the steps in order.
//! A destination is either empty, or an earlier copy of the same lake that has never been started.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use clap::Args;
use futures_util::TryStreamExt;

use super::catalog::{self, State};
use super::copier::{Copier, Outcome, TRANSFERS_MAX};
use super::identity::{Identity, Source, Status};
use super::paths::{is_within, without_scheme};
use super::store::{Store, Stored, unless_missing};
use super::{Result, databases};
use crate::exit::{Exit, Report};
use crate::up::offline::{Access, Lake};

/// The containers' claims keep a stateful container from starting on an empty volume.
const PLATFORM_FOLDERS: [&str; 4] =
    ["_nilas/code/", "_nilas/containers/", "_nilas/positions/", "_nilas/state/"];
/// Their objects are copied only if the catalog or the platform needs them.
const MANAGED_FOLDERS: [&str; 3] = ["_nilas/", "tables/", "external/"];
/// What a start leaves in a directory. It does not work with any other lake.
const LOCAL_STATE: [&str; 2] = ["platform", "nilas.store"];
const EXAMPLES_MAX: usize = 5;

#[derive(Args)]
pub(crate) struct CopyArguments {
    /// A directory of `nilas up`, or s3://BUCKET/PREFIX
    source: String,
    /// A new directory, an empty s3://BUCKET/PREFIX, or an earlier copy that was never started
    destination: String,
    /// Finish even if some tables or databases cannot be copied
    #[arg(long)]
    allow_incomplete: bool,
}

impl CopyArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report> {
        let original = Lake::open(&self.source, Access::Read).await?;
        let from = Store::of(&original);
        let state = State::require(&from).await?.value;
        let identity = Identity::read(&from).await?.map(|it| it.value);
        if identity.as_ref().is_some_and(|it| it.status == Status::Adopting) {
            return Err(format!(
                "the adoption of {0} is unfinished; repeat `nilas lake adopt {0}`",
                self.source
            )
            .into());
        }
        let source = Source::of(&from, identity.as_ref(), &state).await?;

        if self.is_nested(&original) {
            return self.refuse("overlaps the source");
        }
        let copy = Lake::open(&self.destination, Access::Create).await?;
        let to = Store::of(&copy);
        if original.client.origin_id() == copy.client.origin_id()
            && (is_within(&from.root, &to.root) || is_within(&to.root, &from.root))
        {
            return self.refuse("overlaps the source");
        }
        let Stored { value: identity, etag } = self.claim(&to, source, &state).await?;
        let copier = Copier::new(from, to, identity);
        let work = async {
            let (mut outcome, previous) =
                (Outcome::default(), State::read(&copier.destination).await?);
            let tables = Vec::from_iter(previous.iter().flat_map(|it| it.value.tables_and_views()));
            let state = catalog::copy_tables(&copier, &tables, &mut outcome).await?;
            copy_other_objects(&copier, &state).await?;
            databases::copy_all(&copier, &original, &mut outcome).await?;
            copy_local_files(&original, &copy, &mut outcome)?;
            outcome.require_complete(self.allow_incomplete)?;
            state.write(&copier, previous.as_ref().map(|it| it.etag.as_str())).await?;
            let mut identity = copier.identity.clone();
            identity.status = Status::Copied;
            identity.copied_counter = Some(state.counter);
            identity.write(&copier.destination, Some(&etag)).await?;
            Ok(outcome)
        };
        let mut outcome = copier.supervise(Box::pin(work)).await?;
        outcome.notes.push("a copy cannot be updated once it has been started; to test a backup, copy it again and start that".to_owned());
        Ok(copier.report(&outcome, &copy.up_command, json))
    }

    /// A destination within the source's folders would be copied into itself, or deleted with the source.
    fn is_nested(&self, original: &Lake) -> bool {
        if !original.is_directory || self.destination.contains("://") {
            return false;
        }
        let destination = resolved(Path::new(&self.destination));
        let folders = [
            Some(Path::new(&self.source)),
            original.data_path.as_deref(),
            original.secrets_path.as_deref(),
        ];
        folders.into_iter().flatten().any(|folder| destination.starts_with(resolved(folder)))
    }

    /// Keeps the destination from starting until the copy is finished.
    async fn claim(
        &self,
        store: &Store,
        source: Source,
        state: &State,
    ) -> Result<Stored<Identity>> {
        let Some(Stored { value: mut identity, etag }) = Identity::read(store).await? else {
            if store.list_all("").try_next().await?.is_some() {
                return self.refuse("is not empty");
            }
            if LOCAL_STATE.iter().any(|name| Path::new(&self.destination).join(name).exists()) {
                return self.refuse("still has the platform/ or nilas.store of an earlier lake");
            }
            return Identity::new(store, Status::Copying, source)?.write(store, None).await;
        };
        let previous = State::read(store).await?.map(|it| it.value);
        if let Some(reason) = objection(&identity, previous.as_ref(), &source, state) {
            return self.refuse(reason);
        }
        if identity.location != store.root {
            return self.refuse(&format!("was written for {}", identity.location));
        }
        identity.status = Status::Copying;
        identity.source = Some(source);
        identity.write(store, Some(&etag)).await
    }

    fn refuse<T>(&self, reason: &str) -> Result<T> {
        let advice = "name a new directory or an empty prefix";
        Err(Exit::InvalidInput.because(format!(
            "nothing was copied, because {} {reason}; {advice}",
            self.destination
        )))
    }
}

/// The absolute path without links, even if its end does not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let mut result = std::env::current_dir().unwrap_or_default();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
            result = result.canonicalize().unwrap_or(result);
        }
    }
    result
}

/// Why the lake `copy` with the state `previous` must not be brought to the `state` of `source`.
fn objection(
    copy: &Identity,
    previous: Option<&State>,
    source: &Source,
    state: &State,
) -> Option<&'static str> {
    const ANOTHER: Option<&str> = Some("is another lake, or a copy of one");
    let Some(recorded) = &copy.source else { return ANOTHER };
    if recorded.location != source.location || (recorded.id.is_some() && recorded.id != source.id) {
        return ANOTHER;
    }
    let is_unused = match copy.status {
        Status::Copying => true,
        Status::Copied => previous.is_none_or(|it| Some(it.counter) == copy.copied_counter),
        Status::Active | Status::Adopting => false,
    };
    if !is_unused {
        return Some("has been started or adopted, and may have changes of its own");
    }
    let previous = previous?;
    match state.descends_from(previous) {
        Some(false) => Some("has commits that the source lacks"),
        None if recorded.id.is_none() && !state.shares_a_table_with(previous) => ANOTHER,
        _ => None,
    }
}

/// The deployments' code, and what users have put into the lake's location.
async fn copy_other_objects(copier: &Copier, state: &State) -> Result<()> {
    copier.set_step("code and other objects".to_owned());
    let default_folder = copier.destination.path("tables");
    let folders = state
        .tables_and_views()
        .flat_map(|table| table.other_folders.iter().chain([&table.location]));
    let folders = &folders.filter(|it| !is_within(it, &default_folder)).collect::<Vec<_>>();
    let copy = |name: String| async move {
        let route = copier.route_of(&name);
        if folders.iter().any(|folder| is_within(&route.to, folder)) {
            return Ok(());
        }
        unless_missing(copier.mirror(&route).await).map(drop)
    };
    let copy_folder = |folder: &str| {
        copier
            .source
            .list_all(folder)
            .map_ok(copy)
            .try_buffer_unordered(TRANSFERS_MAX)
            .try_collect::<()>()
    };
    for folder in PLATFORM_FOLDERS {
        copy_folder(folder).await?;
    }
    let mut names = copier.source.list_folder("");
    while let Some(name) = names.try_next().await? {
        if !name.ends_with('/') {
            copy(name).await?;
        } else if !MANAGED_FOLDERS.contains(&name.as_str()) {
            copy_folder(&name).await?;
        }
    }
    Ok(())
}

/// Copies secrets between directories, and notes what would be lost with the original's directory.
fn copy_local_files(original: &Lake, copy: &Lake, outcome: &mut Outcome) -> Result<()> {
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
            others.extend(
                names.take(EXAMPLES_MAX).map(|name| folder.join(name).display().to_string()),
            );
            folder.push(segment);
        }
        if !others.is_empty() {
            outcome.notes.push(format!(
                "outside {}, only files of tables are copied; check {}",
                original.location,
                others.join(", ")
            ));
        }
    }
    outcome.notes.push("keys, settings, containers' volumes, and workers' queues and state are not copied; workers start paused, and maintenance is off until you set platform.maintenance".to_owned());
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
