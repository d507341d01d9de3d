//! The simulated network: listeners, streams, and the packets in flight between them. The seed
//! determines delays and how sends are split into packets. As in TCP, each direction preserves
//! order.

mod link;
mod packet;
mod release;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Clock, Monotonic, Rng};

use super::condition::NetworkCondition;
use super::stream::{Reader, Stream, Writer};
use super::trace::{Trace, hash_bytes};
use crate::io::endpoint::{Delivery, EndpointKey};
use crate::ring::{Completion, Outcome, Token};
use crate::sys::provided::BufferPool;
use link::Links;
use packet::{Packet, ScheduledPacket};

/// The shortest delay between two sockets.
const DELAY_US_MIN: u64 = 20;
/// Receives that one socket completes per round, so that it cannot starve the others.
const HEADS_PER_ROUND_MAX: usize = 4;
/// Connections that wait for a listener; more are refused.
const BACKLOG_MAX: usize = 1024;
/// The first ephemeral port.
const PORT_FIRST: u16 = 10_000;

pub(super) struct Network {
    pub(super) trace: Trace,
    pub(super) condition: NetworkCondition,
    pub(super) zero_copy_bytes_min: Option<usize>,
    releases: release::Releases,
    clock: Clock,
    rng: Rng,
    sockets: BTreeMap<EndpointKey, Socket>,
    listeners: BTreeSet<EndpointKey>,
    links: Links,
    next_key: i32,
    next_port: u16,
    in_flight: BinaryHeap<Reverse<ScheduledPacket>>,
    sequence: u64,
    rings: Vec<RingState>,
}

pub(super) enum Socket {
    Listener(Listener),
    Stream(Box<Stream>),
}

pub(super) struct Listener {
    ring: usize,
    pub(super) address: SocketAddr,
    backlog: VecDeque<EndpointKey>,
    acceptor: Option<Token>,
}

struct RingState {
    /// The address of its host, if it has one.
    ip: Option<IpAddr>,
    sockets: BTreeSet<EndpointKey>,
    heads: Rc<BufferPool>,
    ready: Vec<Ready>,
    /// Sockets that may have more data in the next turn.
    again: VecDeque<EndpointKey>,
}

/// A pending completion. Its endpoint, if any, is created when the ring takes it.
pub(super) enum Ready {
    Done(Completion),
    Accepted { token: Token, socket: EndpointKey },
    Connected { token: Token, socket: EndpointKey },
}

impl Network {
    pub(super) fn new(rng: Rng, clock: Clock) -> Network {
        Network {
            trace: Trace::new(clock.clone()),
            condition: NetworkCondition::default(),
            zero_copy_bytes_min: None,
            releases: BTreeMap::new(),
            clock,
            rng,
            sockets: BTreeMap::new(),
            listeners: BTreeSet::new(),
            links: Links::default(),
            next_key: 0,
            next_port: PORT_FIRST,
            in_flight: BinaryHeap::new(),
            sequence: 0,
            rings: Vec::new(),
        }
    }

    pub(super) fn add_ring(&mut self, heads: Rc<BufferPool>, ip: Option<IpAddr>) -> usize {
        let (sockets, ready, again) = Default::default();
        self.rings.push(RingState { ip, sockets, heads, ready, again });
        self.rings.len() - 1
    }

    /// Cancels the pending connects of a closing ring, which belong to no socket yet.
    pub(super) fn end_connects(&mut self, ring: usize) {
        let mut ended = self.links.take_connects(ring, |_| true);
        self.in_flight.retain(|Reverse(in_flight)| match in_flight.packet {
            Packet::Connect { ring: of, token, .. } if of == ring => {
                ended.push(token);
                false
            }
            _ => true,
        });
        for token in ended {
            let cancelled = io::Error::from_raw_os_error(libc::ECANCELED);
            self.complete(ring, token, Outcome::Connected(Err(cancelled)));
        }
    }

    /// Closes all sockets of a ring that has ended, as the kernel does when a process exits.
    pub(super) fn remove_ring(&mut self, ring: usize) {
        let state = &mut self.rings[ring];
        state.ready.clear();
        state.again.clear();
        std::mem::take(&mut state.sockets).into_iter().for_each(|key| self.close(key));
    }

    pub(super) fn socket(&self, key: EndpointKey) -> Option<&Socket> {
        self.sockets.get(&key)
    }

    pub(super) fn listen(
        &mut self,
        ring: usize,
        mut address: SocketAddr,
    ) -> (EndpointKey, SocketAddr) {
        if address.port() == 0 {
            address.set_port(self.take_port());
        }
        let listener = Listener { ring, address, backlog: VecDeque::new(), acceptor: None };
        let key = self.add_socket(ring, Socket::Listener(listener));
        self.listeners.insert(key);
        (key, address)
    }

