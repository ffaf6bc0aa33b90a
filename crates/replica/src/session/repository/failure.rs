//! An error together with its cause. The public errors have no room for one.

use protocol::UnavailableReason;

use crate::error::{CommitError, Error, OpenError, RefreshError};

/// Why a read or a commit has failed.
#[derive(Debug)]
pub(crate) struct Failure<E = CommitError> {
    pub(in crate::session) error: E,
    /// Set if the error says "unavailable".
    pub(in crate::session) cause: Option<UnavailableReason>,
}

impl Failure {
    pub(in crate::session) const fn unavailable(cause: Option<UnavailableReason>) -> Self {
        Self { error: CommitError::Unavailable, cause }
    }
}

impl<E> From<E> for Failure<E> {
    fn from(error: E) -> Self {
        Self { error, cause: None }
    }
}

impl<E: Into<Self>> From<Failure<E>> for Error {
    fn from(failure: Failure<E>) -> Self {
        failure.error.into()
    }
}

impl From<Failure> for Failure<Error> {
    fn from(Failure { error, cause }: Failure) -> Self {
        Self { error: error.into(), cause }
    }
}

impl From<Failure<OpenError>> for Failure<Error> {
    fn from(Failure { error, cause }: Failure<OpenError>) -> Self {
        Self { error: error.into(), cause }
    }
}

impl From<RefreshError> for Failure<Error> {
    fn from(error: RefreshError) -> Self {
        Error::from(error).into()
    }
}
