//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1) that `libpq` needs. rustls refuses to parse version 1
//! certificates, and exposes neither a common name nor a validity period.

use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};

const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xA0;
const EXTENSIONS: u8 = 0xA3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTHENTICATION: &[u8] = &[0x2B, 6, 1, 5, 5, 7, 3, 1];
/// The bit `keyCertSign` in the first byte of a key usage.
const SIGNS_CERTIFICATES: u8 = 0x04;

/// DER values that follow each other.
#[derive(Clone, Copy)]
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// The tag and the content of the next value.
    fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk::<2>()?;
        let (length, rest) = match first {
            0..=0x7F => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |sum, digit| (sum << 8) | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// The content of the next value, which is consumed only if it has this tag.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() != Some(&tag) {
            return None;
        }
        self.any().map(|(_, content)| content)
    }

    /// The next sequence with its header, and a reader of its content.
    fn sequence(&mut self) -> Option<(&'a [u8], Reader<'a>)> {
        let before = self.0;
        let content = self.take(SEQUENCE)?;
        Some((&before[..before.len() - self.0.len()], Reader(content)))
    }

    /// A bit string of whole bytes.
    fn bits(&mut self) -> Option<&'a [u8]> {
        self.take(BIT_STRING)?.strip_prefix(&[0])
    }

    /// A time, in seconds since 1970.
    fn time(&mut self) -> Option<i64> {
        let (tag, text) = self.any()?;
        let digits = text.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
        let number =
            |digits: &[u8]| digits.iter().fold(0, |sum, it| 10 * sum + i64::from(it - b'0'));
        let (year, rest) = match (tag, digits.len()) {
            (UTC_TIME, 12) => (1950 + (number(&digits[..2]) + 50) % 100, &digits[2..]),
            (GENERALIZED_TIME, 14) => (number(&digits[..4]), &digits[4..]),
            _ => return None,
        };
        let [month, day, hour, minute, second] =
            [0, 2, 4, 6, 8].map(|at| number(&rest[at..at + 2]));
        // Years are counted from March, so that a leap day is the last of its year.
        let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days = 365 * year + leap_days + (153 * month + 2) / 5 + day - 719_469;
        Some(((24 * days + hour) * 60 + minute) * 60 + second)
    }
}

