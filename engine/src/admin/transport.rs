//! A connection to the admin port, plain or TLS. The handshake runs on first use, in the connection's
//! own task, so that a silent client does not hold up the listener.

use std::io::{ErrorKind, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{Accept, TlsAcceptor};

use crate::tls::CurrentAcceptor;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

pub(super) enum Transport {
    Handshaking(Pin<Box<Accept<TcpStream>>>),
    Open(Pin<Box<dyn Stream>>),
    Failed,
}

impl Transport {
    pub(super) fn new(stream: TcpStream, tls: Option<&CurrentAcceptor>) -> Transport {
        let Some(current) = tls else { return Transport::Open(Box::pin(stream)) };
        // Probes have no client certificate; the token authenticates.
        let acceptor = TlsAcceptor::from(current.borrow().without_client_auth());
        Transport::Handshaking(Box::pin(acceptor.accept(stream)))
    }

    pub(super) fn poll_open(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Pin<&mut dyn Stream>>> {
        if let Transport::Handshaking(handshake) = self {
            let stream = ready!(handshake.as_mut().poll(context));
            *self = stream.map_or(Transport::Failed, |stream| Transport::Open(Box::pin(stream)));
        }
        Poll::Ready(match self {
            Transport::Open(stream) => Ok(stream.as_mut()),
            _ => Err(ErrorKind::ConnectionAborted.into()),
        })
    }
}
