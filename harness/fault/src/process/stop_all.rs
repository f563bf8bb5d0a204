//! `stop_all`: stops all nodes and gateways at once, then restarts them in stages.

use std::time::Duration;

use firedrill_backend::{BackendError, START_TIMEOUT};
use firedrill_system::wait_until_healthy;

use crate::prelude::*;

/// Maximum pause between stages.
const PAUSE_MAX: HumanDuration = HumanDuration::from_secs(600);

/// One stage of a cold start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StartStage {
    /// All nodes at once, because they need each other to become healthy.
    Nodes,
    /// The gateways one at a time. Each must be healthy before the next starts.
    Gateways,
    /// All nodes and gateways at once.
    All,
}

/// Stops all nodes and gateways, and sets the order in which the heal restarts them. The discovery service and the
/// status page keep running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopAll {
    /// Start stages. Each must be healthy before the next begins. Defaults to nodes, then gateways.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub start: Vec<StartStage>,
    /// Pause between stages and between gateways. Defaults to none.
    pub pause: Option<HumanDuration>,
}

impl StopAll {
    /// Returns the configured stages, or the default ones.
    fn stages(&self, topology: &Topology) -> Vec<StartStage> {
        if !self.start.is_empty() {
            return self.start.clone();
        }
        let gateways = (!topology.gateways.is_empty()).then_some(StartStage::Gateways);
        std::iter::once(StartStage::Nodes).chain(gateways).collect()
    }

    /// Returns the groups of processes to start, in order.
    fn cold_start(&self, topology: &Topology) -> ColdStart {
        let nodes = || topology.nodes.iter().map(|node| node.name.clone());
        let gateways = || topology.gateways.iter().map(|gateway| gateway.name.clone());
        let steps = self.stages(topology).into_iter().flat_map(|stage| match stage {
            StartStage::Nodes => vec![nodes().collect()],
            StartStage::Gateways => gateways().map(|gateway| vec![gateway]).collect(),
            StartStage::All => vec![nodes().chain(gateways()).collect()],
        });
        ColdStart {
            steps: steps.collect(),
            pause: self.pause.unwrap_or_default().get(),
        }
    }
}

register_fault!(StopAll);

impl FaultKind for StopAll {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "stop_all",
        group: FaultGroup::Process,
        summary: "stops all nodes and gateways at once; the heal starts them in stages, waiting for each to be healthy",
        evidence: "every process exited; after the heal, each stage became healthy",
        example: "stop_all: { start: [nodes, gateways], pause: 1s }",
        needs: &[Capability::PROCESSES],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let stages = self.stages(topology);
        if stages.contains(&StartStage::Gateways) && topology.gateways.is_empty() {
            return SpecError::invalid("`start` lists `gateways`, but there are none; remove it");
        }
        let mut started: Vec<_> = self.cold_start(topology).steps.into_iter().flatten().collect();
        let count = started.len();
        started.sort_unstable();
        started.dedup();
        if started.len() < count || count < topology.nodes.len() + topology.gateways.len() {
            return SpecError::invalid(
                "`start` must start every process exactly once; use `[nodes, gateways]`, or `[all]` to start \
                 all at once",
            );
        }
        match self.pause {
            Some(pause) if pause > PAUSE_MAX => {
                SpecError::invalid(format!("`pause: {pause}` is too long; use at most {PAUSE_MAX}"))
            }
            Some(pause) if stages.len() == 1 => SpecError::invalid(format!(
                "`pause: {pause}` has no effect, because all processes start in one stage; remove it"
            )),
            _ => Ok(()),
        }
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let start = self.cold_start(context.topology);
        let mut footprint = context.running_of(start.steps.concat())?;
        footprint.restarts_nodes = true;
        Ok(ResolvedFault::new(start, footprint))
    }
}

/// The order in which stopped processes are started.
struct ColdStart {
    /// Groups of processes that start together. Each group must be healthy before the next starts.
    steps: Vec<Vec<NodeName>>,
    /// Pause between groups.
    pause: Duration,
}

#[async_trait]
impl Injector for ColdStart {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (running, mut processes) = (fault.backend().running(), self.steps.concat());
        processes.retain(|name| running.contains(name));
        Ok(Injected::Active(
            fault.nodes().signal(&processes, NodeSignal::Term).await?,
        ))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let nodes = fault.nodes();
        let (mut parts, mut started) = (Vec::new(), Vec::new());
        for step in &self.steps {
            if !started.is_empty() {
                nodes.clock.sleep(self.pause).await;
            }
            parts.push(nodes.start_together(step).await?);
            started.extend(step.iter().cloned());
            let spec = step.first().and_then(|node| nodes.system.node_spec(node).ok());
            let timeout = spec.map_or(START_TIMEOUT, |spec| spec.start_timeout);
            let healthy = wait_until_healthy(&nodes.system, nodes.clock, &started, timeout).await;
            let at = healthy.map_err(|reason| {
                let names = step.join(", ");
                let error = BackendError::TimedOut(format!(
                    "{names} started, but was not healthy within {timeout:?}: {reason}; raise `start_timeout`"
                ));
                nodes.record_timeout(&error);
                HealError::NotReady(error.to_string())
            })?;
            parts.push(Evidence {
                at,
                text: format!("healthy after starting {}", step.join(", ")),
            });
        }
        Ok(Evidence::combine(parts, nodes.clock.now()))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::in_zones;

    fn topology(gateways: &[&str]) -> Topology {
        Topology {
            nodes: in_zones(&[("n1", ""), ("n2", "")]),
            gateways: in_zones(&Vec::from_iter(gateways.iter().map(|name| (*name, "")))),
            ..Topology::default()
        }
    }

    fn steps(yaml: &str, gateways: &[&str]) -> Result<String, String> {
        let spec: StopAll = serde_saphyr::from_str(yaml).expect("valid YAML");
        spec.check(&topology(gateways)).map_err(|error| error.to_string())?;
        let steps = spec.cold_start(&topology(gateways)).steps;
        Ok(steps.iter().map(|step| step.join("+")).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn nodes_start_together_then_gateways_in_sequence() {
        let two = ["gw-1", "gw-2"];
        assert_eq!(steps("{}", &two).unwrap(), "n1+n2 gw-1 gw-2");
        assert_eq!(steps("{}", &[]).unwrap(), "n1+n2");
        assert_eq!(steps("{ start: [all] }", &two).unwrap(), "n1+n2+gw-1+gw-2");
    }

    #[test]
    fn rejects_missing_or_duplicate_start_stages() {
        for (yaml, gateways, expected) in [
            ("{ start: [nodes] }", &["gw-1"][..], "must start every process"),
            ("{ start: [nodes, all] }", &["gw-1"], "exactly once"),
            ("{ start: [nodes, gateways] }", &[], "there are none"),
            ("{ pause: 1h }", &[], "at most"),
            ("{ pause: 1s }", &[], "`pause: 1s` has no effect"),
            ("{ start: [all], pause: 1s }", &["gw-1"], "`pause: 1s` has no effect"),
        ] {
            let error = steps(yaml, gateways).unwrap_err();
            assert!(error.contains(expected), "{yaml}: {error}");
        }
    }
}
