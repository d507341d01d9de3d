//! The server's side of physical replication, as the PostgreSQL manual describes it under "Streaming Replication Protocol".
//! It trusts every user, lets one connection at a time use the slot, and drops a client that is silent for too long.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use nilas_base::Monotonic;
use nilas_shards::{Buffer, ClockSkew, Peer, Reactor, SimulatedWorld, Socket};
use nilas_wal::name::Lsn;

use super::database::{Database, SERVER_IPS, ServerState};
use crate::write_back::Event;

pub(crate) const PORT: u16 = 5432;
const SYSTEM_IDENTIFIER: &str = "7000000000000000001";
const WAL_MESSAGE_BYTES_MAX: usize = 32 << 10;
/// Stands for no timeout.
const LONGER_THAN_A_RUN: Duration = Duration::from_secs(86_400);

/// Starts both servers.
pub(crate) fn start(world: &SimulatedWorld, database: &Rc<Database>) {
    for (server, ip) in SERVER_IPS.into_iter().enumerate() {
        let reactor = world.reactor_on(&world.add_host(ip, ClockSkew::default()));
        reactor.spawn(accept(reactor.clone(), Rc::clone(database), server));
    }
}

async fn accept(reactor: Reactor, database: Rc<Database>, server: usize) {
    let address = SocketAddr::new(SERVER_IPS[server], PORT);
    let mut listener = reactor.listen(address).expect("a simulated address is free");
    while let Ok(socket) = listener.accept().await {
        let timeout_ms = Cell::new(database.sender_timeout_ms);
        let sender = Sender { database: Rc::clone(&database), server, socket, timeout_ms };
        reactor.spawn(sender.run());
    }
}

/// One connection. Its functions return `None` when it has ended.
struct Sender {
    database: Rc<Database>,
    server: usize,
    socket: Socket,
    timeout_ms: Cell<u64>,
}

/// One `START_REPLICATION`, which holds the slot.
struct Streaming<'a> {
    state: &'a ServerState,
    has_slot: bool,
    timeline: usize,
    sent: Cell<Lsn>,
    /// A keepalive that is due, and whether it asks for a report.
    keepalive: Cell<Option<bool>>,
}

impl Drop for Streaming<'_> {
    fn drop(&mut self) {
        if self.has_slot {
            self.state.is_slot_active.set(false);
        }
    }
}

impl Sender {
    fn state(&self) -> &ServerState {
        &self.database.servers[self.server]
    }

