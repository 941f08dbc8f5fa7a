//! Combines the errors of several stores. Pure.

use tresor_vocabulary::failure::Kind;

use crate::backend::BackendError;
use crate::error::Error;

pub(super) fn nowhere(operation: &'static str, name: &str) -> BackendError {
    BackendError::unavailable(operation, name, "no store is left that has all that this needs")
}

pub(super) fn of_backend(operation: &'static str, name: &str, error: Error) -> BackendError {
    match error {
        Error::Backend(error) => error,
        error => BackendError::refused(operation, name, error),
    }
}

/// The error for an operation that too few stores completed.
pub(super) fn of_all(operation: &'static str, name: &str, why: Option<Error>) -> BackendError {
    match why {
        Some(why) => of_backend(operation, name, why),
        None => nowhere(operation, name),
    }
}

/// Whether an error leaves unknown if the store has the object.
pub(super) fn is_silence(error: &Error) -> bool {
    match error {
        Error::Backend(error) => !matches!(error.kind(), Kind::Missing | Kind::Corrupt),
        Error::While(_, source) => is_silence(source),
        _ => false,
    }
}

/// Combines the errors of all stores into one.
///
/// ◆ An object is missing only if every store says so. Otherwise a restore would report data as lost that an offline store has.
pub(super) fn together(name: &str, errors: Vec<Error>) -> Error {
    // Corrupt outranks missing. An unreachable store may have an intact copy. Other errors, such as a wrong key, apply to all stores.
    let weight = |error: &Error| match () {
        () if error.is_missing() => 0,
        () if error.is_lost() => 1,
        () if is_silence(error) => 2,
        () => 3,
    };
    let has_answer = errors.iter().any(Error::is_lost);
    match errors.into_iter().max_by_key(weight) {
        None => BackendError::NotFound(name.to_owned()).into(),
        Some(error) if has_answer && is_silence(&error) => BackendError::Unseen(name.to_owned(), error.into()).into(),
        Some(error) => error,
    }
}
