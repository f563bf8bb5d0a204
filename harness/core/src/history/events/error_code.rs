//! The error codes of attempts that the analysis acts on.

use std::fmt;

/// A code that the harness itself gives to a failed attempt. An attempt's `error` is its code, optionally followed by a
/// colon and details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErrorCode {
    /// `deadline`: no complete answer arrived in time.
    Deadline,
    /// `status 503`: the node answered with this unexpected HTTP status.
    Status(u16),
    /// `in_flight_max`: shed, because that many operations were in flight.
    InFlightMax,
    /// `behind_schedule`: shed, because the generator could not keep up.
    BehindSchedule,
    /// `no_socket`: shed, because the harness had run out of descriptors or local ports.
    NoSocket,
}

impl ErrorCode {
    /// Returns the code of an attempt's `error`, unless it is one of the system's own.
    #[must_use]
    pub fn of(error: &str) -> Option<Self> {
        match error.split([':', ' ']).collect::<Vec<_>>()[..] {
            ["deadline", ..] => Some(Self::Deadline),
            ["status", status, ..] => status.parse().ok().map(Self::Status),
            ["in_flight_max", ..] => Some(Self::InFlightMax),
            ["behind_schedule", ..] => Some(Self::BehindSchedule),
            ["no_socket", ..] => Some(Self::NoSocket),
            _ => None,
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline => f.write_str("deadline"),
            Self::Status(status) => write!(f, "status {status}"),
            Self::InFlightMax => f.write_str("in_flight_max"),
            Self::BehindSchedule => f.write_str("behind_schedule"),
            Self::NoSocket => f.write_str("no_socket"),
        }
    }
}

#[test]
fn code_is_read_back_with_or_without_details() {
    use ErrorCode::*;
    for code in [Deadline, Status(503), InFlightMax, BehindSchedule, NoSocket] {
        assert_eq!(ErrorCode::of(&code.to_string()), Some(code));
        assert_eq!(ErrorCode::of(&format!("{code}: status 200 arrived")), Some(code));
    }
    assert_eq!(ErrorCode::of("NOT_LEADER"), None);
}

/// Registers the error codes with which a healthy system rejects an invalid request, such as `&["NOT_MEMBER"]`. Such a
/// request has failed, but counts as served. The codes apply to all systems.
#[macro_export]
macro_rules! register_application_errors {
    ($codes:expr) => {
        $crate::registry::inventory::submit! { $crate::history::ApplicationErrors($codes) }
    };
}

#[doc(hidden)]
pub struct ApplicationErrors(pub &'static [&'static str]);

inventory::collect!(ApplicationErrors);

/// Returns whether `error` was registered with [`register_application_errors!`](crate::register_application_errors).
#[must_use]
pub fn is_application_error(error: Option<&str>) -> bool {
    let mut registered = inventory::iter::<ApplicationErrors>.into_iter();
    error.is_some_and(|error| registered.any(|it| it.0.contains(&error)))
}
