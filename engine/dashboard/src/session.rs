//! Session tokens, which a browser keeps in place of a secret key or the admin token.
//!
//! A token names its holder and its time of issue, and is signed with the holder's secret. So every process that knows
//! the secret can verify it, and it stops working when the secret changes or is removed. `auth.session_secret` is signed
//! too, so that a token does not help to guess a weak secret.
//!
//! Only a sign-out needs state. A process remembers it in memory, and therefore refuses the tokens that were issued
//! before it started.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac};
use nilas_base::{Secret, UnixMillis};
use sha2::Sha256;

/// Versions the format.
const PREFIX: &str = "nilas-page1";
/// A working day. Nothing extends it.
pub(crate) const LIFETIME_MS: u64 = 12 * 3_600_000;
/// How far the issuer's clock may be ahead, as in Signature Version 4.
const CLOCK_SKEW_MS_MAX: u64 = 15 * 60_000;
/// Beyond this many sign-outs, the oldest is forgotten, and all sessions up to its time end.
const ENDED_MAX: usize = 1 << 16;

/// Whose secret a session stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// One of the node's credentials, by its access key.
    AccessKey(String),
    /// The holder of `server.admin_token`.
    AdminToken,
}

/// Returns a holder's secret as it is configured now.
pub(crate) type FindSecret = dyn Fn(&Holder) -> Option<Secret> + Send + Sync;

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Invalid,
    Expired,
    BeforeStart,
    SignedOut,
}

impl Refusal {
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Invalid => {
                "the session is not valid here, or its key has changed or been removed; sign in again"
            }
            Self::Expired => "the session has expired; sign in again",
            Self::BeforeStart => "the server has restarted since the sign-in; sign in again",
            Self::SignedOut => "the session was signed out; sign in again",
        }
    }
}

/// Sessions are ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    issued_at_ms: u64,
    nonce: u64,
}

/// A verified token.
#[derive(Debug)]
pub(crate) struct Session {
    pub id: SessionId,
    pub holder: Holder,
    pub secret: Secret,
}

/// What one process knows about sessions.
#[derive(Debug)]
pub(crate) struct Sessions {
    session_secret: Option<Secret>,
    ended: Mutex<Ended>,
}

#[derive(Debug)]
struct Ended {
    /// `ids` has every sign-out of a session that was issued at this time or later.
    complete_from_ms: u64,
    ids: BTreeSet<SessionId>,
}

impl Sessions {
    pub(crate) fn new(session_secret: Option<Secret>, started_at: UnixMillis) -> Self {
        let ended = Ended { complete_from_ms: started_at.0, ids: BTreeSet::new() };
        Self { session_secret, ended: Mutex::new(ended) }
    }

