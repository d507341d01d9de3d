//! Certificate revocation lists (RFC 5280, section 5). A file often has several lists of one CA, because a new one was
//! appended or because each covers a part of its certificates. rustls would consult only the first, however old it is.

use std::collections::BTreeSet;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::ext::pkix::crl::IssuingDistributionPoint;
use x509_cert::ext::pkix::name::DistributionPointName::{self, FullName};

use super::chain::Problem;
use super::x509::{Algorithms, Certificate, Extension, Signed, fields, seconds};

const DELTA_INDICATOR: &[u8] = &[0x55, 29, 27];
const ISSUING_DISTRIBUTION_POINT: &[u8] = &[0x55, 29, 28];

#[derive(Debug)]
pub(super) struct List {
    signed: Signed,
    issuer: Vec<u8>,
    /// In seconds since 1970.
    this_update: u64,
    next_update: Option<u64>,
    serials: BTreeSet<Vec<u8>>,
    /// Which of the CA's certificates the list covers; `None` for all.
    scope: Option<IssuingDistributionPoint>,
}

impl List {
    /// Returns `None` for a malformed list, and for one that cannot be evaluated on its own: a
    /// delta list, an indirect list, or a list for only some revocation reasons.
    pub(super) fn parse(der: &[u8]) -> Option<List> {
        let (signed, all) = Signed::parse(der)?;
        let has_version = all.first()?.tag() == Tag::Integer;
        let [_algorithm, issuer, this_update, rest @ ..] = &all[usize::from(has_version)..] else {
            return None;
        };
        let mut list = List {
            signed,
            issuer: issuer.value().to_vec(),
            this_update: seconds(*this_update)?,
            next_update: None,
            serials: BTreeSet::new(),
            scope: None,
        };
        for field in rest {
            match field.tag() {
                Tag::UtcTime | Tag::GeneralizedTime => list.next_update = Some(seconds(*field)?),
                Tag::Sequence => {
                    for entry in fields(*field)? {
                        list.serials.insert(fields(entry)?.first()?.value().to_vec());
                    }
                }
                _ => list.read_extensions(field.value())?,
            }
        }
        Some(list)
    }

    fn read_extensions(&mut self, der: &[u8]) -> Option<()> {
        for extension in Extension::parse_all(der)? {
            if extension.id == ISSUING_DISTRIBUTION_POINT {
                let scope = IssuingDistributionPoint::from_der(extension.value).ok()?;
                if scope.indirect_crl
                    || scope.only_some_reasons.is_some()
                    || scope.only_contains_attribute_certs
                {
                    return None;
                }
                self.scope = Some(scope);
            } else if extension.is_critical || extension.id == DELTA_INDICATOR {
                return None;
            }
        }
        Some(())
    }

    fn is_current(&self, now: UnixTime) -> bool {
        self.this_update <= now.as_secs() && self.next_update.is_none_or(|it| now.as_secs() < it)
    }

    fn covers(&self, certificate: &Certificate) -> bool {
        let Some(scope) = &self.scope else { return true };
        let is_for_other_kind = match certificate.is_ca {
            Some(true) => scope.only_contains_user_certs,
            _ => scope.only_contains_ca_certs,
        };
        let is_named = |own: &DistributionPointName| {
            certificate.distribution_points.iter().any(|point| match (own, point) {
                (FullName(own), FullName(names)) => names.iter().any(|name| own.contains(name)),
                _ => own == point,
            })
        };
        !is_for_other_kind && scope.distribution_point.as_ref().is_none_or(is_named)
    }
}

/// Fails if a certificate is revoked, or if its CA's lists are unusable. Returns whether a list
/// covers it. `issuer` is `None` for a trusted certificate whose issuer is unknown; its lists are
/// then used without a signature check.
pub(super) fn check(
    lists: &[List],
    certificate: &Certificate,
    issuer: Option<&Certificate>,
    algorithms: Algorithms,
    now: UnixTime,
) -> Result<bool, CertificateError> {
    let mut lists: Vec<&List> = lists.iter().filter(|it| it.issuer == certificate.issuer).collect();
    if let Some(issuer) = issuer.filter(|_| !lists.is_empty()) {
        // A CA that has changed its key has lists from both keys under one name.
        lists.retain(|list| list.signed.is_signed_by(issuer, algorithms));
        if lists.is_empty() || issuer.key_usage.is_some_and(|usage| !usage.crl_sign()) {
            return Err(Problem::ListNotSignedByCa.into());
        }
    }
    // A later list may lift a hold. Lists issued in the same second all apply.
    let is_replaced = |old: &List| {
        let mut later = lists.iter().filter(|new| new.this_update > old.this_update);
        later.any(|new| new.scope == old.scope && new.is_current(now))
    };
    if lists.iter().any(|list| list.serials.contains(&certificate.serial) && !is_replaced(list)) {
        return Err(CertificateError::Revoked);
    }
    lists.retain(|list| list.covers(certificate));
    if !lists.is_empty() && !lists.iter().any(|list| list.is_current(now)) {
        return Err(Problem::ListNotCurrent.into());
    }
    Ok(!lists.is_empty())
}
