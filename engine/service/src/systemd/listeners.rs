//! Keeps listening sockets open across a restart, in systemd's file descriptor store. Connections then wait in the
//! sockets' queues instead of being refused. systemd passes the sockets to the next process after `systemctl restart`
//! and after a crash, and closes them when the unit stops.
//!
//! A process removes the sockets from the store first of all, and stores them again once it serves. So a start that
//! fails in any way closes them, and clients never wait for a node that systemd restarts in vain.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::notify;

/// What a socket listens for. Sockets of different ports have different options, so they are never exchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    S3,
    CatalogProxy,
}

impl Port {
    const ALL: [Port; 2] = [Port::S3, Port::CatalogProxy];

    /// The name in the store, which the next release must know too.
    fn name(self) -> &'static str {
        match self {
            Port::S3 => "nilas-s3",
            Port::CatalogProxy => "nilas-catalog-proxy",
        }
    }
}

/// The listeners of a starting process. Clones share them. The default has inherited none, and stores none.
#[derive(Clone, Debug, Default)]
pub struct KeptListeners(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// From the previous process, and not in use yet.
    inherited: Vec<Kept>,
    /// Duplicates of the sockets in use.
    used: Vec<Kept>,
    /// How many sockets the store takes.
    stored_max: usize,
}

#[derive(Debug)]
struct Kept {
    port: Port,
    address: SocketAddr,
    socket: TcpListener,
}

impl KeptListeners {
    /// Takes the previous process's sockets out of the store.
    pub fn inherit() -> KeptListeners {
        let descriptors = nilas_shards::take_inherited_descriptors().into_iter();
        let inherited: Vec<Kept> = descriptors
            .filter_map(|(name, descriptor)| {
                let port = Port::ALL.into_iter().find(|port| port.name() == name)?;
                let socket = TcpListener::from(descriptor);
                Some(Kept { port, address: socket.local_addr().ok()?, socket })
            })
            .collect();
        for port in Port::ALL {
            if inherited.iter().any(|kept| kept.port == port) {
                notify(&format!("FDSTOREREMOVE=1\nFDNAME={}", port.name()), None);
            }
        }
        let stored_max = std::env::var("FDSTORE").ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        KeptListeners(Arc::new(Mutex::new(State { inherited, used: Vec::new(), stored_max })))
    }

    /// Closes the inherited sockets that are not `wanted`. They could be in the way of a changed address.
    pub fn retain(&self, wanted: &[(Port, SocketAddr)]) {
        self.state().inherited.retain(|kept| wanted.contains(&(kept.port, kept.address)));
    }

    /// Whether an inherited socket listens on `address`.
    pub fn has(&self, address: SocketAddr) -> bool {
        self.state().inherited.iter().any(|kept| kept.address == address)
    }

    /// Returns all inherited sockets of an address, and further ones from `bind` until there are `count_min`. The caller
    /// must accept from each, because the kernel spreads connections over all of them.
    pub fn listen(
        &self,
        port: Port,
        mut address: SocketAddr,
        count_min: usize,
        bind: fn(SocketAddr) -> io::Result<TcpListener>,
    ) -> io::Result<Vec<TcpListener>> {
        let mut state = self.state();
        let inherited =
            state.inherited.extract_if(.., |it| it.port == port && it.address == address);
        let mut sockets: Vec<TcpListener> = inherited.map(|kept| kept.socket).collect();
        while sockets.len() < count_min {
            let socket = bind(address)?;
            // The first socket resolves port 0.
            address = socket.local_addr()?;
            sockets.push(socket);
        }
        for socket in &sockets {
            state.used.push(Kept { port, address, socket: socket.try_clone()? });
        }
        Ok(sockets)
    }

    /// Ends the start. Stores the sockets in use if that `is_wanted` and the store takes them all, and returns whether
    /// it did. A stored socket must never be changed so that it refuses connections.
    pub fn finish(&self, is_wanted: bool) -> bool {
        let State { used, stored_max, .. } = std::mem::take(&mut *self.state());
        if !is_wanted || used.len() > stored_max {
            return false;
        }
        for kept in used {
            notify(&format!("FDSTORE=1\nFDNAME={}", kept.port.name()), Some(kept.socket.as_fd()));
        }
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
