//! `exec`: runs a command on nodes of an external system.

use crate::{operation::CommonOptions, prelude::*, procedure::ProcedureStep};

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
    pub timeout: Option<HumanDuration>,
}

impl Exec {
    const fn common(&self) -> CommonOptions<'_> {
        CommonOptions {
            throttle: None,
            interrupt: None,
            expected_outcome: None,
            timeout: self.timeout,
        }
    }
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
        self.common().check_procedure(&[])
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Exec(self.command.clone())]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.on)?;
        Ok(self.common().resolve_on_each(&nodes, &self.procedure()[0]))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
