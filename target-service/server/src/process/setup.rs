//! Reads configuration files, and describes why a process cannot start.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Why a process cannot start with its arguments, configuration file or environment.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    /// This configuration file cannot be read or is invalid.
    #[error("{file}: {1}", file = .0.display())]
    Config(PathBuf, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// This configuration file has this many bytes, which exceeds the limit.
    #[error("{file}: the file has {1} bytes, but the limit is {CONFIG_BYTES_MAX}", file = .0.display())]
    TooLarge(PathBuf, u64),
    /// The address under this key cannot be bound.
    #[error("{0} is {1}: {2}; choose a free address on this machine")]
    Listen(&'static str, std::net::SocketAddr, #[source] io::Error),
    /// The process cannot be tied to this parent.
    #[error("--die-with-parent {0}: {1}")]
    WatchParent(i32, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// The given process is not the actual parent.
    #[error("--die-with-parent {0}: the parent process is {1}; the given process has died or is not the parent")]
    WrongParent(i32, i32),
    /// The command line selects no server.
    #[error("no configuration file was given")]
    NoServer,
    /// The log format is unknown.
    #[error("invalid LOG_FORMAT={0}; expected `text` or `json`")]
    LogFormat(String),
}

/// Reads a configuration file of bounded size and parses it with `parse`.
pub(super) fn load_config<T, E>(file: &Path, parse: impl FnOnce(&str) -> Result<T, E>) -> Result<T, SetupError>
where
    E: std::error::Error + Send + Sync + 'static,
{
    let unreadable = |error: io::Error| SetupError::Config(file.to_owned(), error.into());
    let bytes = fs::metadata(file).map_err(unreadable)?.len();
    if bytes > CONFIG_BYTES_MAX {
        return Err(SetupError::TooLarge(file.to_owned(), bytes));
    }
    let text = fs::read_to_string(file).map_err(unreadable)?;
    parse(&text).map_err(|error| SetupError::Config(file.to_owned(), error.into()))
}
