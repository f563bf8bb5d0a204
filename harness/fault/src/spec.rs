//! The [`FaultKind`] trait: metadata, validation and target resolution for one kind of fault.

use std::{collections::BTreeSet, fmt::Debug};

use firedrill_backend::{Capability, Plane};
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    operation::Interrupt,
    resolve::{ResolveContext, ResolvedFault},
    spec_error::SpecError,
};

/// The category under which a fault kind is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultGroup {
    /// Process faults.
    Process,
    /// Power failures.
    Power,
    /// Slow, failing or full disks.
    Disk,
    /// Wrong wall clocks.
    Clock,
    /// Network faults between nodes, or between clients and nodes.
    Network,
    /// Leadership changes.
    Consensus,
    /// Changes in client behaviour.
    Client,
    /// Service discovery faults.
    Discovery,
    /// Admin operations that move data or restart nodes.
    Migration,
    /// Upgrades and rollbacks.
    Deploy,
    /// Failures of external dependencies.
    Dependency,
}

impl FaultGroup {
    /// Returns the display name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Power => "power",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::Network => "network",
            Self::Consensus => "consensus",
            Self::Client => "client",
            Self::Discovery => "discovery",
            Self::Migration => "migration",
            Self::Deploy => "deploy",
            Self::Dependency => "dependency",
        }
    }
}

/// Metadata of a fault kind, used for help, reference docs and plan validation.
#[derive(Clone, Copy, Debug)]
pub struct FaultKindInfo {
    /// The key in a scenario step.
    pub name: &'static str,
    /// The category it is listed under.
    pub group: FaultGroup,
    /// One-line description.
    pub summary: &'static str,
    /// How injection and healing are verified.
    pub evidence: &'static str,
    /// Example in step syntax, including the key.
    pub example: &'static str,
    /// Capabilities that are always required. [`FaultKind::needs`] adds those that depend on parameters.
    pub needs: &'static [Capability],
    /// Whether the fault lasts until it is healed. If not, it does not accept `heal_after`.
    pub heals: bool,
}

/// A kind of fault, implemented by the type that holds its scenario parameters.
///
/// Register it with [`register_fault!`](crate::register_fault).
pub trait FaultKind: Debug + Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    /// Metadata of this kind.
    const INFO: FaultKindInfo;

    /// Validates the parameters before the run.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    fn check(&self, topology: &Topology) -> Result<(), SpecError>;

    /// Returns the targets that the parameters refer to.
    fn targets(&self) -> Vec<&Target>;

    /// Returns the network plane, if the fault acts on one.
    fn plane(&self) -> Option<Plane> {
        None
    }

    /// Returns whether the parameters ask for something that only works on packets.
    fn needs_packets(&self) -> bool {
        false
    }

    /// Resolves the targets against the current cluster state and returns the action to apply.
    ///
    /// # Errors
    /// Same as [`FaultKind::check`]. Also fails if nothing currently matches.
    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError>;

    /// Returns the interrupt, if this is an admin operation that has one.
    fn interrupt(&self) -> Option<&Interrupt> {
        None
    }

    /// Returns all required capabilities, including those implied by the targets and plane.
    fn needs(&self) -> BTreeSet<Capability> {
        let mut needs: BTreeSet<Capability> = Self::INFO.needs.iter().copied().collect();
        needs.extend(self.needs_packets().then_some(Capability::Packets));
        if let Some(plane) = self.plane() {
            if plane.covers(Plane::Peer) {
                needs.insert(Capability::Links);
                let shaping = [Capability::Delay, Capability::Bandwidth, Capability::Connections];
                if shaping.iter().any(|it| needs.contains(it)) {
                    needs.insert(Capability::ShapedLinks);
                }
            }
            if plane.covers(Plane::Client) {
                needs.insert(Capability::ClientLinks);
            }
        }
        if self.targets().into_iter().any(target::needs_observation) {
            needs.insert(Capability::Observe);
        }
        needs
    }
}
