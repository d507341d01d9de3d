//! The signature of a form's policy. If the origin has the same key, the origin evaluates the
//! policy. Otherwise `policy` parses it and `verdict` evaluates it.

use subtle::ConstantTimeEq;

use super::FormHead;
use crate::sigv4::{ALGORITHM, form_signature, is_form_credential};
use crate::{Code, S3Error, sigv2};

/// The authentication fields of a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormProof<'a> {
    /// The form is anonymous.
    None,
    /// A policy signed with Signature Version 2.
    V2 {
        access_key: &'a str,
        /// The signed policy, in base64.
        policy: &'a str,
        /// In base64.
        signature: &'a str,
    },
    /// A policy signed with Signature Version 4.
    V4 {
        /// Access key and scope.
        credential: &'a str,
        /// The signed policy, in base64.
        policy: &'a str,
        /// In hexadecimal.
        signature: &'a str,
    },
}

impl<'a> FormProof<'a> {
    /// Extracts the authentication fields.
    pub fn of(form: &'a FormHead) -> FormProof<'a> {
        let Some(policy) = form.field("policy") else { return FormProof::None };
        if let Some(credential) = form.field("x-amz-credential") {
            let signature = form.field("x-amz-signature").unwrap_or_default();
            return FormProof::V4 { credential, policy, signature };
        }
        match form.field("awsaccesskeyid") {
            Some(access_key) => {
                let signature = form.field("signature").unwrap_or_default();
                FormProof::V2 { access_key, policy, signature }
            }
            None => FormProof::None,
        }
    }

    /// The access key that the form claims. It is not verified.
    pub fn access_key(&self) -> Option<&'a str> {
        match self {
            FormProof::None => None,
            FormProof::V2 { access_key, .. } => Some(access_key),
            FormProof::V4 { credential, .. } => credential.split('/').next(),
        }
    }

    /// Whether the signature is absent or empty. Such a form cannot be mistaken for an
    /// authenticated one, so the origin can report the error.
    pub fn is_unsigned(&self) -> bool {
        match self {
            FormProof::None => true,
            FormProof::V2 { signature, .. } | FormProof::V4 { signature, .. } => {
                signature.is_empty()
            }
        }
    }

    /// Rejects a form whose Signature Version 4 fields are missing or malformed.
    pub fn check_whole(form: &FormHead) -> Result<(), S3Error> {
        let invalid = |message: String| Err(S3Error::because(Code::InvalidArgument, message));
        for name in ["x-amz-signature", "x-amz-algorithm", "x-amz-credential", "x-amz-date"] {
            if form.field(name).is_none_or(str::is_empty) {
                return invalid(format!(
                    "Bucket POST must contain a field named '{name}'. If it is specified, please \
                     check the order of the fields."
                ));
            }
        }
        let field = |name: &str| form.field(name).unwrap_or_default();
        if field("x-amz-algorithm") != ALGORITHM {
            return invalid(format!("x-amz-algorithm must be {ALGORITHM}."));
        }
        match is_form_credential(field("x-amz-credential"), field("x-amz-date")) {
            true => Ok(()),
            false => invalid(BAD_CREDENTIAL.to_owned()),
        }
    }

    /// Verifies the signature with `secret`, in constant time.
    pub fn holds(&self, secret: &str) -> bool {
        match self {
            FormProof::None => false,
            FormProof::V2 { policy, signature, .. } => {
                sigv2::is_signature(signature.as_bytes(), secret, policy.as_bytes())
            }
            FormProof::V4 { credential, policy, signature } => {
                form_signature(secret, credential, policy).is_some_and(|expected| {
                    bool::from(expected.as_bytes().ct_eq(signature.as_bytes()))
                })
            }
        }
    }
}

const BAD_CREDENTIAL: &str = "x-amz-credential must be \
    <access key>/<date>/<region>/s3/aws4_request, and its date must match x-amz-date, which has \
    the form 20300131T120000Z.";
