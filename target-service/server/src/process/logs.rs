//! Logging to standard error, one line per event, as text or JSON. `RUST_LOG` sets the level, which defaults to `info`.

use std::{env, io};

use tracing_subscriber::{
    Layer as _,
    filter::{LevelFilter, Targets},
    fmt,
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

use super::setup::SetupError;

/// Environment variable that selects the log format.
const FORMAT: &str = "LOG_FORMAT";

/// Starts logging in the format that `LOG_FORMAT` names: `text` (the default) or `json`.
///
/// # Errors
/// Fails on any other value.
pub(super) fn start() -> Result<(), SetupError> {
    let plain = fmt::layer().with_writer(io::stderr).with_ansi(false);
    let layer = match env::var(FORMAT).as_deref().unwrap_or("text") {
        "text" | "" => plain.boxed(),
        "json" => plain.json().boxed(),
        other => return Err(SetupError::LogFormat(other.to_owned())),
    };
    // If an embedding program has already installed a subscriber, that one is used.
    let _ = tracing_subscriber::registry().with(filter()).with(layer).try_init();
    Ok(())
}

/// Returns the filter from `RUST_LOG`. The OpenTelemetry SDK logs every failed export, so it is silent unless named.
fn filter() -> Targets {
    let levels = env::var("RUST_LOG").unwrap_or_default();
    let filter = Some(&levels).filter(|it| !it.is_empty()).and_then(|it| it.parse().ok());
    let filter = filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    match levels.contains("opentelemetry") {
        true => filter,
        false => filter.with_target("opentelemetry", LevelFilter::OFF),
    }
}
