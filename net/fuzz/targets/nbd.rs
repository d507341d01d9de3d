//! The server's side of an NBD connection: no input panics, the output does not depend on how the bytes arrive, no
//! export is named before a required STARTTLS, and a request that passes its check stays within the export.

use nilas_net::nbd::{Command, Export, Negotiation, Refusal, Request, Step, Terms, Violation};

const EXPORT: Export = Export { size_bytes: 1 << 20, is_read_only: false };

pub(crate) fn run(data: &[u8]) {
    assert_eq!(serve(data, data.len().max(1), false), serve(data, 3, false));
    // Byte by byte, so that nothing follows STARTTLS too early.
    serve(data, 1, true);
}

/// The output, and the violation that ended the connection.
fn serve(data: &[u8], piece_bytes: usize, requires_tls: bool) -> (Vec<u8>, Option<Violation>) {
    let mut server = Server {
        negotiation: Negotiation::new(requires_tls),
        awaits_tls: requires_tls,
        terms: None,
        payload_bytes: 0,
        is_closed: false,
        output: Vec::new(),
    };
    let mut pending = Vec::new();
    for piece in data.chunks(piece_bytes) {
        pending.extend_from_slice(piece);
        let mut input = &pending[..];
        loop {
            let before = input.len();
            match server.consume(&mut input) {
                Err(violation) => return (server.output, Some(violation)),
                Ok(()) if server.is_closed => return (server.output, None),
                Ok(()) if input.len() == before => break,
                Ok(()) => {}
            }
        }
        pending = input.to_vec();
    }
    (server.output, None)
}

struct Server {
    negotiation: Negotiation,
    awaits_tls: bool,
    terms: Option<Terms>,
    /// What is left of the current write.
    payload_bytes: usize,
    is_closed: bool,
    output: Vec<u8>,
}

impl Server {
    fn consume(&mut self, input: &mut &[u8]) -> Result<(), Violation> {
        let Some(terms) = self.terms else { return self.negotiate(input) };
        let skipped = self.payload_bytes.min(input.len());
        (*input, self.payload_bytes) = (&input[skipped..], self.payload_bytes - skipped);
        let Some(request) = Request::parse(input)? else { return Ok(()) };
        self.payload_bytes = request.payload_bytes();
        match (request.command, terms.check(&request)) {
            (Command::Disconnect, _) => self.is_closed = true,
            (_, Err(failure)) => terms.put_failure(&request, &failure, &mut self.output),
            (command, Ok(())) => {
                let end = u128::from(request.offset) + u128::from(request.length);
                assert!(command == Command::Flush || end <= EXPORT.size_bytes.into());
                terms.put_success(&request, &mut self.output);
            }
        }
        Ok(())
    }

    fn negotiate(&mut self, input: &mut &[u8]) -> Result<(), Violation> {
        let Server { negotiation, output, .. } = self;
        match negotiation.step(input, output)? {
            Step::Receive | Step::Continue => {}
            Step::Abort => self.is_closed = true,
            Step::StartTls => assert!(std::mem::take(&mut self.awaits_tls)),
            _ if self.awaits_tls => panic!("an export is reached without TLS"),
            Step::List => negotiation.list(["disk"], output),
            Step::Open(name) if name == "disk" => {
                self.terms = Some(negotiation.accept(EXPORT, output));
            }
            Step::Describe(name) | Step::Open(name) => {
                self.is_closed = negotiation.refuse(Refusal::Unknown, &name, output) == Step::Abort;
            }
        }
        Ok(())
    }
}
