//! `nilas lake copy`: decides whether the destination may be written, and runs the steps in order.
//! A destination is either empty, or an earlier copy of the same lake that has never been started.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures_util::TryStreamExt;

use super::backups::Choice;
use super::copier::Copier;
use super::destination::Destination;
use super::identity::{Identity, Original, Status};
use super::inventory::OTHER_OBJECTS;
use super::paths::is_within;
use super::report::{Outcome, supervise};
use super::series::Series;
use super::state::State;
use super::store::{Store, Stored, unless_damaged};
use super::{Result, catalog, databases, others};
use crate::exit::{Exit, Report};
use crate::up::offline::{Access, Lake};
use crate::up::variables::quoted;

/// What a start leaves in a directory. It does not work with any other lake.
const LOCAL_STATE: [&str; 2] = ["platform", "nilas.store"];

#[derive(Args)]
pub(crate) struct CopyArguments {
    /// A directory of `nilas up`, or s3://BUCKET/PREFIX
    source: String,
    /// A new directory, an empty s3://BUCKET/PREFIX, or an earlier copy that was never started
    destination: String,
    #[command(flatten)]
    choice: Choice,
    /// How long the destination keeps earlier backups [default: as in its last run, or 30d]
    #[arg(long, value_name = "DURATION", value_parser = nilas_config::parse_period)]
    keep: Option<Duration>,
    /// Finish even if some tables or databases cannot be copied
    #[arg(long)]
    allow_incomplete: bool,
}

impl CopyArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report> {
        let original = Lake::open(&self.source, Access::Read).await?;
        let (from, mut outcome) = (Store::of(&original), Outcome::default());
        let identity = Identity::read(&from).await?.map(|it| it.value);
        let identity = identity.as_ref();
        if identity.is_some_and(|it| it.status == Status::Adopting) {
            return Err(format!(
                "the adoption of {0} is unfinished; repeat `nilas lake adopt {0}`",
                self.source
            )
            .into());
        }
        let source =
            self.choice.source(from.clone(), identity, self.allow_incomplete, &mut outcome).await?;
        let origin = Original::of(&from, identity, &source.state().await?).await?;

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
        let copier = Copier::new(source, self.claim(to, origin).await?);
        let work = self.copy(&copier, &original, &copy, outcome);
        let outcome = supervise(&copier.destination, Box::pin(work)).await?;
        let start = &copy.up_command;
        let advice = if copier.source.is_live() {
            let restore = format!("nilas lake copy {} NEW_DIRECTORY", quoted(&self.destination));
            vec![
                format!("To restore it: {restore}"),
                format!("To move to it, after which it takes no more backups: {start}"),
            ]
        } else {
            vec![format!("To use it: {start}")]
        };
        Ok(outcome.report(&copier, &advice, json))
    }

    async fn copy(
        &self,
        copier: &Copier,
        original: &Lake,
        copy: &Lake,
        mut outcome: Outcome,
    ) -> Result<Outcome> {
        let destination = &copier.destination;
        let mut series = Series::read(destination).await?;
        series.describe_existing(destination, &mut outcome).await?;
        if let Some(keep) = self.keep {
            let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
            series.set_retention(destination, keep_ms, &mut outcome).await?;
        }
        destination.set_step("listing the source");
        copier.source.load().await?;

        let previous = series.latest.as_ref();
        let (state, mut groups) = catalog::copy_tables(copier, previous, &mut outcome).await?;
        let objects = others::copy_objects(copier, &state, &groups, &mut outcome).await?;
        groups.insert(OTHER_OBJECTS.to_owned(), objects);
        groups.extend(databases::copy_all(copier, original, previous, &mut outcome).await?);
        outcome.require_complete(self.allow_incomplete)?;
        others::copy_local_files(original, copy, &mut outcome)?;
        series.finish(destination, state, groups, &mut outcome).await?;
        Ok(outcome)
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
    async fn claim(&self, store: Store, original: Original) -> Result<Destination> {
        let Some(Stored { value: mut identity, etag }) = Identity::read(&store).await? else {
            if store.list_all("").try_next().await?.is_some() {
                return self.refuse("is not empty");
            }
            if LOCAL_STATE.iter().any(|name| Path::new(&self.destination).join(name).exists()) {
                return self.refuse("still has the platform/ or nilas.store of an earlier lake");
            }
            let mut identity = Identity::new(&store, Status::Copying, original)?;
            identity.inventory = Some(0);
            return Destination::claim(store, identity, None).await;
        };
        if !identity.source.as_ref().is_some_and(|recorded| recorded.may_be(&original)) {
            return self.refuse(match identity.status {
                Status::Active => "holds a lake that has been started, and is never overwritten",
                _ => "is a copy of another lake",
            });
        }
        let state = unless_damaged(State::read(&store).await)?.flatten();
        if !identity.is_unused(state.as_ref().map(|it| &it.value)) {
            return self.refuse("has been started or adopted, and may have changes of its own");
        }
        if identity.location != store.root {
            return self.refuse(&format!("was written for {}", identity.location));
        }
        identity.status = Status::Copying;
        identity.source = Some(original);
        Destination::claim(store, identity, Some(etag)).await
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
