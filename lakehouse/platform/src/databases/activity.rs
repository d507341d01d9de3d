//! Keeps idle sessions open while other sessions use the database, as the waiting jobs of `pg_restore` need.
//!
//! Postgres closes idle sessions with `idle_session_timeout`, which lets the server sleep and which a client can turn
//! off. But that timer knows only its own session. So while the database is busy, the relay restarts the timer: it sends
//! a `Sync` message, and hides the `ReadyForQuery` with which Postgres responds.
//!
//! That is invisible only between requests. [`Session`] therefore follows the messages of both directions, without I/O.
//! In doubt, it takes the session for busy, and then nothing is sent.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub(super) const SYNC: &[u8] = b"S\0\0\0\x04";
/// A type, and a length that counts itself.
const HEADER_BYTES: u64 = 5;

/// Counts the busy periods of all sessions of one server.
#[derive(Default)]
pub(super) struct Activity {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// The position in one direction's messages.
#[derive(Default)]
struct Framing {
    kind: u8,
    length: u64,
    /// Within the current message.
    offset: u64,
}

impl Framing {
    /// Takes bytes up to the end of the current message, and returns their number.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while self.offset < HEADER_BYTES {
            let Some(&byte) = bytes.get(taken) else { return taken };
            match self.offset {
                0 => (self.kind, self.length) = (byte, 0),
                _ => self.length = (self.length << 8) | u64::from(byte),
            }
            self.offset += 1;
            taken += 1;
        }
        let missing = (self.length + 1).saturating_sub(self.offset);
        let body = missing.min((bytes.len() - taken) as u64);
        self.offset = if body == missing { 0 } else { self.offset + body };
        taken + body as usize
    }

    fn is_between_messages(&self) -> bool {
        self.offset == 0
    }
}

/// Postgres ignores `Sync` during `COPY FROM STDIN`, and most drivers send one before they know of the copy.
#[derive(Clone, Copy, Default)]
enum CopyIn {
    #[default]
    None,
    Open,
    Sent {
        syncs: u64,
    },
}

/// What a session's messages say about it.
#[derive(Default)]
struct Protocol {
    requests: Framing,
    responses: Framing,
    /// The `ReadyForQuery` messages that the client is still owed.
    pending: u64,
    /// Whether messages of the extended protocol still lack their `Sync`.
    is_in_batch: bool,
    is_in_transaction: bool,
    syncs_since_statement: u64,
    copy: CopyIn,
}

impl Protocol {
    fn end_request(&mut self) {
        match (self.requests.kind, self.copy) {
            (b'S', _) => self.syncs_since_statement += 1,
            (b'Q' | b'E', _) => self.syncs_since_statement = 0,
            (b'c', CopyIn::Open) => self.copy = CopyIn::Sent { syncs: self.syncs_since_statement },
            _ => {}
        }
        match self.requests.kind {
            // Query, Sync and FunctionCall.
            b'Q' | b'S' | b'F' => (self.pending, self.is_in_batch) = (self.pending + 1, false),
            // Parse, Bind, Describe, Execute and Close.
            b'P' | b'B' | b'D' | b'E' | b'C' => self.is_in_batch = true,
            _ => {}
        }
    }

    fn end_response(&mut self, last_byte: u8) {
        match (self.responses.kind, self.copy) {
            (b'Z', _) => {
                self.pending = self.pending.saturating_sub(1);
                self.is_in_transaction = last_byte != b'I';
            }
            (b'G', _) => self.copy = CopyIn::Open,
            (b'C', CopyIn::Sent { syncs }) => {
                self.pending = self.pending.saturating_sub(syncs);
                // The copy is not committed before the client's next `Sync`.
                self.is_in_transaction = true;
                self.copy = CopyIn::None;
            }
            (b'C' | b'E', _) => self.copy = CopyIn::None,
            _ => {}
        }
    }
}

/// One client's session, from after its startup message.
pub(super) struct Session<'a> {
    activity: &'a Activity,
    protocol: Protocol,
    is_logged_in: bool,
    is_busy: bool,
    /// Whether the next `ReadyForQuery` is the response to the relay's own `Sync`.
    is_renewing: bool,
    /// [`Activity::ended`] when this session's timer last started.
    ended_seen: u64,
}

impl<'a> Session<'a> {
    pub(super) fn new(activity: &'a Activity) -> Self {
        Session {
            activity,
            protocol: Protocol::default(),
            is_logged_in: false,
            is_busy: false,
            is_renewing: false,
            ended_seen: activity.ended.load(Relaxed),
        }
    }

    /// The server's messages are followed only from here on.
    pub(super) fn log_in(&mut self) {
        self.is_logged_in = true;
        self.report();
    }