    pub(super) fn accept(&mut self, token: Token, listener: EndpointKey) {
        self.listener(listener).acceptor = Some(token);
        self.deliver_connections(listener);
    }

    pub(super) fn connect(&mut self, ring: usize, token: Token, address: SocketAddr) {
        let latency = self.rings[ring].ip.map(|ip| self.links.latency((ip, address.ip())));
        let at = match self.links.instant == Some(address.ip()) {
            true => self.clock.now(),
            false => self.arrival().after(2 * latency.unwrap_or_default()),
        };
        self.schedule(at, Packet::Connect { ring, token, address });
    }

    pub(super) fn read(&mut self, key: EndpointKey, reader: Reader) {
        let stream = self.stream(key).expect("open while it has operations");
        assert!(stream.reader.replace(reader).is_none(), "one receive at a time");
        self.deliver_bytes(key);
    }

    pub(super) fn write(&mut self, key: EndpointKey, writer: Writer) {
        let stream = self.stream(key).expect("open while it has operations");
        assert!(stream.writer.replace(writer).is_none(), "one send at a time");
        self.flush_writer(key);
    }

    pub(super) fn complete(&mut self, ring: usize, token: Token, outcome: Outcome) {
        self.rings[ring].ready.push(Ready::Done(Completion { token, outcome, more: false }));
    }

    /// Cancels the operation with this token, if it is waiting.
    pub(super) fn cancel(&mut self, ring: usize, token: Token) {
        let cancelled = || io::Error::from_raw_os_error(libc::ECANCELED);
        let mut keys = self.rings[ring].sockets.iter();
        let outcome = keys.find_map(|key| match self.sockets.get_mut(key)? {
            Socket::Stream(stream) => stream.cancel(token),
            Socket::Listener(listener) => {
                let acceptor = listener.acceptor.take_if(|acceptor| *acceptor == token);
                acceptor.map(|_| Outcome::Accepted(Err(cancelled())))
            }
        });
        let outcome = outcome.or_else(|| {
            let held = self.links.take_connects(ring, |held| held == token);
            held.first().map(|_| Outcome::Connected(Err(cancelled())))
        });
        if let Some(outcome) = outcome {
            self.complete(ring, token, outcome);
        }
    }

    pub(super) fn shut(&mut self, key: EndpointKey) {
        let Some(stream) = self.stream(key) else { return };
        if !std::mem::replace(&mut stream.shut, true) {
            let other = stream.other;
            self.send_to(other, Packet::End { to: other });
            // A send in progress fails, as on a real socket.
            self.flush_writer(key);
        }
    }

    pub(super) fn end_reading(&mut self, key: EndpointKey) {
        if let Some(stream) = self.stream(key) {
            stream.ended = true;
            self.deliver_bytes(key);
        }
    }

    pub(super) fn close(&mut self, key: EndpointKey) {
        self.trace.note("close", key.0 as u64, 0);
        match self.sockets.remove(&key) {
            Some(Socket::Stream(stream)) => {
                self.rings[stream.ring].sockets.remove(&key);
                let to = stream.other;
                // As in TCP, closing with unread data resets the connection.
                let is_orderly = stream.arrived.is_empty() && !stream.resets_on_close;
                let packet = if is_orderly { Packet::End { to } } else { Packet::Reset { to } };
                self.send_to(to, packet);
            }
            Some(Socket::Listener(listener)) => {
                self.rings[listener.ring].sockets.remove(&key);
                self.listeners.remove(&key);
                for waiting in listener.backlog {
                    self.close(waiting);
                }
            }
            None => {}
        }
    }

    pub(super) fn reset_on_close(&mut self, key: EndpointKey) {
        if let Some(stream) = self.stream(key) {
            stream.resets_on_close = true;
        }
    }

    /// A stream's delivery progress. If the peer has closed, its window is unknown and is reported
    /// as the configured size.
    pub(super) fn delivery(&mut self, key: EndpointKey) -> Option<Delivery> {
        let &mut Stream { taken_bytes, reset, other, .. } = self.stream(key)?;
        let window_bytes = self.condition.window_bytes;
        let open_bytes =
            self.stream(other).map_or(window_bytes, |it| it.window_bytes(window_bytes));
        Some(Delivery {
            acknowledged_bytes: taken_bytes,
            window_bytes: open_bytes as u64,
            is_reset: reset,
        })
    }

