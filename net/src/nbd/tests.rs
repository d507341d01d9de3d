//! Negotiations and requests that real clients do not send, and a property of the range checks.

use proptest::prelude::*;

use super::client::{self, option, option_reply};
use super::negotiation::*;
use super::*;

const DISK: Export = Export { size_bytes: 1 << 20, is_read_only: false };

fn start_negotiation(requires_tls: bool, flags: u32) -> Negotiation {
    let mut negotiation = Negotiation::new(requires_tls);
    let step = negotiation.step(&mut &flags.to_be_bytes()[..], &mut Vec::new());
    assert_eq!(step, Ok(Step::Continue));
    negotiation
}

/// The step after one option, and the types of the replies.
fn send(negotiation: &mut Negotiation, number: u32, data: &[u8]) -> (Step, Vec<u32>) {
    let mut output = Vec::new();
    let step = negotiation.step(&mut &option(number, data)[..], &mut output).unwrap();
    let mut replies = &output[..];
    (step, std::iter::from_fn(|| Some(option_reply(&mut replies)?.0)).collect())
}

fn refused(refusal: Refusal) -> (Step, Vec<u32>) {
    (Step::Continue, vec![refusal as u32])
}

#[test]
fn the_client_and_the_server_agree_on_an_export_or_its_refusal() {
    let (mut negotiation, mut output) = (Negotiation::new(false), GREETING.to_vec());
    let mut input = &client::go("disk@monday")[..];
    assert_eq!(negotiation.step(&mut input, &mut output), Ok(Step::Continue));
    assert_eq!(negotiation.step(&mut input, &mut output), Ok(Step::Open("disk@monday".into())));
    let (snapshot, mut refusal) = (Export { is_read_only: true, ..DISK }, output.clone());
    let terms = negotiation.accept(snapshot, &mut output);
    assert_eq!(client::parse_go(&output), Some(Ok(snapshot)));
    assert!((0..output.len()).all(|length| client::parse_go(&output[..length]).is_none()));
    negotiation.refuse(Refusal::Unknown, &"€".repeat(2000), &mut refusal);
    assert_eq!(client::parse_go(&refusal), Some(Err("€".repeat(1365))));

    let write = Request { command: Command::Write, flags: 0, cookie: 7, offset: 0, length: 1 };
    let mut reply = [0; client::REPLY_BYTES];
    terms.put_failure(&write, &terms.check(&write).unwrap_err(), &mut &mut reply[..]);
    assert_eq!(client::parse_reply(&reply), Ok((7, Errno::NotPermitted as u32)));
}

#[test]
fn nothing_is_revealed_or_remembered_before_tls() {
    let mut negotiation = start_negotiation(true, FIXED_NEWSTYLE);
    for number in [OPT_LIST, OPT_INFO, OPT_GO, OPT_STRUCTURED_REPLY, OPT_SET_META_CONTEXT, 99] {
        assert_eq!(send(&mut negotiation, number, &[]), refused(Refusal::TlsRequired));
        assert_eq!(send(&mut negotiation, number, b"x"), refused(Refusal::TlsRequired));
    }
    assert_eq!(send(&mut negotiation, OPT_STARTTLS, &[]), (Step::StartTls, vec![REP_ACK]));
    assert_eq!(send(&mut negotiation, OPT_STARTTLS, &[]), refused(Refusal::Invalid));
    assert_eq!(send(&mut negotiation, OPT_LIST, &[]), (Step::List, vec![]));
    assert!(!negotiation.accept(DISK, &mut Vec::new()).is_structured);

    let injected = [option(OPT_STARTTLS, &[]), option(OPT_LIST, &[])].concat();
    for (input, violation) in [
        (injected, Violation::DataBeforeTls),
        (option(OPT_EXPORT_NAME, b"disk"), Violation::TlsRequired),
    ] {
        let step = start_negotiation(true, FIXED_NEWSTYLE).step(&mut &input[..], &mut Vec::new());
        assert_eq!(step, Err(violation));
    }
}

#[test]
fn a_malformed_option_is_refused_and_the_negotiation_goes_on() {
    let mut negotiation = start_negotiation(false, FIXED_NEWSTYLE);
    assert_eq!(send(&mut negotiation, OPT_SET_META_CONTEXT, &[0; 8]), refused(Refusal::Invalid));
    send(&mut negotiation, OPT_STRUCTURED_REPLY, &[]);
    for (number, data) in [
        (OPT_LIST, &b"x"[..]),
        (OPT_GO, b"\0\0\0\x09disk\0\0"),
        (OPT_INFO, b"\0\0\0\x04disk\0\x01"),
        (OPT_SET_META_CONTEXT, b"\0\0\0\0\xff\xff\xff\xff"),
        (OPT_LIST_META_CONTEXT, b"\0\0\0\0\0\0\0\0x"),
    ] {
        assert_eq!(send(&mut negotiation, number, data), refused(Refusal::Invalid));
    }
    assert_eq!(send(&mut negotiation, OPT_ABORT, &[]), (Step::Abort, vec![REP_ACK]));
}

#[test]
fn the_allocation_context_applies_only_to_the_export_that_it_was_selected_for() {
    let mut negotiation = start_negotiation(false, FIXED_NEWSTYLE);
    send(&mut negotiation, OPT_STRUCTURED_REPLY, &[]);
    let query = b"\0\0\0\x01a\0\0\0\x01\0\0\0\x0fbase:allocation";
    assert_eq!(send(&mut negotiation, OPT_SET_META_CONTEXT, query).1, [REP_META_CONTEXT, REP_ACK]);
    for (name, has_allocation) in [(b"a", true), (b"b", false)] {
        send(&mut negotiation, OPT_EXPORT_NAME, name);
        let mut output = Vec::new();
        assert_eq!(negotiation.accept(DISK, &mut output).has_allocation, has_allocation);
        assert_eq!(output.len(), 134, "the reply is padded for a client without NO_ZEROES");
    }
}

proptest! {
    #[test]
    fn a_request_passes_exactly_if_its_range_is_inside_the_export(
        command in prop::sample::select(vec![Command::Read, Command::Write, Command::Trim]),
        offset in prop_oneof![0..40_u64, u64::MAX - 40..=u64::MAX],
        length in 0..40_u32,
        size_bytes in 0..60_u64,
    ) {
        let request = Request { command, flags: client::FLAG_FUA, cookie: !offset, offset, length };
        prop_assert_eq!(Request::parse(&mut &client::encode(&request)[..]), Ok(Some(request)));
        let terms = start_negotiation(false, FIXED_NEWSTYLE).accept(Export { size_bytes, ..DISK }, &mut Vec::new());
        let is_inside = u128::from(offset) + u128::from(length) <= u128::from(size_bytes);
        prop_assert_eq!(terms.check(&request).is_ok(), is_inside && length > 0);
    }
}
