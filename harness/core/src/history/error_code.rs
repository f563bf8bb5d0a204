//! The error codes of attempts that the analysis acts on.

use std::fmt;

/// A code that the harness itself gives to a failed attempt. An attempt's `error` is its code, optionally followed by a
/// colon and details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// `deadline`: no complete answer arrived in time.
    Deadline,
    /// `status 503`: the node answered with this unexpected HTTP status.
    Status(u16),
}

impl ErrorCode {
    /// Returns the code of an attempt's `error`, unless it is one of the system's own.
    #[must_use]
    pub fn of(error: &str) -> Option<Self> {
        match error.split([':', ' ']).collect::<Vec<_>>()[..] {
            ["deadline", ..] => Some(Self::Deadline),
            ["status", status, ..] => status.parse().ok().map(Self::Status),
            _ => None,
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline => f.write_str("deadline"),
            Self::Status(status) => write!(f, "status {status}"),
        }
    }
}

#[test]
fn code_is_read_back_with_or_without_details() {
    for code in [ErrorCode::Deadline, ErrorCode::Status(503)] {
        assert_eq!(ErrorCode::of(&code.to_string()), Some(code));
        assert_eq!(ErrorCode::of(&format!("{code}: status 200 arrived")), Some(code));
    }
    assert_eq!(ErrorCode::of("NOT_LEADER"), None);
}
