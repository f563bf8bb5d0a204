//! `restart_clients`: restarts many devices at once.

use firedrill_backend::Capability;
use firedrill_core::target::{Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    amount::Amount,
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Devices drop their streams and sessions and log in again, as if all users opened the app at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartClients {
    /// Fraction of devices affected, chosen by the seed. Greater than 0 and at most 1. Defaults to 1.
    #[serde(default = "Amount::all")]
    pub share: Amount,
}

crate::register_fault!(RestartClients);

impl FaultKind for RestartClients {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restart_clients",
        group: FaultGroup::Client,
        summary: "devices drop their sessions and log in again, all at once; nothing to heal",
        evidence: "the devices confirm that they have dropped their sessions",
        example: "restart_clients: { share: 0.5 }",
        needs: &[Capability::Sessions],
        heals: false,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.share.check_share()
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::for_clients(Action::RestartClients {
            share: self.share.get(),
        }))
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
