//! Passes the error of one shared read to each of its readers, although an [`Error`] cannot be cloned.

use std::{error, fmt, sync::Arc};

use crate::Error;

/// Gives one reader its own copy of a shared read's error.
pub(super) fn own_error(error: Arc<Error>) -> Error {
    Arc::try_unwrap(error).unwrap_or_else(|error| match *error {
        Error::Closed => Error::Closed,
        Error::Conflict(_) => Error::Conflict(Box::new(SharedCause(error))),
        _ => {
            let outcome = error.outcome();
            Error::database(SharedCause(error), outcome)
        }
    })
}

/// Stands for the cause of an error that several readers get.
#[derive(Debug)]
struct SharedCause(Arc<Error>);

impl fmt::Display for SharedCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match error::Error::source(&*self.0) {
            Some(cause) => write!(f, "{cause}"),
            None => write!(f, "{}", self.0),
        }
    }
}

impl error::Error for SharedCause {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        error::Error::source(&*self.0)?.source()
    }
}
