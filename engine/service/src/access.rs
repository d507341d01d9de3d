//! Clients' credentials: `roster` has those in force, and `door` replaces them while a process runs.
//! `scope` and `limits` restrict what each may do. Short-lived ones are in `session` and `scoped`.

mod acl;
mod door;
mod exchange;
mod indirect;
mod limits;
mod parent;
mod roster;
mod scope;
mod scoped;
mod session;
mod system;
mod table;
mod terms;

pub use door::{AccessDoor, AccessView};
pub use exchange::{EXCHANGE_BYTES_MAX, EXCHANGE_QUERY, ExchangeKey, ExchangeRequest};
pub use limits::{Account, LimitNumbers, Limits};
pub use parent::Parent;
pub use roster::{Grant, Roster, Unproven};
pub use scope::{KeysInBody, Mode, Scope, is_administrative, lists};
pub(crate) use scoped::ScopeError;
pub use scoped::{PrefixGrant, ScopedSession, bearer_string, is_scoped_token};
pub use session::{Session, SessionIssuer, is_issued_token};
pub use system::{SYSTEM_NAMESPACE, SystemFolders};
pub use table::TableChecks;
pub(crate) use table::VendedTable;
