//! What version 2 adds to a head: the layout that the device belongs to, its writers, and its relations by cloning.
//! Release 28b3ed13 refuses such a head, so it cannot delete what a clone needs or take the device from its layout.
//! A device of that release keeps version 1 until a command needs one of these fields.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Folder, Head, ObjectId, check_name};

/// How many clients may have a device open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Writers {
    /// One at a time, with any number of connections that it opens together.
    #[default]
    One,
    /// Any number, which must coordinate their writes themselves.
    Many,
}

impl fmt::Display for Writers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Writers::One => "one",
            Writers::Many => "many",
        })
    }
}

impl FromStr for Writers {
    type Err = String;

    fn from_str(text: &str) -> Result<Writers, String> {
        match text {
            "one" => Ok(Writers::One),
            "many" => Ok(Writers::Many),
            _ => Err(format!("{text:?} is not a number of writers; write one or many")),
        }
    }
}

/// See the module. The order of the fields is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// The ID of the write-back layout that has the device's log.
    pub(crate) layout: u64,
    pub(crate) writers: Writers,
    /// The devices whose objects a clone shares. Each is a clone of the one before it, and the last is its source.
    pub(crate) ancestors: Vec<Ancestor>,
    pub(crate) holds: Vec<Hold>,
}

/// A snapshot that a device descends from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ancestor {
    pub(crate) device: String,
    pub(crate) snapshot: String,
    pub(crate) incarnation: u64,
    /// Its epoch when it was cloned. A clone begins after that, so an object's ID says whose it is.
    pub(crate) epoch: u32,
}

/// A snapshot of this device, and a device that is, was or is about to be a clone of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) snapshot: String,
    pub(crate) clone: String,
}

impl Extension {
    /// That of a device without relations.
    pub(crate) fn new(layout: u64, writers: Writers) -> Extension {
        Extension { layout, writers, ancestors: Vec::new(), holds: Vec::new() }
    }

    /// The names become parts of keys, so they must be valid.
    pub(super) fn is_valid(&self, head: &Head) -> bool {
        let ancestors = self.ancestors.iter().map(|ancestor| &ancestor.device);
        let mut names = ancestors.chain(self.holds.iter().map(|hold| &hold.clone));
        let epochs = self.ancestors.iter().map(|ancestor| ancestor.epoch).chain([head.epoch]);
        names.all(|name| check_name(name).is_ok()) && epochs.is_sorted()
    }
}

/// The folders that hold a device's packs and map parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// Each with the last epoch whose objects it holds, in ascending order.
    inherited: Vec<(u32, Folder)>,
    pub(crate) own: Folder,
}

impl Lineage {
    pub(crate) fn new(
        prefix: &str,
        name: &str,
        head: &Head,
        extension: Option<&Extension>,
    ) -> Lineage {
        let ancestors = extension.iter().flat_map(|extension| &extension.ancestors);
        let inherited =
            ancestors.map(|it| (it.epoch, Folder::new(prefix, &it.device, it.incarnation)));
        Lineage { inherited: inherited.collect(), own: Folder::new(prefix, name, head.incarnation) }
    }

    /// That of a device that is no clone.
    pub fn alone(own: Folder) -> Lineage {
        Lineage { inherited: Vec::new(), own }
    }

    pub(crate) fn folder(&self, id: ObjectId) -> &Folder {
        let holder = self.inherited.iter().find(|(epoch, _)| id.epoch() <= *epoch);
        holder.map_or(&self.own, |(_, folder)| folder)
    }

    pub(crate) fn pack_key(&self, id: ObjectId) -> String {
        self.folder(id).pack_key(id)
    }

    pub(crate) fn is_inherited(&self, id: ObjectId) -> bool {
        self.inherited.last().is_some_and(|(epoch, _)| id.epoch() <= *epoch)
    }
}
