//! `move_name`: makes the host name of a system lead to another of its nodes.

use crate::{injector::Shared, prelude::*};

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
        evidence: "the name server answers with the new node; the run is inconclusive unless the application looks the name up afterwards",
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
        if let Some(problem) = unseen_move(&fault.shared) {
            fault.record_inconclusive(&format!("follows a move that had no effect: {problem} in between"));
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

/// If the name of the system has been moved, returns who has not looked it up since, as in "`app` did not look up `db`".
pub(crate) fn unseen_move(shared: &Shared) -> Option<String> {
    let name = shared.nodes.system.name();
    let askers = shared.nodes.backend.name_server().ok()?.askers_since_move(name)?;
    let is_dependent = |host: &&String| target::split_qualified(host).is_some_and(|it| it.1 != name);
    let has_asked =
        |application: &crate::Application| askers.iter().filter(is_dependent).any(|it| application.has_node(it));
    match shared.dependents().find(|it| !has_asked(it)) {
        Some(application) => Some(format!("`{}` did not look up `{name}`", application.name)),
        None => askers.is_empty().then(|| format!("nothing looked up `{name}`")),
    }
}
