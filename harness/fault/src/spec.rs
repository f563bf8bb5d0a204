//! The [`FaultKind`] trait: metadata, validation and target resolution for one kind of fault.

use std::{fmt::Debug, time::Duration};

use firedrill_backend::{Capability, Plane};
use firedrill_core::target::{Target, Topology};
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};

use crate::{injector::ResolvedFault, procedure::ProcedureStep, resolve::ResolveContext, spec_error::SpecError};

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
    /// Capabilities that are always required. The targets and the plane may imply more.
    pub needs: &'static [Capability],
    /// Whether the fault lasts until it is healed. If not, it does not accept `heal_after`.
    pub heals: bool,
}

/// What a fault does to its nodes. It decides which limit of a fault model applies, and what can overlap it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// They stop running.
    Down,
    /// They stop, and lose their unsynced writes.
    PowerLoss,
    /// They stop, and lose all data.
    DiskLoss,
    /// Their disks fail calls or return damaged data, and they may stop.
    Corruption,
    /// They keep running, but cannot all reach each other.
    Partition,
    /// They keep running and reaching each other.
    Degradation,
    /// An operator changes the system, one node at a time.
    Migration,
}

/// A form of a fault that `firedrill explore` can draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variant {
    /// What it does.
    pub impact: Impact,
    /// How early and often it is drawn: 1 if it rarely does harm, up to 8.
    pub weight: u32,
    /// The parameters in YAML. `$node` stands for a target of one node, `$nodes` for any target, `$spare` for a
    /// spare's name, and `$dependency` for a system in `depends_on`.
    /// The search skips a variant that a system does not accept.
    pub parameters: &'static str,
}

impl Impact {
    /// Defines a variant with this impact.
    #[must_use]
    pub const fn variant(self, weight: u32, parameters: &'static str) -> Variant {
        Variant {
            impact: self,
            weight,
            parameters,
        }
    }
}

/// A kind of fault, implemented by the type that holds its scenario parameters.
///
/// Register it with [`register_fault!`](crate::register_fault).
pub trait FaultKind: Debug + Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    /// Metadata of this kind.
    const INFO: FaultKindInfo;

    /// What reports call it, such as `network partition`. Defaults to its name.
    const LABEL: Option<&'static str> = None;

    /// The forms in which a search draws it. By default it is not drawn.
    const VARIANTS: &'static [Variant] = &[];

    /// Validates the parameters before the run. The targets have already been validated.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    fn check(&self, _topology: &Topology) -> Result<(), SpecError> {
        Ok(())
    }

    /// Returns the targets that the parameters refer to.
    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }

    /// Returns the network plane, if the fault acts on one.
    fn plane(&self) -> Option<Plane> {
        None
    }

    /// Returns whether the parameters ask for something that only works on packets.
    fn needs_packets(&self) -> bool {
        false
    }

    /// Resolves the targets against the current cluster state and returns the injector with its footprint.
    ///
    /// # Errors
    /// Same as [`FaultKind::check`]. Also fails if nothing currently matches.
    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError>;

    /// Returns the steps that the harness may take as the system's operator. They decide which commands, images and
    /// permissions a run needs.
    fn procedure(&self) -> Vec<ProcedureStep> {
        Vec::new()
    }

    /// Returns the longest time for which the fault lasts, if it ends by itself after a planned time.
    fn duration(&self) -> Option<Duration> {
        None
    }

    /// Returns the number of bursts, if the fault records each as a fault of its own, numbered from 1.
    fn bursts(&self) -> u32 {
        0
    }
}
