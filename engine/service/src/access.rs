//! Clients' credentials: `roster` has those in force, and `door` replaces them while a process runs.
//! `scope` and `limits` restrict what each may do. Short-lived ones from the catalog proxy are in `session`.

mod door;
mod limits;
mod roster;
mod scope;
mod session;
mod terms;

pub use door::{AccessDoor, AccessView};
pub use limits::{Account, LimitNumbers, Limits};
pub use roster::{Grant, Roster, Unproven};
pub use scope::{KeysInBody, Mode, Scope, is_administrative};
pub use session::{Session, SessionIssuer};
