//! `wipe`: permanently erases a node's data if the other nodes keep a quorum.

use firedrill_system::WipeOutcome;

use crate::{operation::check_node_target, prelude::*, procedure::ProcedureStep};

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

register_fault!(Wipe);

impl FaultKind for Wipe {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "wipe",
        group: FaultGroup::Migration,
        summary: "kills a node and permanently empties its data directory, unless a group would lose its majority; \
         nothing to heal",
        evidence: "the process exited, the other nodes report a majority in every group, and the directory is wiped; or \
         the reason for the refusal",
        example: "wipe: { on: { node: n3 } }",
        needs: &[Capability::PROCESSES, capability::OBSERVE, capability::PLACEMENT],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_target(&self.on, topology)
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Discard]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let named = context.nodes(&self.on)?;
        let node = context.running_of(named)?.targets.swap_remove(0);
        let footprint = Footprint {
            description: Some(format!("wipe of {node}")),
            ..Footprint::of(vec![node.clone()])
        };
        Ok(ResolvedFault::new(self.clone(), footprint).affecting(vec![node]))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}

#[async_trait]
impl Injector for Wipe {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (node, clock) = (&fault.targets()[0], fault.clock());
        let signal = if self.refused {
            NodeSignal::Term
        } else {
            NodeSignal::Kill
        };
        let mut began = fault.nodes().signal(fault.targets(), signal).await?;
        let deadline = clock.now().plus(WIPE_TIMEOUT);
        let ended = loop {
            match fault.system().membership()?.wipe(node).await? {
                WipeOutcome::Done(text) if self.refused => {
                    return Err(format!("expected the wipe to be refused, but it succeeded: {text}").into());
                }
                WipeOutcome::Done(text) => break fault.nodes().seen_now(text),
                WipeOutcome::Refused(reason) if self.refused => {
                    began.text = format!("{}; the wipe was refused: {reason}", began.text);
                    break fault.nodes().start(fault.targets()).await?;
                }
                WipeOutcome::Refused(reason) if clock.now() >= deadline => {
                    return Err(format!("{node} was killed, but the wipe was refused: {reason}").into());
                }
                WipeOutcome::Refused(_) => clock.sleep(RETRY_INTERVAL).await,
            }
        };
        Ok(Injected::Finished { began, ended })
    }
}
