//! Errors in a Parquet footer. The caller reports the error and leaves the file without a column
//! map. Requests for the file are still served.

use crate::fault::Fault;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FooterError {
    /// The file does not end with the Parquet magic.
    #[error("the file has no Parquet footer; it is truncated, encrypted or of another format")]
    NotParquet,
    /// The footer is encrypted (`PARE`), or the position of a column chunk is.
    #[error("the footer is encrypted; the file is cached, but not by column")]
    Encrypted,
    /// The footer exceeds a limit. `found` and `most` are in the unit that `what` names.
    #[error("the footer has {found} {what}; the limit is {most}")]
    TooLarge {
        what: &'static str,
        /// A lower bound if counting stopped at the limit.
        found: u64,
        most: u64,
    },
    /// The footer contradicts itself, the format or the file's size.
    #[error("the footer is damaged: {0}")]
    Damaged(&'static str),
    /// `schema.name-mapping.default` cannot be read.
    #[error("the table's name mapping cannot be read: {0}")]
    NameMapping(String),
}

impl FooterError {
    /// Converts the error to a fault of the file at `path`.
    pub fn at(&self, path: &str) -> Fault {
        match self {
            FooterError::NotParquet | FooterError::NameMapping(_) => {
                Fault::damaged(path, self.to_string())
            }
            FooterError::Encrypted => Fault::unsupported(path, self.to_string()),
            FooterError::TooLarge { what, most, .. } => {
                Fault::too_large(path, format!("{what} of the Parquet footer"), *most)
            }
            FooterError::Damaged(what) => Fault::damaged(path, format!("Parquet footer: {what}")),
        }
    }
}

pub(super) type Result<T> = std::result::Result<T, FooterError>;
