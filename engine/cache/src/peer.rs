//! The peer listener, and the tasks that keep a node in its cluster. `serve` handles other nodes' reads. `outbound`
//! sends this node's gossip and events, `inbound` receives those of others, and `apply` makes them take effect.
//! `upkeep` runs the timers.

mod apply;
mod inbound;
mod outbound;
mod respond;
mod serve;
mod upkeep;

pub(crate) use upkeep::upkeep;

use std::rc::Rc;
use std::time::Duration;

use nilas_net::peer::Purpose;
use nilas_shards::{Listener, Socket};

use crate::cluster::handshake::{self, handshake_time};
use crate::cluster::refusal::{self, LinkError};
use crate::metrics::Failure;
use crate::shard::Shard;

/// Connections of one shard that have not completed their handshake. More wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 256;
/// The pause after a failed accept, such as for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(10);

/// Accepts peer connections for as long as the shard runs.
pub(crate) async fn accept(shard: Rc<Shard>, mut listener: Listener) {
    let handshakes = Rc::new(());
    loop {
        while Rc::strong_count(&handshakes) > HANDSHAKES_MAX {
            shard.reactor.sleep(ACCEPT_RETRY).await;
        }
        let Ok(socket) = listener.accept().await else {
            shard.counters.failure(Failure::Internal);
            shard.reactor.sleep(ACCEPT_RETRY).await;
            continue;
        };
        let (serving, place) = (Rc::clone(&shard), Rc::clone(&handshakes));
        shard.spawn_caller(async move {
            let address = socket.peer().map(|peer| peer.to_string()).unwrap_or_default();
            if let Err(error) = connection(&serving, socket, place).await {
                refusal::report(&serving, &address, &error);
            }
        });
    }
}

async fn connection(shard: &Rc<Shard>, socket: Socket, place: Rc<()>) -> Result<(), LinkError> {
    let cluster = &shard.member().shared;
    let accepting = handshake::accept(shard, socket);
    let (link, hello) = shard.reactor.timeout(handshake_time(cluster), accepting).await??;
    drop(place);
    match hello.purpose {
        Purpose::Join => handshake::resume(cluster, &link, Purpose::Join, None).await,
        Purpose::Control => inbound::receive(shard, &link, hello.incarnation).await,
        Purpose::Data => {
            Err(serve::serve(shard, &link, Duration::from_millis(hello.timeout_ms.into())).await)
        }
    }
}
