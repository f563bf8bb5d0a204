//! `move_name`: makes the host name of a system lead to another of its nodes.

use crate::prelude::*;

/// Makes the name of a system, such as `db`, resolve to this one node from now on, as a managed database does at a failover.
/// Open connections stay where they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct MoveName(pub Target);

register_fault!(MoveName);

impl FaultKind for MoveName {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "move_name",
        group: FaultGroup::Discovery,
        summary: "makes the host name of a system resolve to another of its nodes",
        evidence: "the name server answers with the new node; no lookup after the move makes the run inconclusive",
        example: "move_name: { node: n2 }",
        needs: &[Capability::DNS, Capability::PACKETS],
        heals: false,
    };
    const LABEL: Option<&'static str> = Some("moved host name");

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.0)?;
        if nodes.len() != 1 {
            let nodes = nodes.join(", ");
            return SpecError::invalid(format!(
                "a name leads to one node, but the target selects {nodes}; name one"
            ));
        }
        let footprint = Footprint {
            ends_with_harness: true,
            ..Footprint::of(nodes)
        };
        Ok(ResolvedFault::new(self.clone(), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}

#[async_trait]
impl Injector for MoveName {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let name = fault.system().name();
        let node = target::qualified(&fault.targets()[0], name);
        let names = fault.backend().name_server()?;
        if names.is_move_unseen(name) {
            fault.record_inconclusive(&format!(
                "follows a move that had no effect: nothing looked up `{name}` in between"
            ));
        }
        let evidence = match names.move_name(name, &node) {
            None => return Ok(Injected::Rejected(format!("no other system can look up `{name}`"))),
            Some(before) if before == node => {
                return Ok(Injected::Rejected(format!("`{name}` leads to {node} already")));
            }
            Some(before) => format!("`{name}` leads to {node} instead of {before}"),
        };
        Ok(Injected::once(fault.nodes().seen_now(evidence)))
    }
}
