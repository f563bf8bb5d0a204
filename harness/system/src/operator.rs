//! The interface of systems that are administered by running commands on their nodes.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_backend::Backend;

use crate::SystemError;

/// A command that runs on a node. See [`CommandSpec`](crate::CommandSpec) and [`Operations`](crate::Operations).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook<'a> {
    /// Prepares a node that has no data.
    Init,
    /// Prepares the cluster.
    Setup,
    /// The command of an `exec` step.
    Exec(&'a [String]),
    /// Makes the target the leader.
    Switchover,
    /// Announces the target before it starts.
    AddMember,
    /// Completes the join of the target.
    AfterJoin,
    /// Removes the target.
    RemoveMember,
}

impl Hook<'_> {
    /// Returns its key in scenario files, which also names its log and its phase.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::Setup => "setup",
            Self::Exec(_) => "exec",
            Self::Switchover => "switchover",
            Self::AddMember => "add_member",
            Self::AfterJoin => "after_join",
            Self::RemoveMember => "remove_member",
        }
    }
}

/// One execution of a hook.
#[derive(Clone, Copy, Debug)]
pub struct HookCall<'a> {
    /// What runs.
    pub hook: Hook<'a>,
    /// The node on which it runs.
    pub on: &'a str,
    /// The node that it changes, for `{target.…}`.
    pub target: Option<&'a str>,
    /// The node for `{leader.…}`. Defaults to the first member.
    pub leader: Option<&'a str>,
    /// The time after which it is killed.
    pub timeout: Duration,
}

/// Runs an operator's commands, and tracks which nodes are members.
#[async_trait]
pub trait Operator: Send + Sync {
    /// Returns the unexpanded command of `hook` on `node`, which is empty if there is none.
    fn command<'a>(&'a self, hook: Hook<'a>, node: &str) -> &'a [String];

    /// Runs a hook, if it has a command, and returns the end of its output.
    ///
    /// # Errors
    /// Fails with the exit status and the last lines of output, unless the command succeeds in time.
    async fn run(&self, backend: &dyn Backend, call: HookCall<'_>) -> Result<String, SystemError>;

    /// Makes `node` a member, which from now on is started with the settings of a joining node. `printed` is the output
    /// of [`Hook::AddMember`]. A spare takes the release of `leader`.
    ///
    /// # Errors
    /// Fails if a node is unknown.
    fn join(&self, node: &str, leader: &str, printed: &str) -> Result<(), SystemError>;

    /// Ends the membership of `node`, which then gets no load and is not selected by targets.
    ///
    /// # Errors
    /// Fails if the node is unknown.
    fn leave(&self, node: &str) -> Result<(), SystemError>;
}
