//! Compares all inventories of a destination with its listing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::Result;
use super::digest::Digest;
use super::inventory::{self, Inventory, PAGES, version_name};
use super::layout::without_empty_segments;
use super::objects::Objects;
use super::report::summary;
use super::store::{Store, is_damage, missing};
use super::transfer::TRANSFERS_MAX;

/// What each page says, without its entries, since there may be many inventories.
pub(super) struct Survey(BTreeMap<Digest, Page>);

struct Page {
    /// Why it cannot be read.
    damage: Option<String>,
    /// The names of its objects that are gone.
    lost: Vec<Rc<str>>,
    /// The watched objects that it needs.
    needs: Vec<Rc<str>>,
}

impl Survey {
    /// Reads each page once. `watched` are the objects that [`Survey::needs`] reports.
    pub(super) async fn read(
        store: &Store,
        objects: &Objects,
        watched: &BTreeSet<Rc<str>>,
    ) -> Result<Survey> {
        let read = async |id: Digest| {
            let mut page = Page { damage: None, lost: Vec::new(), needs: Vec::new() };
            let entries = match inventory::read_page(store, PAGES, id).await {
                Ok(entries) => entries,
                Err(failure) if is_damage(&failure) => {
                    return Ok((id, Page { damage: Some(failure.message), ..page }));
                }
                Err(failure) => return Err(failure),
            };
            for entry in entries {
                objects.learn(&entry);
                let others =
                    [Some(version_name(entry.digest)), without_empty_segments(&entry.name)];
                let places = others.iter().flatten().map(String::as_str).chain([&*entry.name]);
                page.needs.extend(places.filter_map(|name| watched.get(name).cloned()));
                if !objects.may_hold(&entry) {
                    page.lost.push(entry.name);
                }
            }
            Ok((id, page))
        };
        let names = objects.names();
        let ids = names.iter().filter_map(|name| inventory::page_id(PAGES, name));
        let pages = stream::iter(ids).map(read).buffer_unordered(TRANSFERS_MAX);
        Ok(Survey(pages.try_collect().await?))
    }

    /// Why it is unknown which objects the inventory names.
    pub(super) fn unreadable_page(&self, store: &Store, inventory: &Inventory) -> Option<String> {
        inventory.groups.values().flatten().find_map(|id| match self.0.get(id) {
            Some(page) => page.damage.clone(),
            None => Some(missing(&store.path(&inventory::page_name(PAGES, *id))).message),
        })
    }

    /// Why the backup cannot be restored in full.
    pub(super) fn damage(&self, store: &Store, inventory: &Inventory) -> Option<String> {
        self.unreadable_page(store, inventory)
            .or_else(|| summary("objects are lost", self.pages(inventory).flat_map(|it| &it.lost)))
    }

    pub(super) fn needs(&self, inventory: &Inventory) -> impl Iterator<Item = &Rc<str>> {
        self.pages(inventory).flat_map(|page| &page.needs)
    }

    fn pages(&self, inventory: &Inventory) -> impl Iterator<Item = &Page> {
        inventory.groups.values().flatten().filter_map(|id| self.0.get(id))
    }
}
