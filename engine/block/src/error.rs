//! Why an operation on a device failed.
//! Errors travel between nodes when an operation is forwarded to the device's owner.

use nilas_durable::{LogError, ObjectError};
use serde::{Deserialize, Serialize};

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// There is no such device or snapshot.
    NotFound,
    /// A name, size or range is not allowed.
    Invalid,
    /// The name is taken, or the device is in use.
    Conflict,
    /// The origin or the log's replicas do not respond. It may work later.
    Unavailable,
    /// Stored data is missing or corrupt.
    Damaged,
    /// This node no longer owns the device.
    Fenced,
}

/// A failure, with a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Its class.
    pub kind: ErrorKind,
    /// What failed, and what to do.
    pub message: String,
}

impl Error {
    /// An error of a class.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into() }
    }

    pub(crate) fn no_device(name: &str) -> Error {
        let message = format!("there is no device {name}; `nilas block list` shows the devices");
        Error::new(ErrorKind::NotFound, message)
    }

    pub(crate) fn damaged(key: &str, problem: &str) -> Error {
        let message = format!("the object {key} {problem}; restore it from a copy of the bucket");
        Error::new(ErrorKind::Damaged, message)
    }

    pub(crate) fn fenced(name: &str) -> Error {
        let message = format!("this node no longer owns device {name}; connect or try again");
        Error::new(ErrorKind::Fenced, message)
    }

    pub(crate) fn foreign(name: &str) -> Error {
        let message = format!(
            "device {name} belongs to another write-back layout, and may be in use there; use a \
             node with that layout, or stop those nodes and run `nilas block adopt {name}`"
        );
        Error::new(ErrorKind::Conflict, message)
    }

    pub(crate) fn exists(name: &str) -> Error {
        let message = format!("device {name} exists; choose another name, or delete it first");
        Error::new(ErrorKind::Conflict, message)
    }

    pub(crate) fn interrupted(name: &str) -> Error {
        let message =
            format!("device {name} was not created, because another command interfered; try again");
        Error::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn stopping() -> Error {
        Error::new(ErrorKind::Unavailable, "the node is stopping")
    }

    pub(crate) fn of_log(name: &str, error: LogError) -> Error {
        let kind = match error {
            LogError::NotFound => return Error::no_device(name),
            LogError::Busy { .. } => ErrorKind::Conflict,
            LogError::Invalid(_) => ErrorKind::Invalid,
            LogError::Unavailable(_) => ErrorKind::Unavailable,
        };
        Error::new(kind, format!("device {name}: {error}"))
    }
}

impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Error {
        Error::new(ErrorKind::Unavailable, error.to_string())
    }
}
