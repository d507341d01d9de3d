//! `nilas lake`: backups, restores and moves; see docs/BACKUP.md. It works at the origins, so it needs no node.
//!
//! A copy starts from one version of the catalog's state (`catalog`), and follows it through each table's `metadata`
//! and `manifests` to its files. The `others` and the `databases` follow. The run then writes an `inventory` of all
//! these objects, which makes it a backup (`series`). A restore is the same walk, with one inventory as its `source`.
//!
//! The destination has the latest backup's objects at their own names, so that it can be started as a lake. Three rules
//! keep the earlier backups whole, wherever a run stops and whatever its source has:
//!
//! 1. An inventory names each object's content by its digest, and is written after all of them.
//! 2. Content that leaves its name is first saved under its digest (`destination`).
//! 3. Only what no inventory names is deleted, and a whole backup besides the latest always stays (`retention`).
//!
//! An adoption is the same walk with the lake as its own destination, and without an inventory.

mod adopt;
mod archive_check;
mod archives;
mod backups;
mod catalog;
mod copier;
mod copy;
mod databases;
mod destination;
mod digest;
mod identity;
mod inventory;
mod layout;
mod manifests;
mod metadata;
mod objects;
mod others;
mod paths;
mod puffin;
mod report;
mod retention;
mod series;
mod source;
mod state;
mod store;
mod survey;
mod transfer;

use clap::Subcommand;

use crate::cli::examples;
use crate::exit::{Failure, Report};

type Result<T> = std::result::Result<T, Failure>;

#[derive(Subcommand)]
pub(crate) enum LakeCommand {
    /// Copy a lake, which may be running, to a directory or bucket
    ///
    /// The copy has all tables with their history, the deployments and the databases, and shares
    /// no file with the original. Each repeat adds a backup, and transfers only what is new or
    /// damaged. From such a copy, the command restores the latest backup or the chosen one.
    #[command(verbatim_doc_comment, after_help = examples(&["lake copy lake s3://company/backup", "lake copy s3://company/backup restored", "lake copy s3://company/backup restored --at 2026-03-01T12:00Z"]))]
    Copy(copy::CopyArguments),
    /// List the backups in a copy, and check that their objects are there
    #[command(after_help = examples(&["lake backups s3://company/backup"]))]
    Backups(backups::BackupsArguments),
    /// Rewrite the paths of a lake that was copied or moved by hand
    #[command(after_help = examples(&["lake adopt s3://company/nilas"]))]
    Adopt(adopt::AdoptArguments),
}

impl LakeCommand {
    pub(crate) async fn run(self, json: bool) -> Result<Report> {
        match self {
            LakeCommand::Copy(arguments) => Box::pin(arguments.run(json)).await,
            LakeCommand::Backups(arguments) => Box::pin(arguments.run(json)).await,
            LakeCommand::Adopt(arguments) => Box::pin(arguments.run(json)).await,
        }
    }
}
