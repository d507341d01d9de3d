//! Starts sandboxes, Pods and Postgres servers. It knows nothing of tables or jobs.
//!
//! A [`Launcher`] turns a [`Spec`] into an [`Instance`], in the same way for every placement.

mod files;
mod images;
pub mod kubernetes;
mod nobody;
mod placement;
pub mod postgres;
pub mod sandbox;
mod spec;
mod tool;

pub use self::files::{create_private, remove_tree, unless_missing};
pub use self::images::{Image, Images};
pub use self::placement::{Handle, Instance, Launcher, Suspension, Usage};
pub use self::sandbox::snapshot::{discard_snapshot, snapshot_label};
pub use self::spec::{Mount, Spec, VOLUME_FOLDER, VOLUME_VARIABLE};
