//! The errors of the engine.

use esker_coord_api::Outcome;

/// An operation of the engine failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The database failed.
    #[error(transparent)]
    Database(#[from] esker_db_sqlite::Error),
    /// All numbers of this kind are in use. Nothing was done.
    #[error("no more {0} can be numbered")]
    Exhausted(&'static str),
}

impl Error {
    /// The outcome of the failed work: certainly undone, or possibly done.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Database(error) => error.outcome(),
            _ => Outcome::Aborted,
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Database(error.into())
    }
}

impl From<Error> for esker_coord_api::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Database(esker_db_sqlite::Error::Closed) => Self::Closed,
            Error::Database(esker_db_sqlite::Error::InvalidOption { option, reason }) => {
                Self::InvalidOption {
                    option,
                    reason: reason.to_owned(),
                }
            }
            error => {
                let outcome = error.outcome();
                Self::database(error, outcome)
            }
        }
    }
}
