//! `exec`: runs a command on nodes of an external system.

use crate::{
    operation::{CommonOptions, ProcedureStep, check_timeout},
    prelude::*,
};

/// Runs a command with a node's network, directory and environment, whether or not the node is running. If it fails,
/// the run is inconclusive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Exec {
    /// The nodes on which it runs, one after the other.
    pub on: Target,
    /// The program and its arguments, with the placeholders of the system's `command`.
    pub command: Vec<String>,
    /// Timeout for all nodes together. Defaults to 60s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
}

register_fault!(Exec);

impl FaultKind for Exec {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "exec",
        group: FaultGroup::Migration,
        summary: "runs a command on nodes of a system of kind command; nothing to heal",
        evidence: "the command exited with status 0",
        example: "exec: { on: leader, command: [etcdctl, \"--endpoints={listen:client}\", defrag] }",
        needs: &[capability::EXEC],
        heals: false,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if self.command.is_empty() {
            return SpecError::invalid("the command is empty; write the program and its arguments");
        }
        check_timeout(self.timeout)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let options = CommonOptions {
            interrupt: None,
            expected_outcome: None,
            timeout: self.timeout,
        };
        let nodes = context.nodes(&self.on)?.into_iter();
        Ok(options.resolve_procedure(
            nodes
                .map(|node| (node, ProcedureStep::Exec(self.command.clone())))
                .collect(),
        ))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