/// A certificate. Names and algorithms are the contents of their DER values.
#[derive(Default)]
pub(super) struct Certificate<'a> {
    signed: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    signature: &'a [u8],
    pub(super) is_version_3: bool,
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    not_before: i64,
    not_after: i64,
    /// The whole `SubjectPublicKeyInfo`.
    pub(super) key_info: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
    pub(super) dns_names: Vec<&'a [u8]>,
    pub(super) addresses: Vec<&'a [u8]>,
    pub(super) is_ca: bool,
    /// The most CAs that may follow it in a chain.
    pub(super) path_length_max: Option<usize>,
    /// Whether its key usage excludes signing certificates.
    pub(super) cannot_issue: bool,
    pub(super) has_name_constraints: bool,
    /// Whether it is for other purposes than servers, or has a critical extension that is not understood.
    pub(super) is_restricted: bool,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, mut outer) = Reader(der).sequence()?;
        let (signed, mut fields) = outer.sequence()?;
        let is_version_3 = fields.take(VERSION) == Some(&[INTEGER, 1, 2][..]);
        fields.take(INTEGER)?;
        let signature_algorithm = fields.take(SEQUENCE)?;
        if outer.take(SEQUENCE)? != signature_algorithm {
            return None;
        }
        let issuer = fields.take(SEQUENCE)?;
        let (_, mut validity) = fields.sequence()?;
        let subject = fields.take(SEQUENCE)?;
        let (key_info, mut key) = fields.sequence()?;
        let mut certificate = Certificate {
            signed,
            signature_algorithm,
            signature: outer.bits()?,
            is_version_3,
            issuer,
            subject,
            not_before: validity.time()?,
            not_after: validity.time()?,
            key_info,
            key_algorithm: key.take(SEQUENCE)?,
            key: key.bits()?,
            ..Certificate::default()
        };
        while !fields.0.is_empty() {
            if let (EXTENSIONS, content) = fields.any()? {
                let (_, mut extensions) = Reader(content).sequence()?;
                while !extensions.0.is_empty() {
                    certificate.read_extension(extensions.sequence()?.1)?;
                }
            }
        }
        Some(certificate)
    }

    fn read_extension(&mut self, mut extension: Reader<'a>) -> Option<()> {
        let is_true = |value: Option<&[u8]>| value.is_some_and(|it| it != [0]);
        let id = extension.take(OBJECT_ID)?;
        let is_critical = is_true(extension.take(BOOLEAN));
        let mut value = Reader(extension.take(OCTET_STRING)?);
        match id {
            ALTERNATIVE_NAMES => {
                let (_, mut names) = value.sequence()?;
                while !names.0.is_empty() {
                    match names.any()? {
                        (DNS_NAME, name) => self.dns_names.push(name),
                        (IP_ADDRESS, address) => self.addresses.push(address),
                        _ => {}
                    }
                }
            }
            BASIC_CONSTRAINTS => {
                let (_, mut constraints) = value.sequence()?;
                self.is_ca = is_true(constraints.take(BOOLEAN));
                self.path_length_max = match constraints.take(INTEGER) {
                    Some(&[length]) => Some(length.into()),
                    _ => None,
                };
            }
            KEY_USAGE => {
                let bits = value.take(BIT_STRING)?;
                self.cannot_issue = bits.get(1).is_none_or(|it| it & SIGNS_CERTIFICATES == 0);
            }
            EXTENDED_KEY_USAGE => {
                let (_, mut list) = value.sequence()?;
                let mut purposes = std::iter::from_fn(|| list.take(OBJECT_ID));
                self.is_restricted |= !purposes.any(|it| it == SERVER_AUTHENTICATION);
            }
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            _ => self.is_restricted |= is_critical,
        }
        Some(())
    }

    /// The first one in its subject.
    pub(super) fn common_name(&self) -> Option<&'a [u8]> {
        let mut parts = Reader(self.subject);
        loop {
            let mut attributes = Reader(parts.take(SET)?);
            while let Some((_, mut attribute)) = attributes.sequence() {
                if attribute.take(OBJECT_ID)? == COMMON_NAME {
                    return attribute.any().map(|(_, name)| name);
                }
            }
        }
    }

    pub(super) fn check_validity(&self, now: UnixTime) -> Result<(), rustls::CertificateError> {
        match now.as_secs() as i64 {
            now if now < self.not_before => Err(rustls::CertificateError::NotValidYet),
            now if now > self.not_after => Err(rustls::CertificateError::Expired),
            _ => Ok(()),
        }
    }

    /// Whether its key has made a signature with this algorithm.
    pub(super) fn has_signed(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        *algorithm.public_key_alg_id() == *self.key_algorithm
            && algorithm.verify_signature(self.key, message, signature).is_ok()
    }

    /// Whether it has signed another certificate with one of these algorithms.
    pub(super) fn has_issued(
        &self,
        other: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        self.subject == other.issuer
            && algorithms.iter().any(|algorithm| {
                *algorithm.signature_alg_id() == *other.signature_algorithm
                    && self.has_signed(*algorithm, other.signed, other.signature)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read() {
        assert_eq!(Reader(b"\x17\x0d700101000000Z").time(), Some(0));
        assert_eq!(Reader(b"\x17\x0d240229120001Z").time(), Some(1_709_208_001));
        assert_eq!(Reader(b"\x18\x0f21000301000000Z").time(), Some(4_107_542_400));
        assert_eq!(Reader(b"\x17\x0d24022912000xZ").time(), None);
    }
}
