//! The client's side of a plain connection with simple replies, for simulations and tests. A client sends [`go`],
//! collects input until [`parse_go`] has a result, and then exchanges requests and replies.

use bytes::{Buf, BufMut};

use super::negotiation::{
    FIXED_NEWSTYLE, INFO_EXPORT, NO_ZEROES, OPT_GO, OPTION_MAGIC, READ_ONLY, REP_ACK, REP_INFO,
    REPLY_MAGIC,
};
use super::transmission::{FUA, REQUEST_MAGIC, SIMPLE_MAGIC};
use super::{Export, GREETING, REQUEST_BYTES, Request, Violation};

/// The value of [`Request::flags`] for a write that must be durable when it is acknowledged.
pub const FLAG_FUA: u16 = FUA;
/// The length of a simple reply. The data of a successful read follows it.
pub(crate) const REPLY_BYTES: usize = 16;

/// The client's flags, and the option `GO` for an export.
pub fn go(name: &str) -> Vec<u8> {
    let data = [&(name.len() as u32).to_be_bytes(), name.as_bytes(), &[0, 0]].concat();
    [&(FIXED_NEWSTYLE | NO_ZEROES).to_be_bytes()[..], &option(OPT_GO, &data)].concat()
}

pub(super) fn option(number: u32, data: &[u8]) -> Vec<u8> {
    let length = (data.len() as u32).to_be_bytes();
    [&OPTION_MAGIC.to_be_bytes()[..], &number.to_be_bytes(), &length, data].concat()
}

/// The export or the server's message, from all input so far. `None` while that is incomplete.
pub fn parse_go(mut input: &[u8]) -> Option<Result<Export, String>> {
    if input.split_off(..GREETING.len())? != GREETING {
        return Some(Err("the server's greeting is unknown".to_owned()));
    }
    let mut export = Err("the server did not describe the export".to_owned());
    loop {
        match option_reply(&mut input)? {
            (REP_ACK, _) => return Some(export),
            (REP_INFO, mut data) => {
                if data.len() == 12 && data.get_u16() == INFO_EXPORT {
                    let (size_bytes, flags) = (data.get_u64(), data.get_u16());
                    export = Ok(Export { size_bytes, is_read_only: flags & READ_ONLY != 0 });
                }
            }
            (_, message) => return Some(Err(String::from_utf8_lossy(message).into_owned())),
        }
    }
}

/// Consumes a reply to an option, and returns its type and data. A wrong magic number gives type 0.
pub(super) fn option_reply<'a>(input: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let mut header = input.split_off(..20)?;
    if header.get_u64() != REPLY_MAGIC {
        return Some((0, b"the server's reply has a wrong magic number"));
    }
    let (_option, kind, length) = (header.get_u32(), header.get_u32(), header.get_u32());
    Some((kind, input.split_off(..length as usize)?))
}

/// The bytes of a request. The payload of a write follows them.
pub fn encode(request: &Request) -> [u8; REQUEST_BYTES] {
    let mut bytes = [0; REQUEST_BYTES];
    let mut output = &mut bytes[..];
    output.put_u32(REQUEST_MAGIC);
    output.put_u16(request.flags);
    output.put_u16(request.command as u16);
    output.put_u64(request.cookie);
    output.put_u64(request.offset);
    output.put_u32(request.length);
    bytes
}

/// The cookie of a simple reply, and its error number, which is 0 for success.
pub fn parse_reply(bytes: &[u8; REPLY_BYTES]) -> Result<(u64, u32), Violation> {
    let mut input = &bytes[..];
    let (magic, errno, cookie) = (input.get_u32(), input.get_u32(), input.get_u64());
    if magic == SIMPLE_MAGIC { Ok((cookie, errno)) } else { Err(Violation::Magic) }
}
