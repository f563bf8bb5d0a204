//! Errors of an attempt, classified by whether the request may have taken effect.

use std::{error::Error as _, time::Duration};

use chat_node::{Reason, Refusal};
use tonic::{Code, ConnectError, Status};

use crate::grpc::from_status;

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The service refused the request, which had no effect.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// No connection was made, so the request was never sent.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have taken effect, or may still do so.
    #[error("outcome unknown ({}): {message}", .cause.as_str())]
    Unknown {
        /// Why the outcome is unknown.
        cause: UnknownCause,
        /// A description of the error.
        message: String,
    },
}

/// Why an outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnknownCause {
    /// The deadline passed.
    Deadline,
    /// The connection broke while the request was in flight.
    Lost,
    /// The service reported that it does not know the outcome.
    Maybe,
    /// The response is outside the service's contract.
    Other,
}

impl UnknownCause {
    /// Returns a stable identifier for the cause.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::Lost => "lost",
            Self::Maybe => "maybe",
            Self::Other => "other",
        }
    }
}

impl CallError {
    /// Classifies the status of a failed call.
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        if let Some(refusal) = from_status(status) {
            return if refusal.reason.definitely_not_applied() {
                Self::Refused(refusal)
            } else {
                Self::unknown(UnknownCause::Maybe, refusal.message)
            };
        }
        let detail = status.message();
        if never_connected(status) {
            return Self::NotSent(detail.to_owned());
        }
        let cause = match status.code() {
            Code::DeadlineExceeded => UnknownCause::Deadline,
            // tonic reports an expired deadline like this, on both client and server.
            Code::Cancelled if detail.contains("Timeout expired") => UnknownCause::Deadline,
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled => UnknownCause::Lost,
            _ => UnknownCause::Other,
        };
        Self::unknown(cause, format!("{:?}: {detail}", status.code()))
    }

    pub(crate) fn deadline(timeout: Duration) -> Self {
        Self::unknown(
            UnknownCause::Deadline,
            format!("no answer within {} ms", timeout.as_millis()),
        )
    }

    fn unknown(cause: UnknownCause, message: String) -> Self {
        Self::Unknown { cause, message }
    }

    /// Returns the service's refusal, or `None` if the attempt got no definite answer.
    #[must_use]
    pub const fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::NotSent(_) | Self::Unknown { .. } => None,
        }
    }

    /// Returns whether the attempt definitely had no effect and never will.
    #[must_use]
    pub const fn surely_not_done(&self) -> bool {
        !matches!(self, Self::Unknown { .. })
    }

    /// Returns whether a retry of the same request can succeed.
    #[must_use]
    pub const fn may_retry(&self) -> bool {
        match self {
            Self::Refused(refusal) => !matches!(
                refusal.reason,
                Reason::SessionEnded
                    | Reason::NoSuchSession
                    | Reason::NoSuchUser
                    | Reason::NoSuchDevice
                    | Reason::NoSuchConversation
                    | Reason::NotMember
                    | Reason::GroupFull
                    | Reason::NoSuchFile
                    | Reason::DiskFull
                    | Reason::WrongCode
                    | Reason::Resync
                    | Reason::UnsupportedVersion
                    | Reason::Invalid
            ),
            Self::NotSent(_) | Self::Unknown { .. } => true,
        }
    }

    /// Returns the delay that the service requested before a retry.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused(refusal) => refusal.retry_after,
            Self::NotSent(_) | Self::Unknown { .. } => None,
        }
    }

    /// Returns a stable error code: the refusal's reason, `NOT_SENT`, or the cause of an unknown outcome.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.reason.as_str(),
            Self::NotSent(_) => "NOT_SENT",
            Self::Unknown { cause, .. } => cause.as_str(),
        }
    }
}

/// Returns whether `status` was caused by a failure to connect.
fn never_connected(status: &Status) -> bool {
    std::iter::successors(status.source(), |error| (*error).source()).any(|error| error.is::<ConnectError>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::to_status;

    #[test]
    fn only_maybe_and_broken_calls_are_unknown() {
        for reason in Reason::ALL {
            let error = CallError::from_status(&to_status(&Refusal::new(reason, "x")));
            assert_eq!(error.surely_not_done(), reason != Reason::Maybe, "{error}");
        }
        for code in [
            Code::Unavailable,
            Code::Internal,
            Code::Unknown,
            Code::DeadlineExceeded,
            Code::DataLoss,
        ] {
            let error = CallError::from_status(&Status::new(code, "x"));
            assert!(!error.surely_not_done(), "{error}");
            assert!(error.may_retry());
        }
    }

    #[test]
    fn failed_dial_is_not_sent() {
        let error = ConnectError("refused".into());
        let status = Status::from_error(Box::new(error));
        assert_eq!(CallError::from_status(&status).code(), "NOT_SENT");
        // The message text alone does not prove that the request was not sent.
        let lookalike = Status::unavailable("refused");
        assert_eq!(CallError::from_status(&lookalike).code(), "lost");
    }

    #[test]
    fn expired_deadline_is_classified_as_deadline() {
        let status = Status::from_error(Box::new(tonic::TimeoutExpired(())));
        assert_eq!(CallError::from_status(&status).code(), "deadline");
    }

    #[test]
    fn permanent_errors_are_not_retryable() {
        for (reason, retryable) in [
            (Reason::NotLeader, true),
            (Reason::Overloaded, true),
            (Reason::Expired, true),
            (Reason::SessionEnded, false),
            (Reason::NoSuchSession, false),
            (Reason::NoSuchUser, false),
            (Reason::Invalid, false),
        ] {
            assert_eq!(
                CallError::Refused(Refusal::new(reason, "x")).may_retry(),
                retryable,
                "{reason:?}"
            );
        }
    }
}
