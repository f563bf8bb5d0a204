//! The [`Injector`] trait, for faults that are not made of backend primitives, such as calls to a system's admin API.

use std::{error::Error, fmt, sync::Arc};

use firedrill_backend::Backend;
use firedrill_core::base::RunClock;
use firedrill_system::System;

use crate::evidence::Evidence;

/// Why an [`Injector`] failed.
pub type InjectorError = Box<dyn Error + Send + Sync>;

/// What an [`Injector`] acts on.
#[derive(Clone, Copy)]
pub struct InjectorContext<'a> {
    /// The system under test.
    pub system: &'a dyn System,
    /// The backend that runs its nodes.
    pub backend: &'a dyn Backend,
    /// The run's clock.
    pub clock: RunClock,
}

/// Injects and heals a fault by its own means.
///
/// The engine calls [`set`](Self::set) and then [`verify`](Self::verify), with `active` true to inject and false to
/// heal. If injection fails, the run is inconclusive; if healing fails, so does its cleanup. A fault whose
/// [`heals`](crate::FaultKindInfo::heals) is false is only injected.
///
/// Faults of one kind cannot overlap on a target, because healing one would end both. The later one is not applied,
/// and the run is inconclusive. Faults that change one shared setting must therefore name a common target.
///
/// If the harness dies, cleanup only ends the nodes that the run started. An injector must not change anything that
/// outlives them.
#[async_trait::async_trait]
pub trait Injector: fmt::Debug + Send + Sync {
    /// Turns the fault on or off, and describes what was done. It must be idempotent.
    ///
    /// # Errors
    /// Fails unless every target accepted the change.
    async fn set(&self, context: InjectorContext<'_>, active: bool) -> Result<String, InjectorError>;

    /// Confirms that the fault is on or off, and describes what was observed. It must observe the target's behaviour
    /// rather than rely on the response to [`set`](Self::set).
    ///
    /// # Errors
    /// Fails if the target is not in that state.
    async fn verify(&self, context: InjectorContext<'_>, active: bool) -> Result<String, InjectorError>;
}

/// Time for an injector to set and verify a fault.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// An [`Injector`] in an [`Action`](crate::Action). Two are equal only if they are clones.
#[derive(Clone, Debug)]
pub struct CustomAction {
    pub(crate) injector: Arc<dyn Injector>,
    /// Whether the fault lasts until it is healed.
    pub(crate) heals: bool,
}

impl PartialEq for CustomAction {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.injector, &other.injector)
    }
}

impl CustomAction {
    /// Turns the fault on or off and verifies it. The start is dated at the request, the end at the acknowledgement.
    pub(crate) async fn run(&self, context: InjectorContext<'_>, active: bool) -> Result<Evidence, InjectorError> {
        let set_and_verify = async {
            let requested = context.clock.now();
            let acknowledgement = self.injector.set(context, active).await?;
            let at = if active { requested } else { context.clock.now() };
            let verification = self.injector.verify(context, active).await?;
            Ok::<_, InjectorError>(Evidence {
                at,
                text: format!("{acknowledgement}; {verification}"),
            })
        };
        let timed_out = |_| format!("the fault's injector did not finish within {TIMEOUT:?}");
        tokio::time::timeout(TIMEOUT, set_and_verify).await.map_err(timed_out)?
    }
}
