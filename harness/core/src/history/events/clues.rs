//! Events that help to explain an outage: log lines, connections between systems, and the full text of errors. No check reads them.

use serde::{Deserialize, Serialize};

use crate::{base::Nanos, plan::LogMilestone, register_event};

/// A line that a node wrote to its log. It also stands for any similar lines just before it that were not recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// When the harness read the line. The node wrote it no later.
    pub at: Nanos,
    /// The earliest time at which the first of the `count` lines may have been written.
    pub since: Nanos,
    /// The number of lines with this [template](crate::base::log_text::template) from `since` to `at`.
    pub count: u64,
    /// The system.
    pub system: String,
    /// The name of the log without `.log`: a node such as `n1`, one of its commands such as `n1.init`, or `driver`.
    pub node: String,
    /// The start of the line, without secrets and control characters.
    pub text: String,
    /// The milestone whose pattern the line matches, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub milestone: Option<LogMilestone>,
}

impl LogLine {
    /// Returns the name of the log in which `restart: on_exit` says that `node` is ready again.
    #[must_use]
    pub fn supervisor_of(node: &str) -> String {
        format!("{node}.supervisor")
    }
}

register_event!(LogLine, "log");

/// TCP connections from a node of one system to a node of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    /// When the last one was answered.
    pub at: Nanos,
    /// The earliest time at which the first one may have been answered.
    pub since: Nanos,
    /// The number of connections from `since` to `at`.
    pub count: u64,
    /// The system that connected.
    pub system: String,
    /// The node that connected.
    pub node: String,
    /// The system that answered.
    pub to_system: String,
    /// The node that answered.
    pub to_node: String,
    /// Whether the connections were refused. Otherwise they were opened.
    pub refused: bool,
}

register_event!(Connections, "connections");

/// The full text of one of the errors that attempts record by a short code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorSample {
    /// When the attempt ended.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The code, such as `status 503`.
    pub error: String,
    /// The text, such as the start of the response's body, without secrets and control characters.
    pub text: String,
}

register_event!(ErrorSample, "error_sample");
