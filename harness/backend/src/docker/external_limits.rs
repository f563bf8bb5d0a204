//! Temporarily lowers the resource limits of an external container and restores them.

use std::sync::Arc;

use bollard::{
    errors::Error,
    models::{ContainerUpdateBody, HostConfig},
};
use serde_json::Value;

use super::{
    container::Container,
    external::ExternalContainer,
    guard::Guard,
    limits::{PERIOD_US, UNLIMITED_CPU, UNLIMITED_MEMORY, cgroup_limits, memory, quota_us, unconfirmed},
};
use crate::{
    BackendError, NodeLimits, SignalEvidence,
    docker_api::engine::{self, REQUEST_TIMEOUT, failed, short},
    journal::JournalAction,
};

/// One percent of a CPU in Docker's `NanoCpus` unit.
const NANO_CPUS: i64 = 10_000_000;

/// Limits applied to an external container. Dropping this restores the original limits in the background.
#[derive(Debug)]
pub struct AppliedLimits {
    /// Evidence that the limits took effect.
    pub evidence: SignalEvidence,
    container: Arc<Container>,
    restore: Box<ContainerUpdateBody>,
    /// The limits that the kernel enforced before.
    before: NodeLimits,
    /// Also holds the lock that prevents a second set of limits.
    guard: Guard,
}

impl ExternalContainer {
    /// Lowers the container's limits to `limits`, keeping any that are already lower. Returns once the kernel enforces
    /// them.
    ///
    /// # Errors
    /// Fails if the container is not running or is already limited, or if the limits are not confirmed.
    pub async fn limit(&self, limits: NodeLimits) -> Result<AppliedLimits, BackendError> {
        let container = self.current().await?;
        let id = short(&container.id);
        // Allow one set of limits at a time, because restoring one would also remove the other.
        let exclusive = Arc::clone(&self.limited).try_lock_owned().map_err(|_| {
            BackendError::Limit(format!(
                "container {id} already has a limit fault: heal it before adding another"
            ))
        })?;
        let what = format!("limit the resources of container {id}");
        let before = cgroup_limits(container.pid).ok_or_else(|| unconfirmed(&what, None))?;
        let [lower, restore] = lower(&self.original, limits);
        // Start the guard before making the change.
        let guard = Guard::call(&command(&container.id, &restore));
        let guard = guard.map_err(BackendError::os("start the guard that restores the container's limits"))?;
        let guard = guard.holding(exclusive);
        let sent = container.clock.now();
        container.update_limits(lower, &what).await?;
        let observed = cgroup_limits(container.pid);
        let Some(observed) = observed.filter(|observed| is_within(*observed, limits)) else {
            return Err(unconfirmed(&what, observed));
        };
        let text = format!("the kernel limits its container to {observed}");
        Ok(AppliedLimits {
            evidence: SignalEvidence::new(&container.node, sent, container.clock.now(), text),
            container,
            restore: Box::new(restore),
            before,
            guard,
        })
    }

    /// Restores the container's original limits and returns once the kernel enforces them.
    ///
    /// # Errors
    /// Fails if they cannot be restored. The guard process then tries again.
    pub async fn restore_limits(&self, limited: AppliedLimits) -> Result<SignalEvidence, BackendError> {
        let (container, before) = (limited.container, limited.before);
        let what = format!("restore the limits of container {}", short(&container.id));
        let sent = container.clock.now();
        let updated = container.docker.update_container(&container.id, *limited.restore).await;
        updated.map_err(failed(&*what))?;
        let text = match self.current().await {
            Ok(now) => match cgroup_limits(now.pid) {
                Some(observed) if is_within(before, observed) => {
                    format!("the kernel limits its container to {observed}")
                }
                observed => return Err(unconfirmed(&what, observed)),
            },
            // Docker has stored the limits for the next start.
            Err(BackendError::NotRunning { how, .. }) => {
                format!("it is not running ({how}) and will start with {before}")
            }
            Err(error) => return Err(error),
        };
        let _ = tokio::task::spawn_blocking(|| limited.guard.dismiss()).await;
        Ok(SignalEvidence::new(&container.node, sent, container.clock.now(), text))
    }

    /// Returns the journal action to record before applying `limits`.
    pub(super) fn limit_action(&self, limits: NodeLimits) -> JournalAction {
        let request = lower(&self.original, limits).map(|body| serde_json::to_value(body).unwrap_or_default());
        JournalAction::Disturb {
            container: self.id.clone(),
            frozen: false,
            since: None,
            limits: Some(request),
        }
    }
}

/// Restores the limits that a dead harness lowered, unless they have been restored or changed since. Succeeds if the
/// container no longer exists.
pub(super) async fn undo(id: &str, [lower, restore]: [Value; 2]) -> Result<(), Error> {
    let docker = engine::connect(REQUEST_TIMEOUT).await?;
    let Some(observed) = engine::inspected(&docker, id).await? else {
        return Ok(());
    };
    let now = serde_json::to_value(observed.host_config)?;
    let request = lower.as_object().into_iter().flatten();
    // Without swap accounting in the kernel, Docker stores a different value from the one requested.
    let mut request = request.filter(|(name, _)| *name != "MemorySwap");
    if request.all(|(name, value)| now.get(name) == Some(value)) {
        docker.update_container(id, serde_json::from_value(restore)?).await?;
    }
    Ok(())
}

