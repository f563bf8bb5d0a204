//! Container CPU and memory limits: set through Docker and verified in the cgroup.

use std::time::Duration;

use bollard::{
    errors::Error,
    models::{ContainerUpdateBody, HostConfig},
};

use super::{cgroup::read_cgroup_file, container::Container};
use crate::{BackendError, NodeLimits, docker_api::engine::failed};

/// The CFS scheduling period, in microseconds.
pub(super) const PERIOD_US: i64 = 100_000;
/// CPU quota that means unlimited.
pub(super) const UNLIMITED_CPU: i64 = -1;
/// An effectively unlimited, page-aligned memory size. Docker can raise a memory limit but not remove it.
pub(super) const UNLIMITED_MEMORY: i64 = 1 << 60;
/// How long a memory limit waits for the container's usage to fall below it, and how often it is tried.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);
const USAGE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn quota_us(limits: NodeLimits) -> i64 {
    let percent = limits.cpu_percent.map(i64::from);
    percent.map_or(UNLIMITED_CPU, |percent| percent * PERIOD_US / 100)
}

pub(super) fn memory(limits: NodeLimits) -> i64 {
    let bytes = limits.memory_bytes.and_then(|bytes| i64::try_from(bytes).ok());
    bytes.unwrap_or(UNLIMITED_MEMORY)
}

impl Container {
    /// Sends an update of the limits.
    ///
    /// On cgroup v1, the kernel refuses a memory limit below the usage that it cannot reclaim; v2 kills a process instead.
    /// The usage may be a short peak, so the update is repeated.
    pub(super) async fn update_limits(&self, request: ContainerUpdateBody, what: &str) -> Result<(), BackendError> {
        let deadline = self.clock.now().plus(USAGE_TIMEOUT);
        loop {
            match self.docker.update_container(&self.id, request.clone()).await {
                // Docker passes runc's text on, without a code.
                Err(Error::DockerResponseServerError { message, .. })
                    if message.contains("unable to set memory limit") =>
                {
                    if self.clock.now() >= deadline {
                        return Err(failed(what)(format!(
                            "the container kept using more memory than the limit for {USAGE_TIMEOUT:?}, and cgroup v1 refuses \
                             such a limit; raise `memory_mib`, or use a host with cgroup v2 ({message})"
                        )));
                    }
                    self.clock.sleep(USAGE_INTERVAL).await;
                }
                result => return result.map_err(failed(what)),
            }
        }
    }

    /// Changes the container's limits from `before` to `limits`. Returns the evidence text.
    pub(super) async fn limit(&self, before: NodeLimits, limits: NodeLimits) -> Result<String, BackendError> {
        let what = format!("limit the resources of node `{}`", self.node);
        if before != limits {
            self.update_limits(update(Some(before), limits), &what).await?;
        }
        match cgroup_limits(self.pid) {
            Some(enforced) if enforced == limits => Ok(format!("the kernel limits its container to {limits}")),
            enforced => Err(unconfirmed(&what, enforced)),
        }
    }
}

/// Returns the request that sets those of `limits` that differ from `before`, or both if that is unknown.
pub(super) fn update(before: Option<NodeLimits>, limits: NodeLimits) -> ContainerUpdateBody {
    let set_cpu = before.is_none_or(|it| it.cpu_percent != limits.cpu_percent);
    let set_memory = before.is_none_or(|it| it.memory_bytes != limits.memory_bytes);
    ContainerUpdateBody {
        cpu_period: set_cpu.then_some(PERIOD_US),
        cpu_quota: set_cpu.then(|| quota_us(limits)),
        memory: set_memory.then(|| memory(limits)),
        // This is memory plus swap, so an equal value disables swap. Docker ignores -1.
        memory_swap: set_memory.then(|| memory(limits)),
        ..ContainerUpdateBody::default()
    }
}

/// Adds `limits` to the configuration of a container that is about to be created.
pub(super) fn with_limits(limits: NodeLimits, mut host: HostConfig) -> HostConfig {
    let set = update(Some(NodeLimits::default()), limits);
    (host.cpu_period, host.cpu_quota) = (set.cpu_period, set.cpu_quota);
    (host.memory, host.memory_swap) = (set.memory, set.memory_swap);
    host
}

/// Returns the error for an unconfirmed limit change. `enforced` is what the cgroup shows, if it is readable.
pub(super) fn unconfirmed(what: &str, enforced: Option<NodeLimits>) -> BackendError {
    BackendError::NoEvidence {
        what: what.to_owned(),
        timeout: Duration::ZERO,
        observed: enforced.map_or_else(
            || "the cgroup limits are unreadable".to_owned(),
            |enforced| enforced.to_string(),
        ),
    }
}

/// Returns the limits of a process's cgroup, or `None` if they cannot be read.
pub(super) fn cgroup_limits(pid: u32) -> Option<NodeLimits> {
    let quota = read_cgroup_file(pid, "cpu", ["cpu.cfs_quota_us", "cpu.max"])?;
    let period = read_cgroup_file(pid, "cpu", ["cpu.cfs_period_us", "cpu.max"])?;
    let memory = read_cgroup_file(pid, "memory", ["memory.limit_in_bytes", "memory.max"])?;
    Some(NodeLimits {
        cpu_percent: percent(&quota, &period),
        memory_bytes: bytes(&memory),
    })
}

/// Parses a CPU limit. On cgroup v1 the quota is like `20000` or `-1` and the period like `100000`. On v2 both are like
/// `20000 100000` or `max 100000`.
fn percent(quota: &str, period: &str) -> Option<u32> {
    let quota: u64 = quota.split_whitespace().next()?.parse().ok()?;
    let period: u64 = period.split_whitespace().next_back()?.parse().ok()?;
    let percent = (quota * 100).checked_div(period)?;
    // Round up to 1, because 0 would mean unlimited.
    u32::try_from(percent.max(1)).ok()
}

/// Parses a memory limit. A huge number or `max` means unlimited.
fn bytes(limit: &str) -> Option<u64> {
    let limit: u64 = limit.trim().parse().ok()?;
    (limit < UNLIMITED_MEMORY.unsigned_abs()).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cgroup_v1_and_v2_limits() {
        for (first, second, expected) in [
            (["20000\n", "100000\n"], "20000 100000\n", Some(20)),
            (["-1\n", "100000\n"], "max 100000\n", None),
            // The container's owner may have configured another period.
            (["5000\n", "50000\n"], "5000 50000\n", Some(10)),
            (["1000\n", "1000000\n"], "1000 1000000\n", Some(1)),
        ] {
            assert_eq!([percent(first[0], first[1]), percent(second, second)], [expected; 2]);
        }
        assert_eq!(bytes("67108864\n"), Some(64 << 20));
        assert_eq!([bytes("9223372036854771712\n"), bytes("max\n")], [None; 2]);
    }

    #[test]
    fn unset_limits_keep_docker_defaults() {
        let some = NodeLimits {
            cpu_percent: Some(20),
            memory_bytes: None,
        };
        let host = with_limits(some, HostConfig::default());
        assert_eq!((host.cpu_period, host.cpu_quota), (Some(100_000), Some(20_000)));
        assert_eq!((host.memory, host.memory_swap), (None, None));
        assert_eq!(
            with_limits(NodeLimits::default(), HostConfig::default()),
            HostConfig::default()
        );
    }
}
