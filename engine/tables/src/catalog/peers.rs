//! Commit hints between the members of a cluster. A hint from the admin port, the catalog proxy or a quick poll goes
//! to every member. A hint from a member is applied and goes no further.

use std::sync::OnceLock;

use nilas_cache::cluster::{Cluster, Place};
use nilas_iceberg::catalog::{Namespace, TableName};
use nilas_net::peer::Hint;
use tokio::sync::mpsc;

use super::Catalogs;

/// Clients choose table names, and a hint must fit into one frame. Members find a longer name at their next poll.
const NAME_BYTES_MAX: usize = 4096;

pub(super) fn send(cluster: &Cluster, catalog: &str, table: &TableName) {
    let levels = table.namespace.0.iter().map(|level| level.len() + 1);
    if catalog.len() + levels.sum::<usize>() + table.name.len() <= NAME_BYTES_MAX {
        cluster.send_hint(&Hint {
            catalog: catalog.to_owned(),
            namespace: table.namespace.0.clone(),
            table: table.name.clone(),
        });
    }
}

pub(super) fn place(cluster: &OnceLock<Cluster>) -> Place {
    cluster.get().map_or(Place::ALONE, Cluster::place)
}

/// A hint for a catalog that this node does not have is ignored.
pub(super) async fn receive(catalogs: Catalogs, mut hints: mpsc::Receiver<Hint>) {
    while let Some(Hint { catalog, namespace, table }) = hints.recv().await {
        catalogs.hint_locally(&catalog, TableName { namespace: Namespace(namespace), name: table });
    }
}
