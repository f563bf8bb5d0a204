//! `wipe`: permanently erases a node's data if the other nodes keep a quorum.

use firedrill_backend::{BackendError, Capability, NodeSignal};
use firedrill_core::{
    base::Nanos,
    target::{NodeName, Target, Topology},
};
use firedrill_system::{SystemError, WipeOutcome};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    evidence::Evidence,
    operation::check_node_target,
    process::nodes::{HealError, Nodes},
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Maximum wait for the wipe to be allowed. Groups that the node led must first elect a new leader.
const WIPE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
/// Interval between wipe requests.
const RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

/// Kills a node and empties its data directory with the operator's safety check: the wipe is refused if any group would
/// lose its majority. The node never returns under the same name. Use `migrate` to replace its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wipe {
    /// The node to wipe. If the target selects several, the first is used.
    pub on: Target,
    /// Expects the wipe to be refused. The node is stopped, keeps its data and is restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
}

crate::register_fault!(Wipe);

impl FaultKind for Wipe {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "wipe",
        group: FaultGroup::Migration,
        summary: "kills a node and permanently empties its data directory, unless a group would lose its majority; \
         nothing to heal",
        evidence: "the process exited, the other nodes report a majority in every group, and the directory is wiped; or \
         the reason for the refusal",
        example: "wipe: { on: { node: n3 } }",
        needs: &[Capability::Processes, Capability::Observe, Capability::Placement],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_target(&self.on, topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let named = context.nodes(&self.on)?;
        let node = named.iter().find(|node| context.running.contains(*node));
        let node = node
            .ok_or_else(|| SpecError::NoMatch(format!("none of {} is running", named.join(", "))))?
            .clone();
        Ok(ResolvedFault {
            targets: vec![node.clone()],
            affected: vec![node.clone()],
            needs: Vec::new(),
            not_running: Vec::new(),
            action: Action::Wipe {
                node,
                refused: self.refused,
            },
        })
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}

/// Why a wipe did not end as the scenario expects.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WipeError {
    #[error(transparent)]
    Stop(#[from] BackendError),
    #[error(transparent)]
    System(#[from] SystemError),
    #[error(transparent)]
    Restart(#[from] HealError),
    #[error("{node} was killed, but the wipe was refused: {reason}")]
    Refused { node: NodeName, reason: String },
    #[error("expected the wipe to be refused, but it succeeded: {0}")]
    NotRefused(String),
}

impl Nodes {
    /// Stops `node` and wipes its data, or expects a refusal if `refused` is set. Returns the evidence for the start
    /// and the end.
    ///
    /// # Errors
    /// Fails if the result is not the expected one.
    pub(crate) async fn wipe(&self, node: &NodeName, refused: bool) -> Result<(Evidence, Evidence), WipeError> {
        let signal = if refused { NodeSignal::Term } else { NodeSignal::Kill };
        let began = self.signal(std::slice::from_ref(node), signal).await?;
        let deadline = self.clock.now().plus(WIPE_TIMEOUT);
        match (self.wipe_result(node, refused, deadline).await?, refused) {
            (WipeOutcome::Done(text), false) => {
                let at = self.clock.now();
                Ok((began, Evidence { at, text }))
            }
            (WipeOutcome::Refused(reason), true) => {
                let restarted = self.start(std::slice::from_ref(node)).await?;
                let began = Evidence {
                    text: format!("{}; the wipe was refused: {reason}", began.text),
                    ..began
                };
                Ok((began, restarted))
            }
            (WipeOutcome::Refused(reason), false) => Err(WipeError::Refused {
                node: node.clone(),
                reason,
            }),
            (WipeOutcome::Done(text), true) => Err(WipeError::NotRefused(text)),
        }
    }

    /// Retries the wipe until it succeeds or `deadline` passes. An expected refusal is not retried.
    async fn wipe_result(&self, node: &str, refused: bool, deadline: Nanos) -> Result<WipeOutcome, SystemError> {
        loop {
            let wipe_result = self.system.membership()?.wipe(node).await?;
            if refused || matches!(wipe_result, WipeOutcome::Done(_)) || self.clock.now() >= deadline {
                return Ok(wipe_result);
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}
