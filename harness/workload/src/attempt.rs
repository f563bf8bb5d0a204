//! The result of one attempt of an operation.

use std::time::Duration;

use firedrill_core::history::{ErrorCode, Outcome};

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// True only if the attempt did not and never will take effect.
    pub definitely_failed: bool,
    /// A short stable reason, such as `NOT_LEADER` or `connection lost`.
    pub reason: String,
    /// The full text behind `reason`, such as the body of an error response. The history keeps only samples of it.
    pub detail: Option<Box<str>>,
    /// Whether a retry can help.
    pub retryable: bool,
    /// How long the system asked the client to wait before retrying.
    pub retry_after: Option<Duration>,
}

impl CallFailure {
    /// Creates a retryable failure that definitely had no effect.
    #[must_use]
    pub fn refused(reason: impl Into<String>) -> Self {
        Self {
            definitely_failed: true,
            reason: reason.into(),
            detail: None,
            retryable: true,
            retry_after: None,
        }
    }

    /// Creates a retryable failure that may have taken effect, or still may.
    #[must_use]
    pub fn unknown(reason: impl Into<String>) -> Self {
        Self {
            definitely_failed: false,
            ..Self::refused(reason)
        }
    }

    /// Creates a failure that definitely had no effect, and that a retry cannot fix.
    #[must_use]
    pub fn rejected(reason: impl Into<String>) -> Self {
        Self {
            retryable: false,
            ..Self::refused(reason)
        }
    }

    /// Adds the full text of the error, unless it says no more than the reason.
    #[must_use]
    pub fn with_detail(mut self, text: &str) -> Self {
        self.detail = (!text.is_empty() && text != self.reason).then(|| text.into());
        self
    }

    /// Returns the outcome to record in the history.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match (self.definitely_failed, ErrorCode::of(&self.reason)) {
            (true, Some(ErrorCode::NoSocket)) => Outcome::Shed,
            (true, _) => Outcome::Failed,
            (false, _) => Outcome::Unknown,
        }
    }
}

/// The result of an attempt and the node that responded.
#[derive(Clone, Debug)]
pub struct AttemptResult<T> {
    /// The response or the failure.
    pub result: Result<T, CallFailure>,
    /// The node that responded, if any.
    pub answered_by: Option<String>,
}

impl<T> AttemptResult<T> {
    /// Creates a success.
    pub fn ok(value: T, answered_by: Option<String>) -> Self {
        Self {
            result: Ok(value),
            answered_by,
        }
    }

    /// Creates a failure with no responding node.
    pub fn failed(failure: CallFailure) -> Self {
        Self {
            result: Err(failure),
            answered_by: None,
        }
    }

    /// Converts the response of a success.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> AttemptResult<U> {
        AttemptResult {
            result: self.result.map(convert),
            answered_by: self.answered_by,
        }
    }
}
