//! The server's side of fixed newstyle negotiation. It replies to most options itself, and returns a [`Step`] for
//! those that need the exports or TLS.

use bytes::{Buf, BufMut};

use super::transmission::{ALLOCATION_ID, PAYLOAD_BYTES_MAX, Terms};
use super::{Export, Violation};

/// The server's first bytes: two magic numbers, and the flags `FIXED_NEWSTYLE` and `NO_ZEROES`.
pub const GREETING: &[u8] = b"NBDMAGICIHAVEOPT\0\x03";
/// The longest option. Names and queries have at most 4 KiB each.
pub(crate) const OPTION_BYTES_MAX: usize = 16 << 10;

pub(super) const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
pub(super) const REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
pub(super) const FIXED_NEWSTYLE: u32 = 1;
pub(super) const NO_ZEROES: u32 = 2;

pub(super) const OPT_EXPORT_NAME: u32 = 1;
pub(super) const OPT_ABORT: u32 = 2;
pub(super) const OPT_LIST: u32 = 3;
pub(super) const OPT_STARTTLS: u32 = 5;
pub(super) const OPT_INFO: u32 = 6;
pub(super) const OPT_GO: u32 = 7;
pub(super) const OPT_STRUCTURED_REPLY: u32 = 8;
pub(super) const OPT_LIST_META_CONTEXT: u32 = 9;
pub(super) const OPT_SET_META_CONTEXT: u32 = 10;

pub(super) const REP_ACK: u32 = 1;
const REP_SERVER: u32 = 2;
pub(super) const REP_INFO: u32 = 3;
pub(super) const REP_META_CONTEXT: u32 = 4;
pub(super) const INFO_EXPORT: u16 = 0;
const INFO_BLOCK_SIZE: u16 = 3;

/// `HAS_FLAGS`, `SEND_FLUSH`, `SEND_FUA`, `SEND_TRIM`, `SEND_WRITE_ZEROES` and `CAN_MULTI_CONN`.
const EXPORT_FLAGS: u16 = 1 | 1 << 2 | 1 << 3 | 1 << 5 | 1 << 6 | 1 << 8;
pub(super) const READ_ONLY: u16 = 1 << 1;
const PREFERRED_BLOCK_BYTES: u32 = 4096;
/// What follows the reply to `EXPORT_NAME`, unless the client set `NO_ZEROES`.
const PADDING_BYTES: usize = 124;
const STRING_BYTES_MAX: usize = 4096;
const ALLOCATION: &[u8] = b"base:allocation";

/// An error reply to an option. The client may continue with another option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Refusal {
    /// The option is not known.
    Unsupported = 0x8000_0001,
    /// The server's policy forbids it.
    Policy = 0x8000_0002,
    /// The option is malformed, or out of order.
    Invalid = 0x8000_0003,
    /// `STARTTLS` must come first.
    TlsRequired = 0x8000_0005,
    /// There is no such export.
    Unknown = 0x8000_0006,
}

/// What the caller does next. It sends the output in every case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Receive more input.
    Receive,
    /// Call [`Negotiation::step`] again.
    Continue,
    /// Call [`Negotiation::list`] or [`Negotiation::refuse`].
    List,
    /// Look up this export, and call [`Negotiation::accept`] or [`Negotiation::refuse`].
    Describe(String),
    /// As `Describe`, but an accepted export ends the negotiation.
    Open(String),
    /// Run the TLS handshake, and pass only decrypted input from then on.
    StartTls,
    /// Close the connection.
    Abort,
}

/// The state of one connection before its transmission phase.
#[derive(Debug)]
pub struct Negotiation {
    client_flags: Option<u32>,
    requires_tls: bool,
    awaits_tls: bool,
    is_structured: bool,
    /// The export for which `base:allocation` was selected.
    allocation_export: Option<String>,
    /// The current option, and the export that it names.
    option: u32,
    export: String,
}

