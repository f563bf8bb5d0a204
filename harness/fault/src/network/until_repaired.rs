//! `until_repaired`: a partition that lasts until simulated operators can repair it.

use std::time::Duration;

use firedrill_core::{base::Nanos, history::FaultChange};
use firedrill_system::SystemError;

use super::{partition::Partition, rules::SetRules};
use crate::prelude::*;

/// Minimum for `try_every`, which is also the timeout of one attempt.
const TRY_INTERVAL_MIN: HumanDuration = HumanDuration::from_millis(100);
/// How long after the on-site time the link rules expire if nothing removes them.
const MARGIN: Duration = Duration::from_secs(5);

/// The network path that operator tools use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperatorAccess {
    /// In band: through the same discovery service and network as users.
    InBand,
    /// Out of band: directly to the nodes' own addresses.
    OutOfBand,
}

/// A partition that is repaired as soon as operator tools reach a node, or otherwise when an operator arrives on site.
/// All times are measured from the start of the fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UntilRepaired {
    /// The partition to apply.
    pub partition: Partition,
    /// The network path that operator tools use.
    pub tools: OperatorAccess,
    /// When operators notice the fault and first try their tools.
    pub noticed_after: HumanDuration,
    /// Interval between attempts. Defaults to 1s.
    #[serde(default = "UntilRepaired::try_every")]
    pub try_every: HumanDuration,
    /// When an operator arrives on site and repairs the fault manually.
    pub on_site_after: HumanDuration,
}

impl UntilRepaired {
    const fn try_every() -> HumanDuration {
        HumanDuration::from_secs(1)
    }

    /// Retries the tools until they reach a node or an operator is on site. Returns what ended the fault, and adds the
    /// errors of the tools to `failures`.
    async fn await_repair(&self, fault: &FaultContext, began: Nanos, failures: &mut (u32, String)) -> String {
        let (clock, try_every) = (fault.clock(), self.try_every.get());
        let attempts = async {
            let mut next = began.plus(self.noticed_after.get());
            loop {
                clock.sleep_until(next).await;
                let attempt = tokio::time::timeout(try_every, self.reach(fault)).await;
                match attempt.unwrap_or(Err(SystemError::TimedOut(try_every))) {
                    Ok(reached) => return reached,
                    Err(error) => *failures = (failures.0 + 1, error.to_string()),
                }
                next = next.plus(try_every).max(clock.now());
            }
        };
        tokio::select! {
            biased;
            () = fault.cancelled() => "when the steps ended".to_owned(),
            () = clock.sleep_until(began.plus(self.on_site_after.get())) => "manually, by an operator on site".to_owned(),
            reached = attempts => format!("by operator tools, which reached {reached}"),
        }
    }

    /// Tries to reach any node with the operator tools.
    async fn reach(&self, fault: &FaultContext) -> Result<String, SystemError> {
        if self.tools == OperatorAccess::InBand {
            return fault.system().operator_tools()?.probe_in_band_access().await;
        }
        let observed = fault.nodes().observe().await;
        let silent = || SystemError::Unavailable("no node answers on its direct address".to_owned());
        Ok(format!(
            "{} on its direct address",
            observed.keys().next().ok_or_else(silent)?
        ))
    }
}

register_fault!(UntilRepaired);

impl FaultKind for UntilRepaired {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "until_repaired",
        group: FaultGroup::Network,
        summary: "a partition that operators repair once their in-band or out-of-band tools reach a node, or once they \
         are on site",
        evidence: "same as `partition`; the heal evidence also reports the tools' attempts",
        example: "until_repaired: { partition: { all_nodes: true }, tools: in_band, noticed_after: 2s, \
                  on_site_after: 20s }",
        needs: &[capability::TOOLS],
        heals: false,
    };
    const LABEL: Option<&'static str> = Some("network partition");

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.partition.check(topology)?;
        if self.noticed_after >= self.on_site_after {
            return SpecError::invalid(format!(
                "`noticed_after: {}` must be less than `on_site_after: {}`",
                self.noticed_after, self.on_site_after
            ));
        }
        if self.try_every < TRY_INTERVAL_MIN {
            return SpecError::invalid(format!(
                "`try_every: {}` is too short; use at least {TRY_INTERVAL_MIN}",
                self.try_every
            ));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (rules, mut footprint) = self.partition.cut(context)?;
        footprint.description = Some("network partition, until operators repair it".to_owned());
        Ok(ResolvedFault::new(Repair(self.clone(), rules), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        self.partition.targets()
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.partition.plane)
    }

    fn duration(&self) -> Option<Duration> {
        Some(self.on_site_after.get())
    }

    fn needs_packets(&self) -> bool {
        self.partition.reject
    }
}

/// Applies the rules, and removes them when the operators can.
struct Repair(UntilRepaired, SetRules);

#[async_trait]
impl Injector for Repair {
    async fn prepare(&self, fault: &FaultContext) -> Result<(), SpecError> {
        self.1.prepare(fault).await
    }

    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (id, began) = (fault.id(), fault.clock().now());
        let expires = began.plus(self.0.on_site_after.get() + MARGIN);
        let installed = fault.network().install(id, &self.1.0, expires).await;
        fault.record_injection(id, installed.as_ref().map_err(ToString::to_string));
        let mut failures = (0, String::new());
        let mut method = self.0.await_repair(fault, began, &mut failures).await;
        if let (attempts @ 1.., last) = failures {
            method = format!("{method}; {attempts} attempts by the tools failed, the last with: {last}");
        }
        fault.record(id, FaultChange::HealRequested);
        let healed = self.1.heal(fault).await.map(|Evidence { at, text }| {
            let text = format!("repaired after {:.1} s {method}; {text}", at.since(began).as_secs_f64());
            Evidence { at, text }
        });
        let undone = healed.is_ok();
        fault.record_heal(id, healed.map_err(|error| error.to_string()));
        Ok(Injected::Recorded {
            effective: installed.as_ref().ok().map(|it| it.at),
            confirmed: installed.is_ok(),
            text: installed.map_or_else(|error| error.to_string(), |it| it.text),
            undone,
        })
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        self.1.heal(fault).await
    }
}