    async fn run(self) {
        let (state, generation) = (self.state(), self.state().generation.get());
        let restarted = async {
            while state.generation.get() == generation && state.outages.get() == 0 {
                self.database.changed.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = restarted => {}
            _ = self.serve() => {}
        }
    }

    async fn serve(&self) -> Option<()> {
        let mut input = BytesMut::new();
        let startup = self.receive(&mut input, 0).await?;
        let words: Vec<&[u8]> = startup[8..].split(|byte| *byte == 0).collect();
        if let Some(pair) = words.chunks(2).find(|pair| pair[0] == b"wal_sender_timeout") {
            self.timeout_ms.set(str::from_utf8(pair[1]).ok()?.parse().ok()?);
        }
        self.send(&[message(b'R', &[&[0; 4]]), message(b'Z', &[b"I"])]).await?;
        loop {
            let query = self.receive(&mut input, 1).await.filter(|it| it[0] == b'Q')?;
            let words: Vec<&str> =
                str::from_utf8(&query[5..query.len() - 1]).ok()?.split(' ').collect();
            if words[0] == "START_REPLICATION" {
                return self.stream(&words, &mut input).await;
            }
            self.send(&[row(&self.execute(&words)), message(b'Z', &[b"I"])]).await?;
        }
    }

    fn execute(&self, words: &[&str]) -> Vec<String> {
        let (database, slot) = (&self.database, &self.state().slot);
        let (timeline, end) = database.position();
        let one = |text: &str| vec![text.to_owned()];
        match words {
            ["SHOW", "server_version_num"] => one("150000"),
            ["SHOW", "wal_segment_size"] => one("1MB"),
            ["SHOW", "wal_sender_timeout"] => one(&format!("{}ms", self.timeout_ms.get())),
            ["SHOW", "in_hot_standby"] if database.primary.get() == self.server => one("off"),
            ["SHOW", "in_hot_standby"] => one("on"),
            ["IDENTIFY_SYSTEM"] => {
                vec![SYSTEM_IDENTIFIER.to_owned(), timeline.to_string(), end.to_string()]
            }
            ["TIMELINE_HISTORY", number] => {
                let number = number.parse().expect("a timeline is a number");
                vec![format!("{number:08X}.history"), database.history(number)]
            }
            ["READ_REPLICATION_SLOT", _] => match slot.get() {
                Some(at) => vec!["physical".to_owned(), at.to_string(), timeline.to_string()],
                None => vec![String::new(); 3],
            },
            ["CREATE_REPLICATION_SLOT", ..] => {
                slot.set(slot.get().or(Some(end)));
                Vec::new()
            }
            _ => panic!("the model of Postgres does not expect {words:?}"),
        }
    }

    async fn stream(&self, words: &[&str], input: &mut BytesMut) -> Option<()> {
        let argument = |keyword| words.windows(2).find(|it| it[0] == keyword).map(|it| it[1]);
        let (state, has_slot) = (self.state(), argument("SLOT").is_some());
        if has_slot && state.is_slot_active.replace(true) {
            let error = message(b'E', &[b"C55006\0Mthe replication slot is active\0\0"]);
            return self.send(&[error]).await;
        }
        let timeline = argument("TIMELINE").and_then(|it| it.parse().ok());
        let streaming = Streaming {
            state,
            has_slot,
            timeline: timeline.unwrap_or(self.database.position().0),
            sent: Cell::new(argument("PHYSICAL").and_then(|it| it.parse().ok()).expect("a start")),
            keepalive: Cell::new(None),
        };
        self.database.coverage.borrow_mut().connections += 1;
        self.database.model.scene.note(|| format!("server {}: {}", self.server, words.join(" ")));
        self.send(&[message(b'W', &[&[0; 3]])]).await?;
        let heard_at = Cell::new(self.socket.reactor().clock().now());
        let reading = async {
            while let Some(report) = self.receive(input, 1).await.filter(|it| it[0] == b'd') {
                heard_at.set(self.socket.reactor().clock().now());
                self.take_report(&streaming, report);
            }
        };
        tokio::select! {
            biased;
            () = reading => None,
            () = self.time_out(&streaming, &heard_at) => None,
            end = self.send_wal(&streaming) => end,
        }
    }

    fn take_report(&self, streaming: &Streaming<'_>, report: Bytes) {
        let (database, model) = (&self.database, &self.database.model);
        let flushed = Lsn((&report[14..]).get_u64());
        if flushed > streaming.sent.get() {
            model.violation(&format!("{flushed} is reported before this server has sent it"));
        }
        if streaming.has_slot && flushed > Lsn(0) {
            streaming.state.slot.set(Some(flushed));
        }
        if report[38] != 0 {
            streaming.keepalive.set(Some(false));
            database.changed.notify_waiters();
        }
        if database.acknowledge(streaming.timeline, flushed)
            && let Ok(Peer::Address(peer)) = self.socket.peer()
            && let Some(it) =
                model.scene.running.borrow().iter().find(|it| it.host.ip() == peer.ip())
        {
            model.happen(Event::Response, it.id, None);
        }
    }

    /// Asks for a report after half of the timeout, and returns after all of it.
    async fn time_out(&self, streaming: &Streaming<'_>, heard_at: &Cell<Monotonic>) {
        let timeout = match self.timeout_ms.get() {
            0 => LONGER_THAN_A_RUN,
            milliseconds => Duration::from_millis(milliseconds),
        };
        loop {
            let since = heard_at.get();
            self.socket.reactor().sleep_until(since.after(timeout / 2)).await;
            if heard_at.get() == since {
                streaming.keepalive.set(Some(true));
                self.database.changed.notify_waiters();
                self.socket.reactor().sleep_until(since.after(timeout)).await;
            }
            if heard_at.get() == since {
                return;
            }
        }
    }

    async fn send_wal(&self, streaming: &Streaming<'_>) -> Option<()> {
        let mut is_done = false;
        loop {
            let (sent, successor) = (streaming.sent.get(), self.successor(streaming.timeline));
            let (bytes, end) = {
                let timeline = &self.database.timelines.borrow()[streaming.timeline - 1];
                let end = successor.unwrap_or(timeline.end());
                let length = WAL_MESSAGE_BYTES_MAX.min(end.since(sent) as usize);
                (timeline.since(sent)[..length].to_vec(), end.0.to_be_bytes())
            };
            if !bytes.is_empty() {
                streaming.sent.set(sent.after(bytes.len() as u64));
                self.send(&[message(b'd', &[b"w", &sent.0.to_be_bytes(), &end, &[0; 8], &bytes])])
                    .await?;
            } else if successor.is_some() && !std::mem::replace(&mut is_done, true) {
                self.send(&[message(b'c', &[])]).await?;
            } else if let Some(wants_report) = streaming.keepalive.take() {
                self.send(&[message(b'd', &[b"k", &end, &[0; 8], &[wants_report.into()]])]).await?;
            } else {
                self.database.changed.notified().await;
            }
        }
    }

    /// Where the next timeline forks from this one.
    fn successor(&self, timeline: usize) -> Option<Lsn> {
        self.database.timelines.borrow().get(timeline).map(|it| it.fork)
    }

    /// A whole message, whose length follows a tag of so many bytes.
    async fn receive(&self, input: &mut BytesMut, tag_bytes: usize) -> Option<Bytes> {
        loop {
            let length = input.get(tag_bytes..tag_bytes + 4).map(|mut it| it.get_u32() as usize);
            if let Some(length) = length.filter(|length| tag_bytes + length <= input.len()) {
                return Some(input.split_to(tag_bytes + length).freeze());
            }
            let (count, buffer) = self.socket.receive_into(Buffer::with_capacity(256)).await;
            count.ok().filter(|count| *count > 0)?;
            input.extend_from_slice(buffer.filled());
        }
    }

    async fn send(&self, messages: &[Vec<u8>]) -> Option<()> {
        let mut parts = self.socket.reactor().parts();
        parts.push_bytes(messages.concat().into());
        self.socket.send(parts).await.ok().map(drop)
    }
}

fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat()
}

fn row(columns: &[String]) -> Vec<u8> {
    let mut body = (columns.len() as u16).to_be_bytes().to_vec();
    for column in columns {
        body.extend((column.len() as u32).to_be_bytes());
        body.extend(column.as_bytes());
    }
    message(b'D', &[&body])
}