    /// Takes a ring's completions since the last call.
    pub(super) fn take_ready(&mut self, ring: usize) -> Vec<Ready> {
        for key in std::mem::take(&mut self.rings[ring].again) {
            self.deliver_bytes(key);
        }
        std::mem::take(&mut self.rings[ring].ready)
    }

    pub(super) fn has_ready(&self, ring: usize) -> bool {
        !self.rings[ring].ready.is_empty() || !self.rings[ring].again.is_empty()
    }

    pub(super) fn next_event(&self) -> Option<Monotonic> {
        self.next_arrival().into_iter().chain(self.next_release()).min()
    }

    fn next_arrival(&self) -> Option<Monotonic> {
        self.in_flight.peek().map(|Reverse(first)| first.at)
    }

    /// Processes the packets and releases that are due.
    pub(super) fn process_due(&mut self) {
        let now = self.clock.now();
        self.release_due();
        while self.next_arrival().is_some_and(|at| at <= now) {
            let Reverse(first) = self.in_flight.pop().expect("just seen");
            self.pass(first.packet);
        }
    }

    fn arrive(&mut self, packet: Packet) {
        match packet {
            Packet::Connect { ring, token, address } => self.arrive_connect(ring, token, address),
            Packet::Bytes { to, bytes } => {
                self.trace.note("bytes", to.0 as u64, hash_bytes(&bytes));
                match self.stream(to) {
                    Some(stream) => {
                        stream.in_flight_bytes -= bytes.len();
                        stream.arrived.extend(bytes);
                        self.deliver_bytes(to);
                    }
                    None => self.respond_with_reset(to),
                }
            }
            Packet::End { to } => {
                self.trace.note("end", to.0 as u64, 0);
                if let Some(stream) = self.stream(to) {
                    stream.ended = true;
                    self.deliver_bytes(to);
                    self.flush_writer(to);
                }
            }
            Packet::Reset { to } => {
                self.trace.note("reset", to.0 as u64, 0);
                if let Some(stream) = self.stream(to) {
                    stream.reset = true;
                    self.deliver_bytes(to);
                    self.flush_writer(to);
                }
            }
        }
    }

    fn arrive_connect(&mut self, ring: usize, token: Token, address: SocketAddr) {
        let accepts = |key: &EndpointKey| {
            matches!(self.sockets.get(key), Some(Socket::Listener(listener))
                if listener.address == address && listener.backlog.len() < BACKLOG_MAX)
        };
        let listeners: Vec<EndpointKey> = self.listeners.iter().copied().filter(accepts).collect();
        self.trace.note("connect", ring as u64, listeners.len() as u64);
        if listeners.is_empty() {
            let refused = io::Error::from_raw_os_error(libc::ECONNREFUSED);
            return self.complete(ring, token, Outcome::Connected(Err(refused)));
        }
        // Listeners that share an address share its connections.
        let listener = listeners[self.rng.below(listeners.len() as u64) as usize];
        let local = SocketAddr::new(self.rings[ring].ip.unwrap_or(address.ip()), self.take_port());
        let server = EndpointKey(self.next_key + 1);
        let client = Stream::new(ring, [local, address], server);
        let client = self.add_socket(ring, Socket::Stream(Box::new(client)));
        let owner = self.listener(listener).ring;
        let other = Socket::Stream(Box::new(Stream::new(owner, [address, local], client)));
        assert_eq!(self.add_socket(owner, other), server, "numbered in turn");
        self.rings[ring].ready.push(Ready::Connected { token, socket: client });
        self.listener(listener).backlog.push_back(server);
        self.deliver_connections(listener);
    }

    fn deliver_connections(&mut self, key: EndpointKey) {
        let listener = self.listener(key);
        let Some(token) = listener.acceptor else { return };
        let ring = listener.ring;
        let backlog = std::mem::take(&mut listener.backlog);
        let accepted = backlog.into_iter().map(|socket| Ready::Accepted { token, socket });
        self.rings[ring].ready.extend(accepted);
    }

    /// Passes arrived bytes to a stream's reader, then lets the peer continue sending.
    fn deliver_bytes(&mut self, key: EndpointKey) {
        for round in 0.. {
            let Some(Socket::Stream(stream)) = self.sockets.get_mut(&key) else { return };
            let RingState { heads, ready, again, .. } = &mut self.rings[stream.ring];
            if round == HEADS_PER_ROUND_MAX {
                again.push_back(key);
                break;
            }
            let Some((token, outcome, more)) = stream.read(heads) else { break };
            ready.push(Ready::Done(Completion { token, outcome, more }));
        }
        if let Some(other) = self.stream(key).map(|stream| stream.other) {
            self.flush_writer(other);
        }
    }

