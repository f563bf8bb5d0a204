//! The failure reasons of connections that could not be opened.

use firedrill_workload::client::CallFailure;

/// Maps a connect error to a short, stable failure reason.
pub(super) fn not_connected(error: &std::io::Error) -> CallFailure {
    use std::io::ErrorKind;
    CallFailure::refused(match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused",
        ErrorKind::ConnectionReset => "connection reset",
        ErrorKind::TimedOut => "connect timed out",
        _ => "not connected",
    })
}
