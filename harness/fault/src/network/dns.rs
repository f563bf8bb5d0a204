//! `dns`: gives wrong answers for the names of nodes.

use firedrill_backend::dns::{DnsAnswer, DnsFault};

use crate::prelude::*;

/// Breaks the lookups of nodes' host names. Open connections are not affected. A client that firedrill gives an address
/// counts as looking the node up for each new connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Dns {
    /// Nodes whose names are affected.
    pub names: Target,
    /// What a lookup gets: `none` (a timeout), `stale` (an address that refuses connections), `withdrawn` (NXDOMAIN) or
    /// `empty`.
    pub answer: DnsAnswer,
    /// Whose lookups are affected: those of other nodes (`peer`, the default), of clients (`client`), or `all`. The systems
    /// that depend on this one are among its clients, unless `names` names the system, as in `names: db`.
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Dns);

impl FaultKind for Dns {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "dns",
        group: FaultGroup::Discovery,
        summary: "makes lookups of the nodes' host names time out, fail or return a stale address",
        evidence: "the name server counts each host's wrong answers; none makes the run inconclusive",
        example: "dns: { names: all, answer: withdrawn, plane: all }",
        needs: &[Capability::DNS, Capability::PACKETS],
        heals: true,
    };

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let footprint = Footprint {
            ends_with_harness: true,
            ..Footprint::of(context.nodes(&self.names)?)
        };
        Ok(ResolvedFault::new(self.clone(), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.names]
    }
}

#[async_trait]
impl Injector for Dns {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (server, names) = (fault.backend().name_server()?, fault.targets().to_vec());
        if !server.is_enabled() {
            return Ok(Injected::Rejected(
                "nodes use DNS only if their scenario has a `dns` step".to_owned(),
            ));
        }
        let evidence = fault.nodes().seen_now(format!("set for {}", names.join(", ")));
        let own = fault.backend().network()?.is_shared().then(|| fault.system().name());
        // If the target names a system, as in `names: db`, the fault also affects lookups by other systems.
        let is_own = !matches!(self.names, Target::System(_));
        let qualify = |name: String| own.map(|own| target::qualified(&name, own)).unwrap_or(name);
        server.add(
            fault.id(),
            DnsFault {
                names: names.into_iter().map(qualify).collect(),
                system: own.filter(|_| is_own).map(str::to_owned),
                answer: self.answer,
                plane: self.plane,
            },
        );
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let hits = fault.backend().name_server()?.remove(fault.id());
        if hits.is_empty() {
            fault.record_inconclusive(
                "had no effect: nothing looked the names up; address peers by `{name}`, and overlap it with a fault \
                 that breaks connections, such as `reset`",
            );
            return Ok(fault.nodes().seen_now("no lookup affected".to_owned()));
        }
        let has_met = |application: &crate::Application| hits.keys().any(|host| application.has_node(host));
        if let Some(system) = fault.shared.dependents().find(|it| !has_met(it)).map(|it| &it.name) {
            fault.record_inconclusive(&format!(
                "had no effect on `{system}`, which did not look the names up; use them as host names, and overlap the fault with one \
                 that breaks connections, such as `reset`"
            ));
        }
        let counts = Vec::from_iter(hits.iter().map(|(host, count)| format!("{count} by {host}")));
        Ok(fault
            .nodes()
            .seen_now(format!("lookups affected: {}", counts.join(", "))))
    }
}
