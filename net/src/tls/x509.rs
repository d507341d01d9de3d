//! The fields of an X.509 certificate (RFC 5280, section 4.1) that `chain` and `libpq` need; rustls exposes few, and refuses
//! version 1. `x509-cert` decodes them one by one, because its whole `Certificate` refuses some that OpenSSL accepts: long
//! serial numbers, dates before 1970, and extensions that a UUID identifies.

use rustls::CertificateError;
use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::crl::CrlDistributionPoints;
use x509_cert::ext::pkix::name::DistributionPointName;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, KeyUsage, SubjectKeyIdentifier};
use x509_cert::name::Name;
use x509_cert::time::Time;

/// Context-specific tags.
const VERSION: u8 = 0xA0;
const EXTENSIONS: u8 = 0xA3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// Object identifiers.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_ID: &[u8] = &[0x55, 29, 14];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
const ISSUER_KEY_ID: &[u8] = &[0x55, 29, 35];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xF8, 0x42, 1, 1];

pub(super) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// The part of a certificate or a revocation list that its issuer has signed, with the signature.
#[derive(Debug, Default)]
pub(super) struct Signed {
    message: Vec<u8>,
    pub(super) algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl Signed {
    /// Also returns the fields of the signed part.
    pub(super) fn parse(der: &[u8]) -> Option<(Signed, Vec<AnyRef<'_>>)> {
        let [message, algorithm, signature] = sequence(der)?[..] else { return None };
        algorithm.tag().assert_eq(Tag::Sequence).ok()?;
        let signed = Signed {
            message: message.to_der().ok()?,
            algorithm: algorithm.value().to_vec(),
            signature: bits(signature)?,
        };
        Some((signed, fields(message)?))
    }

    pub(super) fn is_signed_by(&self, issuer: &Certificate, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|algorithm| {
            *algorithm.signature_alg_id() == *self.algorithm
                && issuer.has_signed(*algorithm, &self.message, &self.signature)
        })
    }
}

pub(super) struct Extension<'a> {
    pub(super) id: &'a [u8],
    pub(super) is_critical: bool,
    pub(super) value: &'a [u8],
}

impl<'a> Extension<'a> {
    pub(super) fn parse_all(der: &'a [u8]) -> Option<Vec<Extension<'a>>> {
        let parse = |extension: AnyRef<'a>| {
            let fields = fields(extension)?;
            let (id, value) = (fields.first()?.value(), fields.last()?.value());
            Some(Extension { id, is_critical: fields.iter().any(is_true), value })
        };
        sequence(der)?.into_iter().map(parse).collect()
    }
}

/// A certificate. Names, numbers and algorithms are the contents of their DER values.
#[derive(Debug, Default)]
pub(super) struct Certificate {
    pub(super) der: Vec<u8>,
    pub(super) signed: Signed,
    pub(super) is_version_3: bool,
    pub(super) serial: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    not_before: u64,
    not_after: u64,
    /// The whole `SubjectPublicKeyInfo`.
    pub(super) key_info: Vec<u8>,
    key_algorithm: Vec<u8>,
    key: Vec<u8>,
    key_id: Option<Vec<u8>>,
    issuer_key_id: Option<Vec<u8>>,
    pub(super) dns_names: Vec<Vec<u8>>,
    pub(super) addresses: Vec<Vec<u8>>,
    /// `None` without basic constraints.
    pub(super) is_ca: Option<bool>,
    /// The most intermediate CAs that may follow this certificate in a chain.
    pub(super) path_length_max: Option<usize>,
    pub(super) key_usage: Option<KeyUsage>,
    /// The extended key usage. `netscape_type` is that extension's predecessor.
    pub(super) purposes: Option<Vec<Vec<u8>>>,
    pub(super) netscape_type: Option<u8>,
    pub(super) distribution_points: Vec<DistributionPointName>,
    pub(super) has_name_constraints: bool,
    /// Whether an extension is malformed, or is critical and not understood.
    pub(super) has_unusable_extension: bool,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Certificate> {
        let (signed, all) = Signed::parse(der)?;
        let version = all.first().filter(|it| it.tag().octet() == VERSION);
        let [serial, algorithm, issuer, validity, subject, key_info, rest @ ..] =
            &all[usize::from(version.is_some())..]
        else {
            return None;
        };
        let [not_before, not_after] = fields(*validity)?[..] else { return None };
        let [key_algorithm, key] = fields(*key_info)?[..] else { return None };
        if algorithm.value() != signed.algorithm.as_slice() {
            return None;
        }
        let mut certificate = Certificate {
            der: der.to_vec(),
            signed,
            is_version_3: version.is_some_and(|it| u8::from_der(it.value()) == Ok(2)),
            serial: serial.value().to_vec(),
            issuer: issuer.value().to_vec(),
            subject: subject.value().to_vec(),
            not_before: seconds(not_before)?,
            not_after: seconds(not_after)?,
            key_info: key_info.to_der().ok()?,
            key_algorithm: key_algorithm.value().to_vec(),
            key: bits(key)?,
            ..Certificate::default()
        };
        for extensions in rest.iter().filter(|it| it.tag().octet() == EXTENSIONS) {
            for extension in Extension::parse_all(extensions.value())? {
                if certificate.read_extension(&extension).is_none() {
                    certificate.has_unusable_extension = true;
                }
            }
        }
        Some(certificate)
    }

