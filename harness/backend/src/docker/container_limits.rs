//! Changes the limits of a container.

use bollard::{Docker, errors::Error, models::ContainerUpdateBody};

use super::{
    container::Container,
    engine::failed,
    limits::{PERIOD_US, cgroup_limits, memory, quota_us, unconfirmed},
};
use crate::{BackendError, NodeLimits};

impl Container {
    /// Changes the container's limits from `before` to `limits`. Returns the evidence text.
    pub(super) async fn limit(&self, before: NodeLimits, limits: NodeLimits) -> Result<String, BackendError> {
        let set_cpu = before.cpu_percent != limits.cpu_percent;
        let set_memory = before.memory_bytes != limits.memory_bytes;
        let what = format!("limit the resources of node `{}`", self.node);
        if set_cpu || set_memory {
            let body = update(limits, set_cpu, set_memory);
            let updated = self.docker.update_container(&self.id, body).await;
            updated.map_err(failed(&*what))?;
        }
        let enforced = cgroup_limits(self.pid);
        if enforced == Some(limits) {
            return Ok(format!("the kernel limits its container to {limits}"));
        }
        Err(unconfirmed(&what, enforced))
    }
}

/// Sets both limits of a stopped container.
pub(super) async fn replace(docker: &Docker, id: &str, limits: NodeLimits) -> Result<(), Error> {
    docker.update_container(id, update(limits, true, true)).await
}

fn update(limits: NodeLimits, set_cpu: bool, set_memory: bool) -> ContainerUpdateBody {
    ContainerUpdateBody {
        cpu_period: set_cpu.then_some(PERIOD_US),
        cpu_quota: set_cpu.then(|| quota_us(limits)),
        memory: set_memory.then(|| memory(limits)),
        // This must be at least the memory limit, and Docker ignores -1.
        memory_swap: set_memory.then(|| memory(limits)),
        ..ContainerUpdateBody::default()
    }
}