/// Returns the Docker updates that lower a container with configuration `own` to `limits`, and that restore it.
fn lower(own: &HostConfig, limits: NodeLimits) -> [ContainerUpdateBody; 2] {
    let configured = |value: Option<i64>| value.filter(|value| *value > 0);
    let [mut lower, mut restore] = <[ContainerUpdateBody; 2]>::default();
    match (limits.cpu_percent.map(i64::from), configured(own.nano_cpus)) {
        (None, _) => {}
        // Docker rejects a CPU quota on a container that has `NanoCpus` set.
        (Some(percent), Some(all)) => {
            lower.nano_cpus = Some(all.min(percent * NANO_CPUS));
            restore.nano_cpus = Some(all);
        }
        (Some(_), None) => {
            let (period, quota) = (configured(own.cpu_period), configured(own.cpu_quota));
            let all = quota.map(|quota| quota * PERIOD_US / period.unwrap_or(PERIOD_US));
            lower.cpu_quota = Some(all.unwrap_or(i64::MAX).min(quota_us(limits)));
            restore.cpu_quota = Some(quota.unwrap_or(UNLIMITED_CPU));
            // An unset period already defaults to this value.
            lower.cpu_period = period.map(|_| PERIOD_US);
            restore.cpu_period = period;
        }
    }
    if limits.memory_bytes.is_some() {
        let all = configured(own.memory).unwrap_or(UNLIMITED_MEMORY);
        lower.memory = Some(all.min(memory(limits)));
        lower.memory_swap = lower.memory;
        restore.memory = Some(all);
        // This is memory plus swap, so it allows as much swap as memory.
        restore.memory_swap = Some(configured(own.memory_swap).unwrap_or(2 * UNLIMITED_MEMORY));
    }
    [lower, restore]
}

/// Returns the `docker update` arguments for an update body.
fn command(id: &str, request: &ContainerUpdateBody) -> Vec<String> {
    let numbers = [
        ("cpu-period", request.cpu_period),
        ("cpu-quota", request.cpu_quota),
        ("memory", request.memory),
        ("memory-swap", request.memory_swap),
    ];
    let numbers = numbers
        .into_iter()
        .filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
    let cpus = request.nano_cpus;
    let cpus = cpus.map(|nano| format!("--cpus={}.{:09}", nano / 1_000_000_000, nano % 1_000_000_000));
    let update = std::iter::once("update".to_owned());
    update.chain(numbers).chain(cpus).chain([id.to_owned()]).collect()
}

/// Returns whether `observed` is at or below `limits`.
fn is_within(observed: NodeLimits, limits: NodeLimits) -> bool {
    let [cpu, max_cpu] = [observed, limits].map(|it| it.cpu_percent.unwrap_or(u32::MAX));
    let [bytes, max_bytes] = [observed, limits].map(|it| it.memory_bytes.unwrap_or(u64::MAX));
    cpu <= max_cpu && bytes <= max_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const LITTLE: NodeLimits = NodeLimits {
        cpu_percent: Some(20),
        memory_bytes: Some(64 << 20),
    };

    #[test]
    fn unlimited_container_is_restored_to_unlimited() {
        let [lower, restore] = lower(&HostConfig::default(), LITTLE);
        assert_eq!((lower.cpu_quota, lower.memory_swap), (Some(20_000), Some(64 << 20)));
        let args = [
            "update",
            "--cpu-quota=-1",
            "--memory=1152921504606846976",
            "--memory-swap=2305843009213693952",
            "id",
        ];
        assert_eq!(command("id", &restore), args);
    }

    #[test]
    fn original_limits_are_restored_in_original_units() {
        let own = HostConfig {
            nano_cpus: Some(1_500_000_000),
            memory: Some(32 << 20),
            memory_swap: Some(64 << 20),
            ..HostConfig::default()
        };
        let [lowered, restore] = lower(&own, LITTLE);
        assert_eq!((lowered.nano_cpus, lowered.cpu_quota), (Some(200_000_000), None));
        assert_eq!(lowered.memory, Some(32 << 20), "the original limit is lower");
        let args = [
            "update",
            "--memory=33554432",
            "--memory-swap=67108864",
            "--cpus=1.500000000",
            "id",
        ];
        assert_eq!(command("id", &restore), args);
        let own = HostConfig {
            cpu_period: Some(50_000),
            cpu_quota: Some(5_000),
            ..HostConfig::default()
        };
        let [lower, restore] = lower(&own, LITTLE);
        assert_eq!((lower.cpu_period, lower.cpu_quota), (Some(100_000), Some(10_000)));
        assert_eq!((restore.cpu_period, restore.cpu_quota), (Some(50_000), Some(5_000)));
    }
}
