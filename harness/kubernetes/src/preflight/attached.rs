//! Finds the existing pods of a system, and checks that a run may hit them.

use firedrill::plan::Plan;
use firedrill_backend::PodSelector;
use firedrill_system::SystemSpec;
use serde_json::Value;

use super::support::{PodChanges, command, steps};
use crate::{
    api::{self, Api, Error, NAMESPACES},
    installation::{ALLOWED, ATTACH_LABEL, COMPONENT_LABEL},
    pod::Pod,
};

/// The pods that a selector matches.
pub(crate) struct Attached {
    pub(crate) namespace: String,
    pub(crate) container: String,
    /// In the order of their names.
    pub(crate) pods: Vec<Pod>,
}

pub(super) fn namespace(pods: &PodSelector) -> Result<&str, Error> {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let namespace = pods
        .namespace
        .as_deref()
        .filter(|it| !it.is_empty() && it.chars().all(is_valid));
    namespace.ok_or_else(|| Error::new("`pods` has no valid namespace; set `pods.namespace`, or use `--namespace`"))
}

impl Attached {
    /// Fails unless the namespace has opted in, and faults on the pods would hit nothing else.
    pub(crate) async fn find(api: &Api, selector: &PodSelector) -> Result<Self, Error> {
        let namespace = namespace(selector)?;
        if api.get(NAMESPACES, namespace).await?["metadata"]["labels"][ATTACH_LABEL] != ALLOWED {
            return Err(Error::new(format!(
                "namespace {namespace} has not opted in to faults; use `kubectl label namespace {namespace} \
                 {ATTACH_LABEL}={ALLOWED}`"
            )));
        }
        let pods = api.pods(namespace, &selector.selector).await?;
        let first = pods.first();
        let first = first.ok_or_else(|| {
            Error::new(format!(
                "no pod in namespace {namespace} matches `{}`",
                selector.selector
            ))
        })?;
        let container = selector
            .container
            .as_deref()
            .or(first.containers().first().copied())
            .unwrap_or_default();
        for pod in &pods {
            if let Some(why) = refusal(pod, container, selector.container.is_some()) {
                return Err(Error::new(format!("cannot attach to pod {}: {why}", pod.name())));
            }
        }
        Ok(Self {
            namespace: namespace.to_owned(),
            container: container.to_owned(),
            pods,
        })
    }

    /// Like [`Attached::find`], and also checks the pods against the plan. Returns `None` for a deployed system.
    pub(super) async fn of(api: &Api, plan: &Plan, spec: &SystemSpec) -> Result<Option<Self>, Error> {
        let Some((command, selector)) = command(spec).and_then(|it| Some((it, it.pods.as_ref()?))) else {
            return Ok(None);
        };
        let found = Self::find(api, selector).await?;
        let expected = command.nodes.len() - command.spares.len();
        if found.pods.len() != expected {
            let names: Vec<&str> = found.pods.iter().map(Pod::name).take(20).collect();
            return Err(Error::new(format!(
                "system `{}` has {expected} nodes, but `{}` matches {} pods ({}); change `nodes` or the selector",
                spec.name,
                selector.selector,
                found.pods.len(),
                names.join(", ")
            )));
        }
        let PodChanges { patches, scales, .. } = PodChanges::of(steps(plan, spec));
        if patches {
            let name = found.pods[0]
                .stateful_set()
                .filter(|name| found.pods.iter().all(|it| it.stateful_set() == Some(name)));
            let name = name.ok_or_else(|| Error::new("`rolling_update` and `scale` need pods of one StatefulSet"))?;
            let set = api.get(&api::path(&found.namespace, "statefulsets"), name).await?;
            if let Some(why) = unchangeable(&set["spec"], expected, scales) {
                return Err(Error::new(format!("cannot change StatefulSet {name}: {why}")));
            }
        }
        Ok(Some(found))
    }
}

fn refusal(pod: &Pod, container: &str, is_named: bool) -> Option<String> {
    let containers = pod.containers();
    if !containers.contains(&container) || (!is_named && containers.len() > 1) {
        return Some(format!("set `pods.container` to one of {}", containers.join(", ")));
    }
    let refusals = [
        (
            pod.label(COMPONENT_LABEL).is_some(),
            "it is part of firedrill; narrow the selector",
        ),
        (
            pod.0["spec"]["hostNetwork"] == true,
            "it uses the host's network, which a fault would cut too",
        ),
        (
            pod.owner().is_none(),
            "it has no controller, so nothing would replace it",
        ),
        (
            pod.is_terminating() || pod.running_id(container).is_none(),
            "it is not running; wait until it is",
        ),
        (
            pod.ips().iter().all(|ip| ip.is_ipv6()),
            "it has no IPv4 address, which probes need",
        ),
    ];
    refusals
        .into_iter()
        .find_map(|(applies, why)| applies.then(|| why.to_owned()))
}

/// Returns why the StatefulSet with this `spec` must not be updated, or scaled if `scales` is set.
fn unchangeable(spec: &Value, selected: usize, scales: bool) -> Option<&'static str> {
    let strategy = &spec["updateStrategy"];
    let refusals = [
        (
            spec["replicas"] != selected,
            "it has pods that the selector does not match",
        ),
        (
            !scales && (strategy["type"] == "OnDelete" || strategy["rollingUpdate"]["partition"].as_u64() > Some(0)),
            "its update strategy does not replace all pods; use `rolling_restart`",
        ),
        (
            scales && spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete",
            "scaling it down would delete volumes; set `whenScaled: Retain`",
        ),
    ];
    refusals.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_whose_faults_would_hit_more_than_the_target_are_refused() {
        let refused = |pointer: &str, value: Value| {
            let mut pod = json!({
                "metadata": { "labels": {}, "ownerReferences": [{ "controller": true, "kind": "StatefulSet", "name": "db" }] },
                "spec": { "hostNetwork": false, "containers": [{ "name": "db" }] },
                "status": {
                    "podIPs": [{ "ip": "10.0.0.1" }],
                    "containerStatuses": [{ "name": "db", "containerID": "containerd://c", "state": { "running": {} } }],
                },
            });
            *pod.pointer_mut(pointer).unwrap() = value;
            refusal(&Pod(pod), "db", false).unwrap_or_default()
        };
        assert_eq!(refused("/spec/hostNetwork", json!(false)), "");
        assert!(refused("/spec/hostNetwork", json!(true)).contains("host's network"));
        assert!(refused("/metadata/labels", json!({ COMPONENT_LABEL: "agent" })).contains("part of firedrill"));
        assert!(refused("/metadata/ownerReferences", json!([])).contains("no controller"));
        assert!(refused("/spec/containers", json!([{ "name": "db" }, { "name": "mesh" }])).contains("db, mesh"));
    }

    #[test]
    fn scaling_that_would_delete_volumes_is_refused() {
        let spec = json!({ "replicas": 3, "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" } });
        assert!(unchangeable(&spec, 3, true).unwrap().contains("delete volumes"));
        assert_eq!(unchangeable(&spec, 3, false), None);
        assert!(unchangeable(&spec, 2, false).unwrap().contains("does not match"));
    }
}
