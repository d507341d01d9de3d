//! Browser-based uploads: POST forms in `multipart/form-data` (RFC 7578; AWS, "Authenticating
//! requests in browser-based uploads using POST").
//!
//! A form is a list of fields followed by a file, whose content is never interpreted. `parse` reads
//! the fields, `proof` verifies the policy's signature, `policy` parses the policy and `verdict`
//! evaluates it. `file` finds the end of the file as it streams. `rewrite` builds the form that is
//! forwarded to the origin.

mod file;
mod parse;
mod policy;
mod proof;
mod rewrite;
mod verdict;

pub use file::{FileError, FormFile};
pub(crate) use parse::FIELDS_MAX;
pub use parse::{FORM_HEAD_BYTES_MAX, boundary, parse_form};
pub(crate) use policy::{Condition, PolicyError};
pub use policy::{LengthRange, POLICY_BYTES_MAX, Policy};
pub use proof::FormProof;
pub use rewrite::FormRewrite;

/// The fields of a form, in order, and where its file begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormHead {
    fields: Vec<(String, String)>,
    /// `None` if the form has no file.
    file: Option<FileStart>,
}

/// The headers of the file part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FileStart {
    /// The client's file name.
    name: String,
    content_type: Option<String>,
    /// Offset of the file's content in the request body.
    offset: usize,
}

/// The result of parsing a prefix of a form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormParsed {
    /// More bytes are needed.
    Partial,
    /// Everything before the file has been parsed, or the form has no file.
    Whole(FormHead),
}

/// A form that cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    #[error("The Content-Type must be multipart/form-data with a boundary.")]
    NoBoundary,
    #[error("The body of your POST request is not well-formed multipart/form-data.")]
    Malformed,
    #[error("Your POST request fields preceding the upload file were too large.")]
    TooLarge,
}

impl From<FormError> for crate::S3Error {
    fn from(error: FormError) -> crate::S3Error {
        let code = match error {
            FormError::NoBoundary => crate::Code::PreconditionFailed,
            FormError::Malformed => crate::Code::MalformedPOSTRequest,
            FormError::TooLarge => crate::Code::MaxPostPreDataLengthExceededError,
        };
        crate::S3Error::because(code, error.to_string())
    }
}

impl FormHead {
    /// Returns a field's value. Names are case-insensitive.
    pub fn field(&self, name: &str) -> Option<&str> {
        let found = self.fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// The names and values of all fields before the file.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the name of a repeated field. Such a form is ambiguous, because a parser may use
    /// either value.
    pub fn repeated_field(&self) -> Option<&str> {
        let names = self.fields.iter().map(|(name, _)| name.as_str());
        let is_earlier = |at: usize, name: &str| {
            self.fields[..at].iter().any(|(known, _)| known.eq_ignore_ascii_case(name))
        };
        names.enumerate().find(|(at, name)| is_earlier(*at, name)).map(|(_, name)| name)
    }

    /// Returns the object key, or `None` if the form has no `key` field. As in S3, `${filename}` is
    /// replaced by the part of the file name after the last slash or backslash.
    pub fn key(&self) -> Option<String> {
        let name = self.file_name();
        let base = name.rsplit(['/', '\\']).next().unwrap_or_default();
        Some(self.field("key")?.replace(FILE_NAME, base))
    }

    /// The offset of the file's content, or `None` if the form has no file.
    pub fn file_offset(&self) -> Option<usize> {
        self.file.as_ref().map(|file| file.offset)
    }

    fn file_name(&self) -> &str {
        self.file.as_ref().map_or("", |file| file.name.as_str())
    }
}

/// The placeholder for the file name in a key.
const FILE_NAME: &str = "${filename}";

#[cfg(test)]
mod tests;
