//! Signals that request a graceful shutdown.

use std::time::Duration;

use nix::sys::signal::Signal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Signals that reach the harness within this time are one request to stop. `timeout`, for example, signals its child and
/// then the child's process group.
pub const REPEATED_SIGNAL_WINDOW: Duration = Duration::from_millis(500);

/// The signal that asks a node to shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum StopSignal {
    /// The usual shutdown request.
    #[serde(rename = "SIGTERM")]
    Term,
    /// Fast shutdown in PostgreSQL.
    #[serde(rename = "SIGINT")]
    Int,
    /// Graceful shutdown in nginx.
    #[serde(rename = "SIGQUIT")]
    Quit,
    /// Hangup.
    #[serde(rename = "SIGHUP")]
    Hup,
    /// Graceful shutdown in HAProxy.
    #[serde(rename = "SIGUSR1")]
    Usr1,
    /// Defined by the application.
    #[serde(rename = "SIGUSR2")]
    Usr2,
    /// Graceful shutdown in Apache httpd.
    #[serde(rename = "SIGWINCH")]
    Winch,
}

impl StopSignal {
    /// Returns the signal to send.
    #[must_use]
    pub const fn signal(self) -> Signal {
        match self {
            Self::Term => Signal::SIGTERM,
            Self::Int => Signal::SIGINT,
            Self::Quit => Signal::SIGQUIT,
            Self::Hup => Signal::SIGHUP,
            Self::Usr1 => Signal::SIGUSR1,
            Self::Usr2 => Signal::SIGUSR2,
            Self::Winch => Signal::SIGWINCH,
        }
    }
}
