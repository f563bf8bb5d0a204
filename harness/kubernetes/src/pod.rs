//! The fields of a pod that the backend reads.

use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;

use crate::{
    api::{self, Api, Error},
    installation::COMPONENT_LABEL,
};

/// A pod as the API server last reported it.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Pod(pub(crate) Value);

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Pod {
    fn text(&self, pointer: &str) -> &str {
        self.0.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    pub(crate) fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    pub(crate) fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    /// Returns its Kubernetes node, which is empty until it is scheduled.
    pub(crate) fn host(&self) -> &str {
        self.text("/spec/nodeName")
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.0["metadata"]["labels"][name].as_str()
    }

    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.text("/status/podIP").parse().ok()
    }

    /// Returns its addresses of both families.
    pub(crate) fn ips(&self) -> Vec<IpAddr> {
        let all = items(&self.0["status"]["podIPs"]);
        all.filter_map(|it| it["ip"].as_str()?.parse().ok()).collect()
    }

    pub(crate) fn is_terminating(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
    }

    /// Returns whether it will never run again. Its address may already belong to another pod.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.text("/status/phase"), "Succeeded" | "Failed")
    }

    /// Reads the condition, because the containers of a cut-off host still list as ready.
    pub(crate) fn is_ready(&self) -> bool {
        !self.is_terminating() && self.condition("Ready").is_some_and(|it| it["status"] == "True")
    }

    /// Returns the scheduler's reason, if no host fits.
    pub(crate) fn unschedulable(&self) -> Option<&str> {
        let scheduled = self.condition("PodScheduled");
        scheduled.filter(|it| it["reason"] == "Unschedulable")?["message"].as_str()
    }

    fn condition(&self, kind: &str) -> Option<&Value> {
        items(&self.0["status"]["conditions"]).find(|it| it["type"] == kind)
    }

    /// Returns the kind and name of its controller.
    pub(crate) fn owner(&self) -> Option<(&str, &str)> {
        let owner = items(&self.0["metadata"]["ownerReferences"]).find(|it| it["controller"] == true)?;
        owner["kind"].as_str().zip(owner["name"].as_str())
    }

    pub(crate) fn stateful_set(&self) -> Option<&str> {
        self.owner().filter(|it| it.0 == "StatefulSet").map(|it| it.1)
    }

    pub(crate) fn containers(&self) -> Vec<&str> {
        let all = items(&self.0["spec"]["containers"]);
        all.filter_map(|it| it["name"].as_str()).collect()
    }

    fn status_of(&self, container: &str) -> Option<&Value> {
        items(&self.0["status"]["containerStatuses"]).find(|it| it["name"] == container)
    }

    /// Returns the runtime's id of `container`, if it is reported as running.
    pub(crate) fn running_id(&self, container: &str) -> Option<&str> {
        let status = self
            .status_of(container)
            .filter(|it| it["state"]["running"].is_object())?;
        status["containerID"].as_str()?.rsplit('/').next()
    }

    pub(crate) fn restarts(&self, container: &str) -> u64 {
        self.status_of(container)
            .and_then(|it| it["restartCount"].as_u64())
            .unwrap_or(0)
    }

    /// Describes the latest exit of `container`, if the kubelet has reported one.
    pub(crate) fn exit_of(&self, container: &str) -> Option<String> {
        let status = self.status_of(container)?;
        let states = [&status["state"]["terminated"], &status["lastState"]["terminated"]];
        let ended = states.into_iter().find(|it| it.is_object())?;
        let reason = match ended["reason"].as_str() {
            Some("OOMKilled") => "out of memory",
            reason => reason.unwrap_or("no reason"),
        };
        Some(format!("exit {} ({reason})", ended["exitCode"]))
    }

    /// Describes why it is not running or not ready.
    pub(crate) fn trouble(&self) -> String {
        let status = &self.0["status"];
        let mut all = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
        let waiting = all.find_map(|it| {
            let waiting = &it["state"]["waiting"];
            let detail = waiting["message"].as_str().unwrap_or_default();
            Some(format!("{} {detail}", waiting["reason"].as_str()?))
        });
        let why = self.unschedulable().map(str::to_owned).or(waiting);
        let why = why.unwrap_or_else(|| self.text("/status/phase").to_owned());
        format!("pod {}: {}", self.name(), why.trim())
    }
}

/// Sorts pods so that `db-2` precedes `db-10`.
pub(crate) fn sort(pods: &mut [Pod]) {
    pods.sort_by_key(|pod| (pod.name().len(), pod.name().to_owned()));
}

impl Api {
    /// Returns the pods that match `selector` and have not finished, in the order of their names.
    pub(crate) async fn pods(&self, namespace: &str, selector: &str) -> Result<Vec<Pod>, Error> {
        let mut pods: Vec<Pod> = self.list(&api::path(namespace, "pods"), selector).await?.items;
        pods.retain(|pod| !pod.is_finished());
        sort(&mut pods);
        Ok(pods)
    }

    /// Returns the chart's pods of one kind, except those being deleted.
    pub(crate) async fn component(&self, namespace: &str, component: &str) -> Result<Vec<Pod>, Error> {
        let mut pods = self.pods(namespace, &format!("{COMPONENT_LABEL}={component}")).await?;
        pods.retain(|pod| !pod.is_terminating());
        Ok(pods)
    }
}