impl Negotiation {
    /// A negotiation whose [`GREETING`] has been sent. TLS is either required or refused.
    pub fn new(requires_tls: bool) -> Negotiation {
        Negotiation {
            client_flags: None,
            requires_tls,
            awaits_tls: requires_tls,
            is_structured: false,
            allocation_export: None,
            option: 0,
            export: String::new(),
        }
    }

    /// Consumes at most one message from the front of `input`, and appends replies to `output`.
    pub fn step(&mut self, input: &mut &[u8], output: &mut Vec<u8>) -> Result<Step, Violation> {
        if self.client_flags.is_none() {
            let Ok(flags) = input.try_get_u32() else { return Ok(Step::Receive) };
            if flags & !NO_ZEROES != FIXED_NEWSTYLE {
                return Err(Violation::ClientFlags);
            }
            self.client_flags = Some(flags);
            return Ok(Step::Continue);
        }
        let Some((mut header, rest)) = input.split_at_checked(16) else { return Ok(Step::Receive) };
        let (magic, option, length) = (header.get_u64(), header.get_u32(), header.get_u32());
        if magic != OPTION_MAGIC {
            return Err(Violation::Magic);
        }
        if length as usize > OPTION_BYTES_MAX {
            return Err(Violation::OptionTooLarge(length));
        }
        let Some((data, rest)) = rest.split_at_checked(length as usize) else {
            return Ok(Step::Receive);
        };
        (*input, self.option) = (rest, option);
        if self.awaits_tls && option == OPT_EXPORT_NAME {
            return Err(Violation::TlsRequired);
        }
        match self.handle(data, output) {
            Ok(Step::StartTls) if !rest.is_empty() => Err(Violation::DataBeforeTls),
            Ok(step) => Ok(step),
            Err((refusal, message)) => Ok(self.refuse(refusal, message, output)),
        }
    }

    fn handle(
        &mut self,
        data: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<Step, (Refusal, &'static str)> {
        let malformed = (Refusal::Invalid, "the option's data is malformed");
        let step = match self.option {
            OPT_ABORT => Step::Abort,
            OPT_STARTTLS if !self.requires_tls => {
                return Err((Refusal::Policy, "TLS is not configured here; use an nbd:// address"));
            }
            option if self.awaits_tls && option != OPT_STARTTLS => {
                return Err((Refusal::TlsRequired, "TLS is required; use an nbds:// address"));
            }
            OPT_STARTTLS | OPT_LIST | OPT_STRUCTURED_REPLY if !data.is_empty() => {
                return Err(malformed);
            }
            OPT_STARTTLS if self.awaits_tls => {
                self.awaits_tls = false;
                Step::StartTls
            }
            OPT_STARTTLS => return Err((Refusal::Invalid, "TLS is already on")),
            OPT_LIST => return Ok(Step::List),
            OPT_EXPORT_NAME => return Ok(Step::Open(self.select(data))),
            OPT_INFO => return Ok(Step::Describe(self.select(info_name(data).ok_or(malformed)?))),
            OPT_GO => return Ok(Step::Open(self.select(info_name(data).ok_or(malformed)?))),
            OPT_STRUCTURED_REPLY => {
                self.is_structured = true;
                Step::Continue
            }
            OPT_LIST_META_CONTEXT | OPT_SET_META_CONTEXT if !self.is_structured => {
                return Err((Refusal::Invalid, "negotiate structured replies first"));
            }
            OPT_LIST_META_CONTEXT | OPT_SET_META_CONTEXT => {
                self.meta_context(data, output).ok_or(malformed)?;
                Step::Continue
            }
            _ => return Err((Refusal::Unsupported, "this option is not supported")),
        };
        self.reply(REP_ACK, &[], output);
        Ok(step)
    }

    fn select(&mut self, name: &[u8]) -> String {
        self.export = String::from_utf8_lossy(name).into_owned();
        self.export.clone()
    }

    /// Lists or selects `base:allocation`, the only context. `None` if the option is malformed.
    fn meta_context(&mut self, mut data: &[u8], output: &mut Vec<u8>) -> Option<()> {
        let is_list = self.option == OPT_LIST_META_CONTEXT;
        if !is_list {
            self.allocation_export = None;
        }
        let (name, queries) = (string(&mut data)?, data.try_get_u32().ok()?);
        let mut is_match = is_list && queries == 0;
        for _ in 0..queries {
            let query = string(&mut data)?;
            is_match |= query == ALLOCATION || is_list && query == b"base:";
        }
        data.is_empty().then_some(())?;
        if is_match {
            let id = if is_list { 0 } else { ALLOCATION_ID };
            self.reply(REP_META_CONTEXT, &[&id.to_be_bytes(), ALLOCATION], output);
            if !is_list {
                self.allocation_export = Some(self.select(name));
            }
        }
        Some(())
    }

    /// Replies to [`Step::List`].
    pub fn list<'a>(&self, names: impl IntoIterator<Item = &'a str>, output: &mut Vec<u8>) {
        for name in names {
            self.reply(REP_SERVER, &[&(name.len() as u32).to_be_bytes(), name.as_bytes()], output);
        }
        self.reply(REP_ACK, &[], output);
    }

