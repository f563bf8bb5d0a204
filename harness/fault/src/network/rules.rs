//! Selects the link directions of a fault, and injects its rules.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_backend::{Direction, Endpoint, LinkId};
use firedrill_core::history::{FaultScope, Unreachable};

use crate::{links::LinkRules, prelude::*};

/// Applies link rules until the heal.
pub(super) struct SetRules(pub(super) LinkRules);

#[async_trait]
impl Injector for SetRules {
    async fn prepare(&self, fault: &FaultContext) -> Result<(), SpecError> {
        fault.network().prepare(&self.0).await;
        Ok(())
    }

    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let installed = fault.network().install(fault.id(), &self.0, fault.state.expires);
        let evidence = installed.await?;
        if let Some(other) = fault.network().rival_reply_drop(fault.id()) {
            fault.record_inconclusive(&format!(
                "overlaps {other}, but a link takes only one `drop_reply` at a time; start it after that fault's heal"
            ));
        }
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        fault
            .network()
            .lift(fault.id(), &self.0)
            .await
            .map_err(HealError::dirty)
    }
}

impl ResolveContext<'_> {
    /// Builds the fault that applies `rule` to the traffic on `plane` from the nodes and gateways of `from` to those of
    /// `to`. Clients match both sides, so it also applies between them and the named nodes.
    ///
    /// # Errors
    /// Fails if no link matches.
    pub fn rules_between(
        &mut self,
        plane: Plane,
        rule: LinkRule,
        from: &Target,
        to: &Target,
    ) -> Result<ResolvedFault, SpecError> {
        let (from, to) = (self.nodes_and_gateways(from)?, self.nodes_and_gateways(to)?);
        let is_selected = |endpoint: &Endpoint, names: &[NodeName]| match endpoint {
            Endpoint::Node(name) => names.contains(name),
            Endpoint::Clients(_) => true,
        };
        let applies = |sender: &Endpoint, receiver: &Endpoint| is_selected(sender, &from) && is_selected(receiver, &to);
        let (rules, footprint) = self.rules(plane, rule, applies)?;
        Ok(ResolvedFault::new(rules, footprint))
    }

    /// Selects each link direction on `plane` for which `applies(from, to)` is true, whichever side connected.
    pub(super) fn rules(
        &self,
        plane: Plane,
        rule: LinkRule,
        applies: impl Fn(&Endpoint, &Endpoint) -> bool,
    ) -> Result<(SetRules, Footprint), SpecError> {
        let (mut rules, mut pairs) = (LinkRules::new(), BTreeSet::new());
        for link in self.links.iter().filter(|link| plane.covers(link.plane)) {
            let (dialler, dialled) = (&link.from, Endpoint::Node(link.to.clone()));
            for (direction, from, to) in [
                (Direction::Forward, dialler, &dialled),
                (Direction::Backward, &dialled, dialler),
            ] {
                if applies(from, to) {
                    rules.insert((link.clone(), direction), rule);
                    pairs.insert(format!("{from}->{to}/{}", link.plane.name()));
                }
            }
        }
        if rules.is_empty() {
            let plane = plane.name();
            return Err(SpecError::NoMatch(format!(
                "the fault matches no link on the {plane} plane"
            )));
        }
        let footprint = Footprint {
            scope: scope(&rules),
            unreachable: Vec::from_iter(cut_off(self.links, &rules).map(|node| (node, Unreachable::CutOff))),
            ends_with_harness: true,
            ..Footprint::of(pairs.into_iter().collect())
        };
        Ok((SetRules(rules), footprint))
    }
}

/// Rules spare other clients only if all are on the links of zones' own clients.
fn scope(rules: &LinkRules) -> FaultScope {
    let groups = rules.keys().map(|(link, _)| match &link.from {
        Endpoint::Clients(zone) if zone != "all" && target::split_qualified(zone).is_none() => {
            Some(format!("zone:{zone}"))
        }
        _ => None,
    });
    groups
        .collect::<Option<_>>()
        .map_or(FaultScope::System, FaultScope::Clients)
}

/// Returns the nodes whose client links are all cut. A request needs both directions, so one is enough.
fn cut_off(links: &[LinkId], rules: &LinkRules) -> impl Iterator<Item = NodeName> + use<> {
    let mut nodes = BTreeMap::new();
    for link in links.iter().filter(|link| link.plane == Plane::Client) {
        let is_cut = |direction| rules.get(&(link.clone(), direction)).is_some_and(|rule| rule.cut);
        *nodes.entry(link.to.clone()).or_insert(true) &= Direction::BOTH.into_iter().any(is_cut);
    }
    nodes.into_iter().filter_map(|(node, is_cut)| is_cut.then_some(node))
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::Nanos;

    use super::*;

    #[test]
    fn node_is_cut_off_only_if_no_client_link_is_left() {
        let links = [("a", "n1"), ("b", "n1"), ("a", "n2"), ("b", "n2")].map(|(from, to)| LinkId::clients(from, to));
        let links = [&links[..], &[LinkId::between("n1", "n3")]].concat();
        let cut = |index: usize| {
            (
                (links[index].clone(), Direction::Backward),
                LinkRule::cut_until(Nanos(1)),
            )
        };
        assert_eq!(Vec::from_iter(cut_off(&links, &[0, 1, 2, 4].map(cut).into())), ["n1"]);
    }

    #[test]
    fn only_links_of_a_zones_clients_spare_the_others() {
        let of = |links: &[LinkId]| {
            scope(
                &links
                    .iter()
                    .map(|it| ((it.clone(), Direction::Forward), LinkRule::CUT))
                    .collect(),
            )
        };
        let east = LinkId::clients("east", "n1");
        assert_eq!(
            of(&[east.clone(), LinkId::clients("east", "n2")]),
            FaultScope::Clients(["zone:east".to_owned()].into())
        );
        assert_eq!(of(&[LinkId::clients("all", "n1")]), FaultScope::System);
        assert_eq!(of(&[east, LinkId::between("n1", "n2")]), FaultScope::System);
    }
}
