//! The startup message, and the exchange that authenticates the user.
//! The server chooses the method; `require_auth` and `channel_binding` limit what the client agrees to.

use std::io;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use nilas_base::Secret;
use nilas_net::postgres::{ConnectionString, Requirement};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;

use super::Session;
use crate::Problem;
use crate::protocol::{Reply, invalid};

/// What a connection tells the server about itself.
#[derive(Clone, Copy)]
pub(crate) struct Startup<'a> {
    pub(crate) application: &'a str,
    /// Replaces the server's `wal_sender_timeout` for this connection.
    pub(crate) sender_timeout_ms: Option<u64>,
}

impl<'a> Startup<'a> {
    /// Under a name of its own, so that the server does not take the connection for its synchronous standby.
    pub(crate) const CHECK: Startup<'static> =
        Startup { application: "nilas check", sender_timeout_ms: None };

    pub(crate) fn named(application: &'a str) -> Startup<'a> {
        Startup { application, sender_timeout_ms: None }
    }
}

/// What one login needs.
pub(crate) struct Login<'a> {
    pub(crate) string: &'a ConnectionString,
    /// The error says how to provide one.
    pub(crate) password: Result<Secret, String>,
    pub(crate) startup: Startup<'a>,
}

/// Why there is no session. The kind decides what is tried next.
pub(crate) enum LoginError {
    /// Another address of the host may work.
    Unreachable(io::Error),
    /// The TLS handshake failed or the server refused the login, so another use of TLS may work.
    Rejected(Problem),
    Other(Problem),
}

impl From<io::Error> for LoginError {
    fn from(error: io::Error) -> LoginError {
        LoginError::Other(error.into())
    }
}

impl Login<'_> {
    fn startup_message(&self) -> io::Result<BytesMut> {
        let timeout = self.startup.sender_timeout_ms.map(|it| it.to_string());
        let parameters = [
            ("user", Some(self.string.user.as_str())),
            ("replication", Some("true")),
            ("application_name", Some(self.startup.application)),
            ("options", self.string.options.as_deref()),
            ("wal_sender_timeout", timeout.as_deref()),
        ];
        let given = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let mut message = BytesMut::new();
        frontend::startup_message(given, &mut message)?;
        Ok(message)
    }

    fn password(&self) -> io::Result<&[u8]> {
        match &self.password {
            Ok(password) => Ok(password.expose().as_bytes()),
            Err(cure) => Err(invalid(&format!("the server wants a password; {cure}"))),
        }
    }

    /// Checks a method, under its name in `require_auth`, before anything is sent for it.
    fn agree_to(&self, method: &str, is_bound: bool) -> io::Result<()> {
        if self.string.login_methods.as_ref().is_some_and(|allowed| !allowed.contains(&method)) {
            let problem = format!("require_auth excludes its login method, which is {method}");
            return Err(invalid(&problem));
        }
        if self.string.channel_binding == Requirement::Require && !is_bound {
            return Err(invalid(
                "channel_binding=require needs TLS, scram-sha-256 in pg_hba.conf, and a server \
                 certificate that is signed with RSA or ECDSA",
            ));
        }
        Ok(())
    }
}

impl Session {
    pub(super) async fn log_in(&mut self, login: &Login<'_>) -> Result<(), LoginError> {
        let mut out = login.startup_message()?;
        let (mut scram, mut is_challenged) = (None::<ScramSha256>, false);
        loop {
            let exchange = async {
                self.connection.send(out.split()).await?;
                self.connection.next().await
            };
            let message = match exchange.await {
                Ok(Reply::Error(error)) => return Err(LoginError::Rejected(error.into())),
                Ok(Reply::Other(message)) => message,
                Ok(_) => {
                    return Err(invalid("the server does not speak the Postgres protocol").into());
                }
                // TLS 1.3 refuses a client's certificate only after the handshake.
                Err(error) if self.connection.is_secure() => {
                    return Err(LoginError::Rejected(error.into()));
                }
                Err(error) => return Err(LoginError::Unreachable(error)),
            };
            match (message, &mut scram) {
                (Message::AuthenticationOk, None) if is_challenged => return Ok(()),
                (Message::AuthenticationOk, None) => return Ok(login.agree_to("none", false)?),
                (Message::NoticeResponse(_), _) => continue,
                (Message::AuthenticationSasl(offer), None) => {
                    scram = Some(self.begin_scram(login, &offer, &mut out)?);
                }
                (Message::AuthenticationSaslContinue(body), Some(state)) => {
                    state.update(body.data())?;
                    frontend::sasl_response(state.message(), &mut out)?;
                }
                (Message::AuthenticationSaslFinal(body), Some(state)) => {
                    state.finish(body.data())?;
                    scram = None;
                }
                (Message::AuthenticationMd5Password(body), None) => {
                    login.agree_to("md5", false)?;
                    let hash =
                        md5_hash(login.string.user.as_bytes(), login.password()?, body.salt());
                    frontend::password_message(hash.as_bytes(), &mut out)?;
                }
                (Message::AuthenticationCleartextPassword, None) => {
                    self.agree_to_cleartext(login)?;
                    frontend::password_message(login.password()?, &mut out)?;
                }
                _ => return Err(unsupported_method().into()),
            }
            is_challenged = true;
        }
    }

    fn begin_scram(
        &self,
        login: &Login<'_>,
        offer: &AuthenticationSaslBody,
        out: &mut BytesMut,
    ) -> io::Result<ScramSha256> {
        let offers = |mechanism: &str| offer.mechanisms().any(|it| Ok(it == mechanism));
        let wants_binding = login.string.channel_binding != Requirement::Disable;
        let (mechanism, binding) = match self.connection.end_point().filter(|_| wants_binding) {
            Some(hash) if offers(SCRAM_SHA_256_PLUS)? => {
                (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
            }
            _ if !offers(SCRAM_SHA_256)? => return Err(unsupported_method()),
            // This lets the server notice that its offer was removed on the way.
            Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
            None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
        };
        login.agree_to("scram-sha-256", mechanism == SCRAM_SHA_256_PLUS)?;
        let state = ScramSha256::new(login.password()?, binding);
        frontend::sasl_initial_response(mechanism, state.message(), out)?;
        Ok(state)
    }

    fn agree_to_cleartext(&self, login: &Login<'_>) -> io::Result<()> {
        login.agree_to("password", false)?;
        let is_private = self.connection.is_secure() || self.peer.socket_path().is_some();
        if !is_private && login.string.login_methods.is_none() {
            return Err(invalid(
                "it wants the password unencrypted; use TLS or scram-sha-256 in pg_hba.conf, or \
                 allow that with require_auth=password",
            ));
        }
        Ok(())
    }
}

fn unsupported_method() -> io::Error {
    invalid("its login method is not supported; use scram-sha-256 in pg_hba.conf")
}