    /// A token for a holder who has shown `secret`. `nonce` is random.
    pub(crate) fn issue(
        &self,
        holder: &Holder,
        secret: &Secret,
        nonce: u64,
        now: UnixMillis,
    ) -> String {
        // A clock that was set back must not prevent a sign-in.
        let mut ended = self.ended();
        if ended.complete_from_ms > now.0 + CLOCK_SKEW_MS_MAX {
            ended.complete_from_ms = now.0;
        }
        let issued_at_ms = now.0.max(ended.complete_from_ms);
        // No access key is empty.
        let name = match holder {
            Holder::AccessKey(access_key) => URL_SAFE_NO_PAD.encode(access_key),
            Holder::AdminToken => String::new(),
        };
        let claims = format!("{PREFIX}.{name}.{issued_at_ms}.{nonce}");
        let signature = self.sign(secret, &claims).finalize().into_bytes();
        format!("{claims}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// The session of a token that is in force.
    pub(crate) fn verify(
        &self,
        token: &str,
        find_secret: &FindSecret,
        now: UnixMillis,
    ) -> Result<Session, Refusal> {
        let session = self.open(token, find_secret).ok_or(Refusal::Invalid)?;
        let (issued_at_ms, ended) = (session.id.issued_at_ms, self.ended());
        if issued_at_ms > now.0 + CLOCK_SKEW_MS_MAX {
            Err(Refusal::Invalid)
        } else if issued_at_ms + LIFETIME_MS <= now.0 {
            Err(Refusal::Expired)
        } else if issued_at_ms < ended.complete_from_ms {
            Err(Refusal::BeforeStart)
        } else if ended.ids.contains(&session.id) {
            Err(Refusal::SignedOut)
        } else {
            Ok(session)
        }
    }

    /// Refuses the session from now on.
    pub(crate) fn end(&self, id: SessionId) {
        let mut ended = self.ended();
        ended.ids.insert(id);
        if ended.ids.len() > ENDED_MAX
            && let Some(oldest) = ended.ids.pop_first()
        {
            ended.complete_from_ms = ended.complete_from_ms.max(oldest.issued_at_ms + 1);
        }
    }

    /// Checks only the signature.
    fn open(&self, token: &str, find_secret: &FindSecret) -> Option<Session> {
        let (claims, signature) = token.rsplit_once('.')?;
        let [PREFIX, name, issued_at_ms, nonce] = claims.splitn(4, '.').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let holder = match name {
            "" => Holder::AdminToken,
            _ => Holder::AccessKey(String::from_utf8(URL_SAFE_NO_PAD.decode(name).ok()?).ok()?),
        };
        let secret = find_secret(&holder)?;
        self.sign(&secret, claims).verify_slice(&URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        let id = SessionId { issued_at_ms: issued_at_ms.parse().ok()?, nonce: nonce.parse().ok()? };
        Some(Session { id, holder, secret })
    }

    fn sign(&self, secret: &Secret, claims: &str) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes());
        let session_secret = self.session_secret.as_ref().map_or("", Secret::expose);
        let mac = mac.expect("a key may have any length");
        mac.chain_update(claims).chain_update("\n").chain_update(session_secret)
    }

    fn ended(&self) -> MutexGuard<'_, Ended> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;

    fn process(started_at_ms: u64) -> Sessions {
        Sessions::new(Some(Secret::new("of the lake")), UnixMillis(started_at_ms))
    }

    fn issue(sessions: &Sessions, nonce: u64, now_ms: u64) -> String {
        let holder = Holder::AccessKey("a.b:é".to_owned());
        sessions.issue(&holder, &Secret::new("hush"), nonce, UnixMillis(now_ms))
    }

    /// All holders have the same secret, so only the signature binds a token to its holder.
    fn verify(sessions: &Sessions, token: &str, now_ms: u64) -> Result<SessionId, Refusal> {
        let session = sessions.verify(token, &|_| Some(Secret::new("hush")), UnixMillis(now_ms));
        session.map(|session| session.id)
    }

    #[test]
    fn another_process_accepts_a_token_until_it_expires() {
        let (token, other) = (issue(&process(START), 1, START + 5), process(START));
        assert!(verify(&other, &token, START).is_ok());
        assert!(verify(&other, &token, START + 4 + LIFETIME_MS).is_ok());
        assert_eq!(verify(&other, &token, START + 5 + LIFETIME_MS), Err(Refusal::Expired));
    }

    #[test]
    fn a_token_needs_the_current_secrets() {
        let (sessions, now) = (process(START), UnixMillis(START));
        let token = issue(&sessions, 1, START);
        assert!(sessions.verify(&token, &|_| None, now).is_err());
        assert!(sessions.verify(&token, &|_| Some(Secret::new("new")), now).is_err());
        assert_eq!(verify(&Sessions::new(None, now), &token, START), Err(Refusal::Invalid));
    }

    #[test]
    fn no_change_of_one_character_is_accepted() {
        let sessions = process(START);
        let token = issue(&sessions, 1, START);
        for index in 0..token.len() {
            for other in ["", ".", "0", "9", "A", "+", "=", "é"] {
                let changed = format!("{}{other}{}", &token[..index], &token[index + 1..]);
                assert_eq!(verify(&sessions, &changed, START).is_ok(), changed == token);
            }
        }
    }

    #[test]
    fn a_sign_out_ends_one_session_and_outlasts_a_restart() {
        let sessions = process(START);
        let [first, second] = [1, 2].map(|nonce| issue(&sessions, nonce, START));
        sessions.end(verify(&sessions, &first, START).unwrap());
        assert_eq!(verify(&sessions, &first, START), Err(Refusal::SignedOut));
        assert!(verify(&sessions, &second, START).is_ok());
        assert_eq!(verify(&process(START + 1), &first, START + 1), Err(Refusal::BeforeStart));
    }

    #[test]
    fn a_forgotten_sign_out_stays_in_force() {
        let sessions = process(START);
        let token = issue(&sessions, 0, START);
        sessions.end(verify(&sessions, &token, START).unwrap());
        for nonce in 0..ENDED_MAX as u64 {
            sessions.end(SessionId { issued_at_ms: START + 1, nonce });
        }
        assert_eq!(sessions.ended().ids.len(), ENDED_MAX);
        assert!(verify(&sessions, &token, START + 2).is_err());
        assert!(verify(&sessions, &issue(&sessions, 0, START + 2), START + 2).is_ok());
    }

    #[test]
    fn a_clock_that_was_ahead_neither_prolongs_a_session_nor_prevents_one() {
        for ahead_ms in [1, CLOCK_SKEW_MS_MAX, 100 * LIFETIME_MS] {
            let sessions = process(START + ahead_ms);
            let early = issue(&sessions, 1, START + ahead_ms);
            assert!(verify(&sessions, &issue(&sessions, 2, START), START).is_ok());
            assert_eq!(verify(&sessions, &early, START).is_ok(), ahead_ms <= CLOCK_SKEW_MS_MAX);
        }
    }
}
