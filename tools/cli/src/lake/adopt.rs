//! `nilas lake adopt`: makes a lake that was copied or moved by hand independent of its former location.
//! It rewrites files in place and writes nowhere else. Paths that are already new stay, so it can be repeated.

use clap::Args;
use futures_util::TryStreamExt;
use serde_json::json;

use super::backups::latest_number;
use super::copier::Copier;
use super::destination::Destination;
use super::identity::{Identity, Original, Status};
use super::report::{Outcome, supervise};
use super::series::Series;
use super::source::Source;
use super::state::State;
use super::store::{Condition, Store};
use super::{Result, catalog, databases};
use crate::exit::Report;
use crate::output::{escape, json_text};
use crate::up::offline::{Access, Lake};

/// The prefixes of objects that name the original's paths, directory or Pods.
/// The write-back layout stays, because the store of a refused start has already seen it.
const NOT_INHERITED: [&str; 3] =
    ["_nilas/catalog.history/", "_nilas/owner.json", "_nilas/installation.json"];

#[derive(Args)]
pub(crate) struct AdoptArguments {
    /// Where the lake is now: s3://BUCKET/PREFIX, or a directory of `nilas up`
    lake: String,
    /// Finish even if some tables cannot be read, and remove those from the catalog
    #[arg(long)]
    allow_incomplete: bool,
}

impl AdoptArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report> {
        let lake = Lake::open(&self.lake, Access::Change).await?;
        let store = Store::of(&lake);
        let (found, etag) = Identity::read(&store).await?.map(|it| (it.value, it.etag)).unzip();
        if let Some(identity) = &found
            && identity.status == Status::Copying
            && identity.location == store.root
        {
            let mut notes = give_up_copy(store, identity.clone(), etag).await?.notes;
            notes.insert(
                0,
                "the unfinished copy was given up, and the last complete one counts".to_owned(),
            );
            return Ok(without_rewriting(&lake, &notes, json));
        }
        let state = State::require(&store).await?;
        let original = Original::of(&store, found.as_ref(), &state.value).await?;
        let is_in_place = original.location == store.root;
        let identity = match found {
            Some(identity) if identity.status == Status::Adopting && is_in_place => identity,
            Some(Identity { status: Status::Adopting, location, .. }) => {
                return Err(format!("it was copied during an adoption; finish `nilas lake adopt {location}`, and copy it again").into());
            }
            Some(Identity { status: Status::Copying, inventory: Some(_), .. }) => {
                return Err(format!("it was copied during an unfinished `nilas lake copy`, and mixes two backups; restore one with `nilas lake copy {} DESTINATION`", self.lake).into());
            }
            _ if is_in_place => {
                let notes = ["its paths were written for this location".to_owned()];
                return Ok(without_rewriting(&lake, &notes, json));
            }
            _ => Identity::new(&store, Status::Adopting, original)?,
        };
        let destination = Destination::claim(store.clone(), identity, etag).await?;
        let copier = Copier::new(Source::lake(store), destination);
        let work = Box::pin(self.adopt(&copier, state.etag));
        let outcome = supervise(&copier.destination, work).await?;
        Ok(outcome.report(&copier, &[format!("To use it: {}", lake.up_command)], json))
    }

    async fn adopt(&self, copier: &Copier, state_etag: String) -> Result<Outcome> {
        let (destination, mut outcome) = (&copier.destination, Outcome::default());
        let store = &destination.store;
        destination.objects.load(store).await?;
        copier.source.load().await?;
        let (state, _) = catalog::copy_tables(copier, None, &mut outcome).await?;
        databases::adopt_all(copier, &mut outcome).await?;
        outcome.require_complete(self.allow_incomplete)?;
        destination.confirm().await?;
        state.write(store, &Condition::Etag(state_etag)).await?;
        for prefix in NOT_INHERITED {
            let mut listing = store.list_all(prefix);
            while let Some(listed) = listing.try_next().await? {
                store.delete(&listed.name).await?;
            }
        }
        let mut identity = destination.identity();
        identity.status = Status::Active;
        destination.set_identity(identity).await?;
        Ok(outcome)
    }
}

async fn give_up_copy(
    store: Store,
    mut identity: Identity,
    etag: Option<String>,
) -> Result<Outcome> {
    if latest_number(&store, Some(&identity)).await?.is_none() {
        // A release without inventories wrote the state last, and deleted nothing.
        identity.status = Status::Copied;
        identity.copied_counter = Some(State::require(&store).await?.value.counter);
        identity.for_new_run()?.write(&store, etag).await?;
        return Ok(Outcome::default());
    }
    let destination = Destination::claim(store, identity, etag).await?;
    let work = async {
        let mut outcome = Outcome::default();
        Series::read(&destination).await?.roll_back(&destination, &mut outcome).await?;
        Ok(outcome)
    };
    supervise(&destination, Box::pin(work)).await
}

fn without_rewriting(lake: &Lake, notes: &[String], json: bool) -> Report {
    if json {
        let report = json!({"location": lake.location, "files_written": 0, "notes": notes});
        return json_text(&report).into();
    }
    let (notes, command) = (escape(&notes.join("; ")), escape(&lake.up_command));
    format!("Nothing had to be rewritten: {notes}\nTo use it: {command}").into()
}