    fn read_extension(&mut self, extension: &Extension<'_>) -> Option<()> {
        let value = extension.value;
        match extension.id {
            ALTERNATIVE_NAMES => {
                for name in sequence(value)? {
                    match name.tag().octet() {
                        DNS_NAME => self.dns_names.push(name.value().to_vec()),
                        IP_ADDRESS => self.addresses.push(name.value().to_vec()),
                        _ => {}
                    }
                }
            }
            BASIC_CONSTRAINTS => {
                let constraints = sequence(value)?;
                self.is_ca = Some(constraints.iter().any(is_true));
                if let Some(length) = constraints.iter().find(|it| it.tag() == Tag::Integer) {
                    self.path_length_max = Some(length.decode_as::<u32>().ok()? as usize);
                }
            }
            KEY_USAGE => self.key_usage = Some(KeyUsage::from_der(value).ok()?),
            EXTENDED_KEY_USAGE => {
                let purposes = sequence(value)?;
                self.purposes = Some(purposes.iter().map(|it| it.value().to_vec()).collect());
            }
            NETSCAPE_TYPE => {
                let kinds = BitStringRef::from_der(value).ok()?;
                self.netscape_type = Some(kinds.raw_bytes().first().copied().unwrap_or(0));
            }
            KEY_ID => {
                let id = SubjectKeyIdentifier::from_der(value).ok();
                self.key_id = id.map(|id| id.0.as_bytes().to_vec());
            }
            ISSUER_KEY_ID => {
                let id = AuthorityKeyIdentifier::from_der(value).unwrap_or_default().key_identifier;
                self.issuer_key_id = id.map(|id| id.as_bytes().to_vec());
            }
            DISTRIBUTION_POINTS => {
                let points = CrlDistributionPoints::from_der(value).into_iter().flat_map(|it| it.0);
                self.distribution_points = points.filter_map(|it| it.distribution_point).collect();
            }
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            // The extensions for certificate policies, which OpenSSL evaluates only on request.
            [0x55, 29, 32 | 33 | 36 | 54] => {}
            _ if extension.is_critical => return None,
            _ => {}
        }
        Some(())
    }

    /// The first common name in the subject.
    pub(super) fn common_name(&self) -> Option<Vec<u8>> {
        let name: Name = AnyRef::new(Tag::Sequence, &self.subject).ok()?.decode_as().ok()?;
        let mut attributes = name.0.iter().flat_map(|part| part.0.iter());
        attributes.find(|it| it.oid.as_bytes() == COMMON_NAME).map(|it| it.value.value().to_vec())
    }

    /// Whether the certificate names itself as its issuer. The signature is not checked: it proves
    /// nothing, and old roots use SHA-1 for it.
    pub(super) fn is_self_signed(&self) -> bool {
        let ids = self.key_id.as_ref().zip(self.issuer_key_id.as_ref());
        self.issuer == self.subject && ids.is_none_or(|(own, issuer)| own == issuer)
    }

    pub(super) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        match now.as_secs() {
            now if now < self.not_before => Err(CertificateError::NotValidYet),
            now if now > self.not_after => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }

    /// Whether `signature` verifies with this certificate's key and `algorithm`.
    pub(super) fn has_signed(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        *algorithm.public_key_alg_id() == *self.key_algorithm
            && algorithm.verify_signature(&self.key, message, signature).is_ok()
    }
}

fn sequence(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    Vec::from_der(der).ok()
}

pub(super) fn fields(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    sequence.decode_as().ok()
}

fn is_true(field: &AnyRef<'_>) -> bool {
    field.tag() == Tag::Boolean && field.value().iter().any(|byte| *byte != 0)
}

/// A bit string of whole bytes.
fn bits(field: AnyRef<'_>) -> Option<Vec<u8>> {
    Some(field.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?.to_vec())
}

/// A time in seconds since 1970, or 0 for an earlier one.
pub(super) fn seconds(time: AnyRef<'_>) -> Option<u64> {
    match (time.tag(), time.value()) {
        (Tag::UtcTime, [b'5' | b'6', ..]) => Some(0),
        (Tag::GeneralizedTime, text) if text < b"1970".as_slice() => Some(0),
        _ => Some(Time::from_der(&time.to_der().ok()?).ok()?.to_unix_duration().as_secs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read() {
        let read = |der: &[u8]| seconds(AnyRef::from_der(der).unwrap());
        assert_eq!(read(b"\x17\x0d700101000000Z"), Some(0));
        assert_eq!(read(b"\x18\x0f00010101000000Z"), Some(0));
        assert_eq!(read(b"\x17\x0d240229120001Z"), Some(1_709_208_001));
        assert_eq!(read(b"\x18\x0f21000301000000Z"), Some(4_107_542_400));
        assert_eq!(read(b"\x17\x0d24022912000xZ"), None);
    }
}
