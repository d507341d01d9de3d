//! A TCP proxy that puts a [`Link`] in front of a real origin: it delays the start of each request,
//! and limits each connection's rate in both directions. It can also hold back the uploads under
//! one path, which keeps their keys dirty. It does not parse HTTP: a request starts with the first
//! bytes after a response, which is exact for clients that do not pipeline.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use crate::error::{Doing, Result};
use crate::link::{Link, pause_until};

/// Bytes forwarded at once, and so the granularity of the rate.
const PIECE_BYTES: usize = 256 << 10;
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running proxy. Dropping it closes its listener.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    origin: SocketAddr,
    link: Link,
    /// How the request line of a watched upload starts.
    watched: String,
    clock: Clock,
    is_holding: AtomicBool,
    is_closed: AtomicBool,
    last_upload_at: AtomicU64,
}

/// What the two directions of a connection tell each other.
#[derive(Default)]
struct Turn {
    is_request_open: AtomicBool,
    is_watched: AtomicBool,
}

impl Proxy {
    /// Starts it on a free port. PUTs whose path starts with `watched_path` are watched.
    pub(super) fn start(origin: SocketAddr, link: Link, watched_path: &str) -> Result<Proxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).doing("binding the proxy")?;
        let address = listener.local_addr().doing("reading the proxy's address")?;
        let shared = Arc::new(Shared {
            origin,
            link,
            watched: format!("PUT {watched_path}"),
            clock: Clock::system(),
            is_holding: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            last_upload_at: AtomicU64::new(0),
        });
        let proxy = Proxy { address, shared: Arc::clone(&shared) };
        std::thread::spawn(move || {
            let clients = listener.incoming().take_while(|_| !shared.is_closed.load(SeqCst));
            for client in clients.flatten() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || shared.serve(&client));
            }
        });
        Ok(proxy)
    }

    /// While this is set, no watched upload starts.
    pub(super) fn hold_uploads(&self, is_holding: bool) {
        self.shared.is_holding.store(is_holding, SeqCst);
    }

    /// When the origin last accepted a watched upload.
    pub(super) fn last_upload_at(&self) -> Monotonic {
        Monotonic(self.shared.last_upload_at.load(SeqCst))
    }

    /// The time on the clock of [`Proxy::last_upload_at`].
    pub(super) fn now(&self) -> Monotonic {
        self.shared.clock.now()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.hold_uploads(false);
        self.shared.is_closed.store(true, SeqCst);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let (origin, turn) = (TcpStream::connect(self.origin)?, Turn::default());
        client.set_nodelay(true)?;
        origin.set_nodelay(true)?;
        std::thread::scope(|scope| {
            scope.spawn(|| self.forward(client, &origin, |it| self.starts_request(it, &turn)));
            self.forward(&origin, client, |piece| self.starts_response(piece, &turn));
        });
        Ok(())
    }

    /// Copies one direction until it ends. The rate counts from the start of each message, so an
    /// idle connection saves up no credit.
    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, starts: impl Fn(&[u8]) -> bool) {
        let (mut buffer, mut began, mut bytes) = (vec![0; PIECE_BYTES], self.clock.now(), 0);
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if starts(&buffer[..count]) {
                (began, bytes) = (self.clock.now(), 0);
            }
            bytes += count as u64;
            self.link.pace(&self.clock, began, bytes);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    }

    /// Whether `piece` starts a request. If so, this returns when the request may proceed.
    fn starts_request(&self, piece: &[u8], turn: &Turn) -> bool {
        if turn.is_request_open.swap(true, SeqCst) {
            return false;
        }
        let is_watched = piece.starts_with(self.watched.as_bytes());
        turn.is_watched.store(is_watched, SeqCst);
        pause_until(&self.clock, self.link.first_byte_at(&self.clock));
        while is_watched && self.is_holding.load(SeqCst) {
            std::thread::park_timeout(HOLD_POLL_INTERVAL);
        }
        true
    }

    fn starts_response(&self, piece: &[u8], turn: &Turn) -> bool {
        if piece.starts_with(b"HTTP/1.1 100") || !turn.is_request_open.swap(false, SeqCst) {
            return false;
        }
        if turn.is_watched.load(SeqCst) && piece.starts_with(b"HTTP/1.1 200") {
            self.last_upload_at.fetch_max(self.clock.now().0, SeqCst);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_pays_the_latency_and_both_directions_pay_the_rate() {
        let message = |start: &str| [start.as_bytes(), &[0; 200_000]].concat();
        let (request, response) = (message("PUT /watched/a"), message("HTTP/1.1 200"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let link = Link { latency_ms: 30, connection_rate: Some(10_000_000) };
        let proxy = Proxy::start(listener.local_addr().unwrap(), link, "/watched/").unwrap();
        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut origin, _) = listener.accept().unwrap();
        let transfer = |from: &mut TcpStream, to: &mut TcpStream, bytes: &[u8]| {
            let (began, mut received) = (proxy.now(), vec![0; bytes.len()]);
            std::thread::scope(|scope| {
                scope.spawn(|| from.write_all(bytes).unwrap());
                to.read_exact(&mut received).unwrap();
            });
            assert_eq!(received, bytes);
            proxy.now().since(began)
        };
        for _ in 0..2 {
            assert!(transfer(&mut client, &mut origin, &request) >= Duration::from_millis(50));
            let requested_at = proxy.now();
            assert!(transfer(&mut origin, &mut client, &response) >= Duration::from_millis(20));
            assert!(proxy.last_upload_at() >= requested_at);
        }
    }
}