    /// Replies to [`Step::Describe`] or [`Step::Open`]. After the latter, the returned terms apply.
    pub fn accept(&self, export: Export, output: &mut Vec<u8>) -> Terms {
        let flags = EXPORT_FLAGS | if export.is_read_only { READ_ONLY } else { 0 };
        let facts = [&export.size_bytes.to_be_bytes()[..], &flags.to_be_bytes()].concat();
        if self.option == OPT_EXPORT_NAME {
            output.put_slice(&facts);
            if self.client_flags.is_some_and(|flags| flags & NO_ZEROES == 0) {
                output.put_bytes(0, PADDING_BYTES);
            }
        } else {
            self.reply(REP_INFO, &[&INFO_EXPORT.to_be_bytes(), &facts], output);
            // Sent even if not requested, which is allowed: otherwise clients assume 512-byte alignment.
            let sizes = [1, PREFERRED_BLOCK_BYTES, PAYLOAD_BYTES_MAX].map(u32::to_be_bytes);
            self.reply(REP_INFO, &[&INFO_BLOCK_SIZE.to_be_bytes(), sizes.as_flattened()], output);
            self.reply(REP_ACK, &[], output);
        }
        let has_allocation = self.allocation_export.as_ref() == Some(&self.export);
        Terms { export, is_structured: self.is_structured, has_allocation }
    }

    /// Refuses the current option. `EXPORT_NAME` has no error reply, so its refusal is [`Step::Abort`].
    pub fn refuse(&self, refusal: Refusal, message: &str, output: &mut Vec<u8>) -> Step {
        if self.option == OPT_EXPORT_NAME {
            return Step::Abort;
        }
        self.reply(refusal as u32, &[shortened(message)], output);
        Step::Continue
    }

    fn reply(&self, kind: u32, fields: &[&[u8]], output: &mut Vec<u8>) {
        output.put_u64(REPLY_MAGIC);
        output.put_u32(self.option);
        output.put_u32(kind);
        output.put_u32(fields.iter().map(|field| field.len() as u32).sum());
        fields.iter().for_each(|field| output.put_slice(field));
    }
}

/// Truncates a message to the protocol's string limit.
pub(super) fn shortened(message: &str) -> &[u8] {
    &message.as_bytes()[..message.floor_char_boundary(STRING_BYTES_MAX)]
}

/// Consumes a length-prefixed string.
fn string<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = data.try_get_u32().ok()? as usize;
    data.split_off(..length)
}

/// The export that `INFO` or `GO` names. The list of requested information is only checked for its length.
fn info_name(mut data: &[u8]) -> Option<&[u8]> {
    let (name, requests) = (string(&mut data)?, data.try_get_u16().ok()?);
    (data.len() == 2 * usize::from(requests)).then_some(name)
}
