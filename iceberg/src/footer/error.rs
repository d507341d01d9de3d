//! What can be wrong with a Parquet footer, named for what the caller does: leave the file without a
//! map of its ranges and say why. A request for the file is served all the same.

use crate::fault::Fault;

/// Why a file has no footer that can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FooterError {
    /// The file does not end as Parquet does.
    #[error("the file has no Parquet footer; it is truncated, encrypted or of another format")]
    NotParquet,
    /// The footer is encrypted (`PARE`), or the position of a column chunk is.
    #[error("the footer is encrypted; the file is cached, but not by column")]
    Encrypted,
    /// It passes a bound; both are in the unit that is named.
    #[error("the footer has {found} {what}; the limit is {most}")]
    TooLarge {
        /// What there is too much of.
        what: &'static str,
        /// How much there is, as far as it was counted.
        found: u64,
        /// The bound.
        most: u64,
    },
    /// It contradicts itself, the format or the file's size.
    #[error("the footer is damaged: {0}")]
    Damaged(&'static str),
    /// `schema.name-mapping.default` cannot be read.
    #[error("the table's name mapping cannot be read: {0}")]
    NameMapping(String),
}

impl FooterError {
    /// The fault of the file at `path`.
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