    pub(super) fn note_requests(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.protocol.requests.advance(bytes)..];
            if self.protocol.requests.is_between_messages() {
                self.protocol.end_request();
            }
        }
        self.report();
    }

    /// Takes a prefix of the server's bytes. Returns the part of it that is for the client, and its whole length.
    pub(super) fn filter_responses<'b>(&mut self, bytes: &'b [u8]) -> (&'b [u8], usize) {
        let (mut visible, mut taken) = (0, 0);
        while taken < bytes.len() {
            taken += self.protocol.responses.advance(&bytes[taken..]);
            let has_ended = self.protocol.responses.is_between_messages();
            if self.is_renewing && self.protocol.responses.kind == b'Z' {
                self.is_renewing = !has_ended;
                break;
            }
            visible = taken;
            if has_ended {
                self.protocol.end_response(bytes[taken - 1]);
            }
        }
        self.report();
        (&bytes[..visible], taken)
    }

    /// If this returns true, the caller must send [`SYNC`] before any further bytes of the client.
    pub(super) fn begin_renewal(&mut self) -> bool {
        let Protocol { requests, is_in_transaction, .. } = &self.protocol;
        let is_idle = !self.is_busy && !is_in_transaction && requests.is_between_messages();
        let are_others_busy = self.activity.begun.load(Relaxed) > self.ended_seen;
        if !(self.is_logged_in && is_idle && are_others_busy) || self.is_renewing {
            return false;
        }
        self.ended_seen = self.activity.ended.load(Relaxed);
        self.is_renewing = true;
        true
    }

    fn report(&mut self) {
        let is_busy = self.is_logged_in && (self.protocol.pending > 0 || self.protocol.is_in_batch);
        match (std::mem::replace(&mut self.is_busy, is_busy), is_busy) {
            (false, true) => _ = self.activity.begun.fetch_add(1, Relaxed),
            (true, false) => self.ended_seen = self.activity.ended.fetch_add(1, Relaxed) + 1,
            _ => {}
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.is_logged_in = false;
        self.report();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The types of messages, in turn from the client and the server. `z` is `ReadyForQuery` within a transaction.
    const DIALOGUES: [&str; 8] = [
        "Q TDCZ",
        "PBDES 12TDCZ",
        "PBEH 12C S Z",
        "BESBES 2CZ2EZ",
        "Q Cz Q CZ",
        "Q G ddc CZ",
        "BES 2G dcS CZ",
        "BES 2G dcH C S Z",
    ];

    fn messages(kinds: &str, body: &[u8]) -> Vec<u8> {
        let encode = |kind| match kind {
            b'Z' => b"Z\0\0\0\x05I".to_vec(),
            b'z' => b"Z\0\0\0\x05T".to_vec(),
            _ => [&[kind][..], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat(),
        };
        kinds.bytes().flat_map(encode).collect()
    }

    fn logged_in(activity: &Activity) -> Session<'_> {
        let mut session = Session::new(activity);
        session.log_in();
        session
    }

    #[test]
    fn neither_its_own_requests_nor_renewals_keep_a_session_open() {
        let activity = Activity::default();
        let (mut waiting, mut working) = (logged_in(&activity), logged_in(&activity));
        let ready = messages("Z", b"");
        working.note_requests(SYNC);
        working.filter_responses(&ready);
        assert!(waiting.begin_renewal());
        assert!(waiting.filter_responses(&ready).0.is_empty());
        assert!(!waiting.begin_renewal() && !working.begin_renewal());
    }

    proptest! {
        #[test]
        fn renewals_happen_only_between_dialogues_and_stay_hidden(
            dialogues in prop::collection::vec(prop::sample::select(&DIALOGUES[..]), 1..6),
            body in "[SZ]{0,2}|Z{300}",
            piece_bytes in 1..40_usize,
        ) {
            let activity = Activity::default();
            let (mut session, mut other) = (logged_in(&activity), logged_in(&activity));
            other.note_requests(SYNC);
            for dialogue in dialogues {
                prop_assert!(session.begin_renewal());
                let turns: Vec<&str> = dialogue.split(' ').collect();
                for (index, turn) in turns.chunks(2).enumerate() {
                    for piece in messages(turn[0], body.as_bytes()).chunks(piece_bytes) {
                        session.note_requests(piece);
                        prop_assert!(!session.begin_renewal());
                    }
                    // A notification can come at any time.
                    let kinds = format!("A{}{}", if index == 0 { "Z" } else { "" }, turn[1]);
                    let mut seen = Vec::new();
                    for mut piece in messages(&kinds, body.as_bytes()).chunks(piece_bytes) {
                        while !piece.is_empty() {
                            prop_assert!(!session.begin_renewal());
                            let (visible, taken) = session.filter_responses(piece);
                            seen.extend_from_slice(visible);
                            piece = &piece[taken..];
                        }
                    }
                    assert_eq!(seen, messages(&format!("A{}", turn[1]), body.as_bytes()));
                    prop_assert!(2 * index + 2 == turns.len() || !session.begin_renewal());
                }
            }
        }
    }
}
