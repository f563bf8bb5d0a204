//! `isolate`: blocks all traffic to and from the target's nodes.

use firedrill_backend::Endpoint;

use crate::prelude::*;

/// Cuts the target off from everything else. Multiple nodes are also cut off from each other, except that the nodes and
/// gateways of a zone target stay connected to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Isolate {
    /// Nodes to isolate.
    pub target: Target,
    /// What to isolate them from: nodes (`peer`), clients (`client`), or both (`all`).
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Isolate);

impl FaultKind for Isolate {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "isolate",
        group: FaultGroup::Network,
        summary: "blocks all traffic to and from the target, on one or both planes; a zone stays connected internally",
        evidence: "a probe byte is blocked in each cut direction while one on an open path arrives; after the heal it \
         arrives",
        example: "isolate: { target: leader, plane: all }",
        needs: &[],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Partition.variant(8, "{ target: $node, plane: peer }"),
        Impact::Partition.variant(2, "{ target: $node, plane: all }"),
    ];
    const LABEL: Option<&'static str> = Some("network isolation");

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let isolated = context.nodes_and_gateways(&self.target)?;
        let is_isolated = |endpoint: &Endpoint| matches!(endpoint, Endpoint::Node(name) if isolated.contains(name));
        let is_zone = matches!(self.target, Target::Zone(_));
        let is_cut = |from: &Endpoint, to: &Endpoint| match (is_isolated(from), is_isolated(to)) {
            (true, true) => !is_zone,
            (one, other) => one || other,
        };
        let (rules, footprint) = context.rules(self.plane, LinkRule::CUT, is_cut)?;
        Ok(ResolvedFault::new(rules, footprint).affecting(isolated))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.plane)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use firedrill_backend::LinkId;
    use firedrill_core::{base::RngStreams, target::Observations};

    use super::*;
    use crate::testing::in_zones;

    /// Returns the link directions that `yaml` cuts, with one node and one gateway in each of two zones.
    fn cut(yaml: &str) -> Vec<String> {
        let topology = Topology {
            nodes: in_zones(&[("n1", "a"), ("n2", "b")]),
            gateways: in_zones(&[("gw-a-1", "a"), ("gw-b-1", "b")]),
            ..Topology::default()
        };
        let links = [
            LinkId::between("gw-a-1", "n1"),
            LinkId::between("gw-b-1", "n1"),
            LinkId::between("n1", "n2"),
            LinkId::clients("a", "gw-a-1"),
            LinkId::clients("a", "gw-b-1"),
        ];
        let isolate: Isolate = serde_saphyr::from_str(yaml).expect("valid YAML");
        let mut rng = RngStreams::new(1).stream("test");
        let resolved = isolate.resolve(&mut ResolveContext {
            id: "1-isolate",
            topology: &topology,
            statuses: &Observations::new(),
            running: &BTreeSet::new(),
            links: &links,
            others: None,
            rng: &mut rng,
        });
        resolved.expect("at least one link is cut").footprint.targets
    }

    #[test]
    fn isolated_zone_stays_connected_internally() {
        let expected = ["gw-b-1->n1/peer", "n1->gw-b-1/peer", "n1->n2/peer", "n2->n1/peer"];
        assert_eq!(cut("target: { zone: a }"), expected);
        let clients = cut("{ target: { zone: a }, plane: client }");
        assert!(
            clients.len() == 2 && clients.iter().all(|pair| pair.contains("gw-a-1")),
            "{clients:?}"
        );
        assert_eq!(cut("target: { node: n1 }").len(), 6, "all links of the node are cut");
    }
}
