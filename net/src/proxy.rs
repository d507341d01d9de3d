//! Parses the PROXY protocol header, version 2, with which a load balancer passes on the client's
//! address (HAProxy's `doc/proxy-protocol.txt`, section 2.2). The text format of version 1 is
//! rejected. The caller decides which load balancers to trust.

#[cfg(test)]
mod tests;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use crc_fast::CrcAlgorithm;

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, version and command, address family, and length field.
const FIXED_BYTES: usize = 16;
/// Limit on the bytes after the fixed part: the addresses (at most 216 bytes) and TLV fields. Cloud
/// load balancers add under 100 bytes. One that forwards a client certificate adds 2,000 to 3,000.
pub const PROXY_BLOCK_BYTES_MAX: usize = 4096;

/// The type and length of a TLV field.
const FIELD_HEAD_BYTES: usize = 3;
/// The TLV field that holds the header's CRC-32C, computed with this field's value zeroed.
const CHECKSUM_FIELD: u8 = 0x03;
const CHECKSUM_BYTES: usize = 4;

/// The result of parsing the first bytes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyParsed {
    /// The header is valid so far, but incomplete.
    Partial,
    /// A complete header.
    Whole {
        /// The client's address. `None` for the load balancer's own connections (`LOCAL`, used by
        /// health checks) and if the address is unknown. The caller then uses the socket's peer
        /// address.
        source: Option<SocketAddr>,
        /// The header's length in bytes.
        length: usize,
    },
}

/// Why the first bytes of a connection are not a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    #[error("the connection does not start with a PROXY protocol v2 signature")]
    Signature,
    #[error("unsupported version and command {0:#04x}")]
    Command(u8),
    #[error("unsupported address family and transport {0:#04x}")]
    Family(u8),
    #[error("{0} bytes follow the header's fixed part, more than {PROXY_BLOCK_BYTES_MAX}")]
    TooLong(usize),
    #[error("the addresses are truncated")]
    Addresses,
    #[error("a TLV field is malformed")]
    Field,
    #[error("the checksum does not match")]
    Checksum,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Local,
    Proxy,
}

/// Parses the header at the start of `bytes`. An invalid fixed part is rejected without waiting for
/// the rest.
pub fn parse_proxy(bytes: &[u8]) -> Result<ProxyParsed, ProxyError> {
    let seen = bytes.len().min(SIGNATURE.len());
    if bytes[..seen] != SIGNATURE[..seen] {
        return Err(ProxyError::Signature);
    }
    let command = match bytes.get(12) {
        None => return Ok(ProxyParsed::Partial),
        Some(0x20) => Command::Local,
        Some(0x21) => Command::Proxy,
        Some(other) => return Err(ProxyError::Command(*other)),
    };
    let Some(&family) = bytes.get(13) else { return Ok(ProxyParsed::Partial) };
    let addresses_bytes = match (command, addresses_bytes(family)) {
        (Command::Proxy, None) => return Err(ProxyError::Family(family)),
        (_, known) => known,
    };
    let Some(&[high, low]) = bytes.get(14..FIXED_BYTES) else { return Ok(ProxyParsed::Partial) };
    let block_bytes = usize::from(u16::from_be_bytes([high, low]));
    if block_bytes > PROXY_BLOCK_BYTES_MAX {
        return Err(ProxyError::TooLong(block_bytes));
    }
    let length = FIXED_BYTES + block_bytes;
    let Some(header) = bytes.get(..length) else { return Ok(ProxyParsed::Partial) };
    // Addresses are skipped for LOCAL, where they have no meaning, and for the unspecified family,
    // where they may have any format. A checksum is still verified if it can be found.
    if command == Command::Local || family == 0 {
        let fields = addresses_bytes.and_then(|count| header.get(FIXED_BYTES + count..));
        return match fields.map(|fields| check_fields(header, fields)) {
            Some(Err(ProxyError::Checksum)) => Err(ProxyError::Checksum),
            _ => Ok(ProxyParsed::Whole { source: None, length }),
        };
    }
    let split = header[FIXED_BYTES..].split_at_checked(addresses_bytes.unwrap_or_default());
    let (addresses, fields) = split.ok_or(ProxyError::Addresses)?;
    check_fields(header, fields)?;
    Ok(ProxyParsed::Whole { source: source(family, addresses), length })
}

/// The length of a family's two addresses, or `None` for an unknown family.
fn addresses_bytes(family: u8) -> Option<usize> {
    match family {
        0x00 => Some(0),
        0x11 | 0x12 => Some(12),
        0x21 | 0x22 => Some(36),
        0x31 | 0x32 => Some(216),
        _ => None,
    }
}

/// Extracts the client's address. The protocol lets a receiver treat datagram and Unix socket
/// families as unspecified.
fn source(family: u8, addresses: &[u8]) -> Option<SocketAddr> {
    match (family, addresses) {
        (0x11, [a, b, c, d, _, _, _, _, high, low, ..]) => {
            let ip = Ipv4Addr::new(*a, *b, *c, *d);
            Some(SocketAddr::from((ip, u16::from_be_bytes([*high, *low]))))
        }
        (0x21, addresses) => {
            let (ip, rest) = addresses.split_first_chunk::<16>()?;
            let port = rest.get(16..)?.first_chunk::<2>()?;
            Some(SocketAddr::from((Ipv6Addr::from_octets(*ip), u16::from_be_bytes(*port))))
        }
        _ => None,
    }
}

/// Checks that the TLV fields at the end of `header` are well formed, and verifies the checksum if
/// there is one.
fn check_fields(header: &[u8], mut fields: &[u8]) -> Result<(), ProxyError> {
    let mut checksum = None;
    while !fields.is_empty() {
        let (head, rest) =
            fields.split_first_chunk::<FIELD_HEAD_BYTES>().ok_or(ProxyError::Field)?;
        let value_bytes = usize::from(u16::from_be_bytes([head[1], head[2]]));
        let (value, after) = rest.split_at_checked(value_bytes).ok_or(ProxyError::Field)?;
        if head[0] == CHECKSUM_FIELD {
            let stated = <[u8; CHECKSUM_BYTES]>::try_from(value).map_err(|_| ProxyError::Field)?;
            if checksum.replace((stated, after.len())).is_some() {
                return Err(ProxyError::Field);
            }
        }
        fields = after;
    }
    let Some((stated, after_bytes)) = checksum else { return Ok(()) };
    let after = header.len() - after_bytes;
    let mut digest = crc_fast::Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in [&header[..after - CHECKSUM_BYTES], &[0; CHECKSUM_BYTES], &header[after..]] {
        digest.update(part);
    }
    let is_valid = digest.finalize() == u64::from(u32::from_be_bytes(stated));
    is_valid.then_some(()).ok_or(ProxyError::Checksum)
}