    /// Sends a stream's pending data, as far as the peer's window allows.
    fn flush_writer(&mut self, key: EndpointKey) {
        let Some(stream) = self.stream(key) else { return };
        let (ring, other) = (stream.ring, stream.other);
        if stream.reset || stream.shut {
            let failed = stream.fail_writer();
            if let Some((token, outcome, _)) = failed {
                self.complete(ring, token, outcome);
            }
            return;
        }
        let Some(mut writer) = stream.writer.take() else { return };
        // Data sent to a closed peer is never acknowledged. It is lost and causes a reset.
        let window_bytes = self.condition.window_bytes;
        let window = self.stream(other).map(|other| other.window_bytes(window_bytes));
        let bytes = writer.take(window.unwrap_or(usize::MAX));
        if let Some(stream) = self.stream(key).filter(|_| window.is_some()) {
            stream.taken_bytes += bytes.len() as u64;
        }
        if !bytes.is_empty() && !self.is_instant(key) && self.breaks() {
            self.send_to(other, Packet::Reset { to: other });
            self.send_to(key, Packet::Reset { to: key });
        } else {
            self.send_pieces(other, &bytes);
        }
        if writer.is_done() {
            let all = writer.sent_bytes;
            self.keep_until_release(&mut writer.parts);
            self.complete(ring, writer.token, Outcome::Sent(Ok(all), writer.parts));
        } else if let Some(stream) = self.stream(key) {
            stream.writer = Some(writer);
        }
    }

    fn breaks(&mut self) -> bool {
        self.condition.reset_one_in.is_some_and(|one_in| self.rng.chance(1, one_in))
    }

    fn send_pieces(&mut self, to: EndpointKey, mut bytes: &[u8]) {
        let pieces_max = self.condition.pieces_max;
        for piece in 1..=pieces_max {
            if bytes.is_empty() {
                return;
            }
            let whole = piece == pieces_max || self.rng.chance(1, 2);
            let length =
                if whole { bytes.len() } else { 1 + self.rng.below(bytes.len() as u64) as usize };
            let (first, rest) = bytes.split_at(length);
            bytes = rest;
            if let Some(stream) = self.stream(to) {
                stream.in_flight_bytes += first.len();
            }
            self.send_to(to, Packet::Bytes { to, bytes: first.to_vec() });
        }
    }

    fn respond_with_reset(&mut self, closed: EndpointKey) {
        let other = self.sockets.iter().find_map(|(key, socket)| match socket {
            Socket::Stream(stream) if stream.other == closed => Some(*key),
            _ => None,
        });
        if let Some(to) = other {
            self.send_to(to, Packet::Reset { to });
        }
    }

    /// Schedules a packet to arrive after all earlier packets to the same stream.
    fn send_to(&mut self, to: EndpointKey, packet: Packet) {
        let mut at = if self.is_instant(to) { self.clock.now() } else { self.arrival() };
        if let Some(Socket::Stream(stream)) = self.sockets.get_mut(&to) {
            let latency = self.links.latency((stream.peer.ip(), stream.local.ip()));
            at = at.after(latency).max(stream.last_arrival);
            stream.last_arrival = at;
        }
        self.schedule(at, packet);
    }

    fn schedule(&mut self, at: Monotonic, packet: Packet) {
        self.sequence += 1;
        self.in_flight.push(Reverse(ScheduledPacket { at, sequence: self.sequence, packet }));
    }

    fn arrival(&mut self) -> Monotonic {
        let condition = self.condition;
        let slow = self.rng.chance(1, condition.slow_one_in);
        let longest = if slow { condition.slow_delay_us_max } else { condition.delay_us_max };
        let delay_us = DELAY_US_MIN + self.rng.below(longest - DELAY_US_MIN);
        self.clock.now().after(Duration::from_micros(delay_us))
    }

    fn add_socket(&mut self, ring: usize, socket: Socket) -> EndpointKey {
        let key = EndpointKey(self.next_key);
        self.next_key += 1;
        self.sockets.insert(key, socket);
        self.rings[ring].sockets.insert(key);
        key
    }

    fn take_port(&mut self) -> u16 {
        let port = self.next_port;
        self.next_port = self.next_port.checked_add(1).unwrap_or(PORT_FIRST);
        port
    }

    fn stream(&mut self, key: EndpointKey) -> Option<&mut Stream> {
        match self.sockets.get_mut(&key)? {
            Socket::Stream(stream) => Some(stream),
            Socket::Listener(_) => None,
        }
    }

    fn listener(&mut self, key: EndpointKey) -> &mut Listener {
        match self.sockets.get_mut(&key) {
            Some(Socket::Listener(listener)) => listener,
            _ => unreachable!("a listener is open while it has operations"),
        }
    }
}
