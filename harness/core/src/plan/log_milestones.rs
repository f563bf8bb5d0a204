//! The log lines that end the stages of a recovery.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A step of a recovery that a log line can show. It ends the stage of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogMilestone {
    /// A node has noticed the failure.
    Detection,
    /// A new leader is ready to serve.
    Election,
    /// A node that was started again is ready to serve.
    Restart,
    /// A node is connected to its dependency again.
    Reconnect,
    /// A node has finished a piece of work that had queued up.
    Backlog,
}

/// The log lines that end each stage of a recovery. A pattern is text that the line contains, in which `*` stands for any text. For
/// example, `became leader at term` and `connected to * again` are patterns. Upper and lower case differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogMilestones {
    /// Patterns for: a node has noticed the failure. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub detection: Vec<String>,
    /// Patterns for: a new leader is ready to serve. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub election: Vec<String>,
    /// Patterns for: a node that was started again is ready to serve. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restart: Vec<String>,
    /// Patterns for: a node is connected to its dependency again. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reconnect: Vec<String>,
    /// Patterns for: a node has finished a piece of work that had queued up, such as a request whose client gave up. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backlog: Vec<String>,
}

impl LogMilestones {
    /// Returns each milestone with its key in a scenario and its patterns.
    #[must_use]
    pub fn all(&self) -> [(LogMilestone, &'static str, &[String]); 5] {
        [
            (LogMilestone::Detection, "detection", &self.detection),
            (LogMilestone::Election, "election", &self.election),
            (LogMilestone::Restart, "restart", &self.restart),
            (LogMilestone::Reconnect, "reconnect", &self.reconnect),
            (LogMilestone::Backlog, "backlog", &self.backlog),
        ]
    }

    /// Returns whether there is no pattern.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the first milestone with a pattern that `line` matches.
    #[must_use]
    pub fn find(&self, line: &str) -> Option<LogMilestone> {
        let matches = |pattern: &String| {
            let after = |rest, part| str::split_once(rest, part).map(|(_, rest)| rest);
            pattern.split('*').try_fold(line, after).is_some()
        };
        self.all()
            .into_iter()
            .find(|it| it.2.iter().any(matches))
            .map(|it| it.0)
    }
}

#[test]
fn parts_of_a_pattern_must_come_in_order() {
    let milestones = LogMilestones {
        election: vec!["new * leader".to_owned()],
        ..LogMilestones::default()
    };
    assert_eq!(
        milestones.find("[INF] new stream leader for LOG"),
        Some(LogMilestone::Election)
    );
    assert_eq!(milestones.find("a leader is new here"), None);
}
