//! Logging to standard error, one line per event, as text or JSON. `RUST_LOG` sets the level, which defaults to `info`.

use std::{env, io};

use tracing::Subscriber;
use tracing_subscriber::{EnvFilter, Layer, fmt, registry::LookupSpan};

use super::setup::SetupError;

/// Environment variable that selects the log format.
const FORMAT: &str = "LOG_FORMAT";

/// Returns the log filter from `RUST_LOG`.
pub(super) fn filter() -> EnvFilter {
    EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"))
}

/// Returns the log layer for `LOG_FORMAT`: `text` (the default) or `json`.
///
/// # Errors
/// Fails on any other value.
pub(super) fn layer<S>() -> Result<Box<dyn Layer<S> + Send + Sync>, SetupError>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let plain = fmt::layer().with_writer(io::stderr).with_ansi(false);
    match env::var(FORMAT).as_deref().unwrap_or("text") {
        "text" | "" => Ok(plain.boxed()),
        "json" => Ok(plain.json().boxed()),
        other => Err(SetupError::LogFormat(other.to_owned())),
    }
}
