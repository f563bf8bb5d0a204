//! Errors that several commands share.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use firedrill_core::base::Exit;

use crate::output::note;

/// A file or directory operation failed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}: {source}", .path.display())]
pub(crate) struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl FileError {
    /// Returns a function for `map_err` that adds the action and the path.
    pub(crate) fn of(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

/// The exit code of a command. It is an error if the command ended early, and has already said why.
pub(crate) type Ended<T = Exit> = Result<T, Exit>;

/// Prints `why` and ends the command.
pub(crate) fn fail<T>(exit: Exit, why: impl Display) -> Ended<T> {
    note(&why);
    Err(exit)
}

/// Ends a command on an error.
pub(crate) trait OrExit<T> {
    /// Prints the error and replaces it with `exit`.
    fn or_exit(self, exit: Exit) -> Ended<T>;

    /// Like [`Self::or_exit`], and says what the command failed to do.
    fn or_fail_to(self, action: impl Display, exit: Exit) -> Ended<T>;
}

impl<T, E: Display> OrExit<T> for Result<T, E> {
    fn or_exit(self, exit: Exit) -> Ended<T> {
        self.or_else(|error| fail(exit, error))
    }

    fn or_fail_to(self, action: impl Display, exit: Exit) -> Ended<T> {
        self.or_else(|error| fail(exit, format!("failed to {action}: {error}")))
    }
}
