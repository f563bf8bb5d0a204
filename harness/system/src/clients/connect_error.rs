//! The failure reasons of connections that could not be opened.

use firedrill_core::history::ErrorCode;
use firedrill_workload::client::CallFailure;
use nix::libc::{EADDRNOTAVAIL, EMFILE, ENFILE};

/// Maps a connect error to a short, stable failure reason.
pub(super) fn not_connected(error: &std::io::Error) -> CallFailure {
    use std::io::ErrorKind;
    if matches!(error.raw_os_error(), Some(EMFILE | ENFILE | EADDRNOTAVAIL)) {
        return CallFailure::refused(ErrorCode::NoSocket.to_string());
    }
    CallFailure::refused(match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused",
        ErrorKind::ConnectionReset => "connection reset",
        ErrorKind::TimedOut => "connect timed out",
        _ => "not connected",
    })
}

#[test]
fn lack_of_descriptors_or_ports_is_not_blamed_on_the_node() {
    use firedrill_core::history::Outcome;
    let outcome = |errno| not_connected(&std::io::Error::from_raw_os_error(errno)).outcome();
    assert_eq!([EMFILE, EADDRNOTAVAIL].map(outcome), [Outcome::Shed; 2]);
    assert_eq!(outcome(nix::libc::ECONNREFUSED), Outcome::Failed);
}
