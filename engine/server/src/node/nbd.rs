//! The node's NBD listeners: claims `block.listen` and `block.unix_socket`, and shares them among the shards.
//! The connections are served in `nilas_block::nbd`.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::rc::Rc;

use nilas_block::nbd::NbdServer;
use nilas_cache::shard::Shard;
use nilas_config::{Config, UnixSocketConfig};

use super::{Node, StartError};
use crate::startup::port::{self, Reservation};
use crate::startup::socket_file::SocketFile;

/// The server, and the addresses that it holds.
pub(super) struct NbdService {
    pub(super) server: NbdServer,
    tcp: Option<Reservation>,
    socket_file: Option<SocketFile>,
}

/// What one shard accepts from.
pub(super) struct NbdListeners {
    server: NbdServer,
    tcp: Option<SocketAddr>,
    unix: Option<UnixListener>,
}

impl Node {
    /// The TCP address of its NBD server, if it has `block.listen`.
    pub fn nbd_endpoint(&self) -> Option<SocketAddr> {
        Some(self.nbd.as_ref()?.tcp.as_ref()?.address)
    }

    /// Claims the addresses, before the shards start. Does nothing without `[block]`.
    pub(super) fn claim_nbd(&mut self, config: &Config) -> Result<(), StartError> {
        let Some((own, blocks)) = config.block.as_ref().zip(self.blocks()) else { return Ok(()) };
        let tcp = own.listen.map(|address| port::reserve("block.listen", address)).transpose();
        let server = match self.live.block_acceptor() {
            Some(acceptor) => NbdServer::new(blocks.clone(), Some(acceptor), true),
            None => NbdServer::new(blocks.clone(), self.live.acceptor(), false),
        };
        self.nbd = Some(NbdService {
            server,
            tcp: tcp.map_err(|finding| StartError::Nbd(finding.to_string()))?,
            socket_file: own.unix_socket.as_ref().map(claim).transpose()?,
        });
        Ok(())
    }
}

fn claim(socket: &UnixSocketConfig) -> Result<SocketFile, StartError> {
    SocketFile::claim(socket).map_err(|cause| {
        let (path, cure) = (socket.path.display(), cause.cure().replace("server.", "block."));
        StartError::Nbd(format!("cannot listen on block.unix_socket {path}: {cause}. {cure}"))
    })
}

impl NbdService {
    /// The listeners for one more shard.
    pub(super) fn share(&self) -> io::Result<NbdListeners> {
        Ok(NbdListeners {
            server: self.server.clone(),
            tcp: self.tcp.as_ref().map(|reserved| reserved.address),
            unix: self.socket_file.as_ref().map(SocketFile::share).transpose()?,
        })
    }

    /// Takes no more connections or requests.
    pub(super) fn drain(&mut self) {
        self.socket_file = None;
        self.server.drain();
    }
}

impl NbdListeners {
    /// Accepts connections on this shard from now on.
    pub(super) fn start(self, shard: &Rc<Shard>) -> Result<(), StartError> {
        let tcp = self.tcp.map(|address| shard.reactor.listen(address));
        let unix = self.unix.map(|listener| shard.reactor.listen_unix(listener));
        for (key, listener) in [("block.listen", tcp), ("block.unix_socket", unix)] {
            let failed = |cause| StartError::Nbd(format!("cannot listen on {key}: {cause}"));
            if let Some(listener) = listener.transpose().map_err(failed)? {
                // A client whose machine has gone would keep its device from other nodes.
                listener.probe_idle_peers().map_err(failed)?;
                self.server.accept(shard, listener);
            }
        }
        Ok(())
    }
}
