//! Evictions, cordons, rolling updates, scaling and generator pods. Kubernetes does the work; this follows it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{BackendError, Orchestrator, PodSelector, RemoteDriver, Revision, RolloutStatus};
use firedrill_core::{
    base::{Nanos, lock},
    history::HarnessKind,
};
use serde_json::{Value, json};

use super::{KubernetesBackend, Scope, Shared, node::State};
use crate::{
    api::{self, Error, NODES},
    cleanup,
    generator::{client::RemoteLoad, tunnel},
    pod::Pod,
    preflight,
};

/// Pause before a refused eviction is repeated. The API server does not always suggest one.
const EVICT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a pod must stay unschedulable, because the scheduler also reports that while it waits for a volume.
const UNSCHEDULABLE_FOR: Duration = Duration::from_secs(5);
/// Maximum wait for the rollback of an unfinished update.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(120);
/// Makes each update a new revision, even with the same image.
const UPDATE_ANNOTATION: &str = "firedrill.update";

#[async_trait]
impl Orchestrator for KubernetesBackend {
    async fn attach(&self, pods: &PodSelector) -> Result<(), BackendError> {
        let shared = &self.0;
        let found = preflight::Attached::find(&shared.api, pods).await?;
        let scope = Scope {
            namespace: found.namespace,
            selector: pods.selector.clone(),
            container: found.container,
            is_attached: true,
        };
        lock(&shared.assignment).restrict_to_owners_of(&found.pods);
        shared.track_pods(&scope).await?;
        shared
            .scope
            .set(scope)
            .map_err(|_| Error::new("the system already has pods").into())
    }

    async fn cordon(&self, node: &str) -> Result<(String, Vec<String>), BackendError> {
        let host = self.0.running(node)?.1.host;
        let current = self.0.api.get(NODES, &host).await?;
        preflight::check_drainable(&current)?;
        // The version keeps this from taking over a cordon that was set since.
        let metadata = json!({ "labels": self.0.labels(), "resourceVersion": current["metadata"]["resourceVersion"] });
        let patch = json!({ "metadata": metadata, "spec": { "unschedulable": true } });
        self.0.api.patch(NODES, &host, &patch).await?;
        let is_there = |state: &State| state.pod.as_ref().is_some_and(|pod| pod.host() == host);
        let nodes = self.0.all_nodes().into_iter().filter(|it| it.read(is_there));
        let nodes = nodes.map(|it| it.name.clone()).collect();
        Ok((host, nodes))
    }

    async fn uncordon(&self, host: &str) -> Result<(), BackendError> {
        Ok(cleanup::uncordon(&self.0.api, host).await?)
    }

    async fn evict(&self, name: &str, deadline: Nanos) -> Result<String, BackendError> {
        let (shared, mut refusals) = (&self.0, 0);
        let (node, container) = loop {
            let (node, container) = shared.running(name)?;
            node.state.send_modify(|state| state.is_ending = true);
            let evicted = shared
                .api
                .evict(&shared.scope()?.namespace, &container.pod_name, &container.pod_uid);
            let Err(error) = evicted.await else {
                break (node, container);
            };
            node.state.send_modify(|state| state.is_ending = false);
            if error.status != Some(429) || shared.clock.now().plus(EVICT_INTERVAL) >= deadline {
                return Err(error.into());
            }
            refusals += 1;
            shared.clock.sleep(EVICT_INTERVAL).await;
        };
        let (pod, host) = (&container.pod_name, &container.host);
        match shared.wait_for_exit(&node, &container, deadline).await? {
            true => Ok(format!(
                "pod {pod} was evicted from {host} after {refusals} refusals by a disruption budget"
            )),
            false => Err(Error::new(format!("pod {pod} was evicted, but did not exit within `timeout`")).into()),
        }
    }

    async fn wait_for_pod(&self, name: &str, deadline: Nanos) -> Result<String, BackendError> {
        let (node, clock) = (self.0.node(name)?, self.0.clock);
        let ready = |state: &State| {
            let pod = ready_pod(state)?;
            Some(format!("pod {} ({}) is ready on {}", pod.name(), pod.uid(), pod.host()))
        };
        let mut was_unschedulable = false;
        loop {
            let until = deadline.min(clock.now().plus(UNSCHEDULABLE_FOR));
            if let Some(evidence) = node.wait_until((clock, until), ready).await {
                return Ok(evidence);
            }
            let is_unschedulable = node.read(|it| it.pod.as_ref().is_some_and(|pod| pod.unschedulable().is_some()));
            if until == deadline || (was_unschedulable && is_unschedulable) {
                return Err(Error::new(format!("{name} got no ready pod: {}", node.trouble())).into());
            }
            was_unschedulable = is_unschedulable;
        }
    }

    async fn set_revision(&self, revision: &Revision) -> Result<(), BackendError> {
        let (shared, container) = (&self.0, &self.0.scope()?.container);
        let set = shared.read_stateful_set().await?;
        let template = &set["spec"]["template"];
        let mut containers = template["spec"]["containers"].as_array().into_iter().flatten();
        let image = containers
            .find(|it| it["name"] == *container)
            .map_or(&Value::Null, |it| &it["image"]);
        let patch = |image: &Value, annotation: &Value| {
            json!({ "spec": { "template": {
                "metadata": { "annotations": { UPDATE_ANNOTATION: annotation } },
                "spec": { "containers": [{ "name": container, "image": image }] },
            }}})
        };
        let patch = match revision {
            Revision::New(new) => {
                lock(&shared.revisions).push(patch(image, &template["metadata"]["annotations"][UPDATE_ANNOTATION]));
                let mark = json!(format!("{}-{}", shared.key, shared.clock.now().0));
                patch(&new.as_ref().map_or(image.clone(), |it| json!(it)), &mark)
            }
            Revision::Previous => lock(&shared.revisions)
                .pop()
                .ok_or_else(|| Error::new("this run has made no `rolling_update` that could be undone"))?,
        };
        shared
            .is_undoing
            .store(*revision == Revision::Previous, Ordering::Release);
        shared.is_updating.store(true, Ordering::Release);
        shared.patch_stateful_set(&patch).await
    }

    async fn rollout_status(&self) -> Result<RolloutStatus, BackendError> {
        let (shared, set) = (&self.0, self.0.read_stateful_set().await?);
        let (mut updated, mut replacing) = (Vec::new(), Vec::new());
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(RolloutStatus { updated, replacing });
        }
        let is_current = |pod: &Pod| pod.label("controller-revision-hash") == set["status"]["updateRevision"].as_str();
        let replicas = set["spec"]["replicas"]
            .as_u64()
            .and_then(|it| it.try_into().ok())
            .unwrap_or(0);
        for node in shared.all_nodes().into_iter().take(replicas) {
            match node.read(|state| (state.pod.clone(), ready_pod(state).is_some())) {
                (Some(pod), true) if is_current(&pod) => updated.push(node.name.clone()),
                (Some(pod), _) if !is_current(&pod) && !pod.is_terminating() => {
                    // An ordered StatefulSet waits forever for a pod of a bad revision, even after a rollback.
                    if !pod.is_ready() && shared.is_undoing.load(Ordering::Acquire) {
                        let pods = api::path(&shared.scope()?.namespace, "pods");
                        shared.api.delete(&pods, pod.name(), pod.uid()).await?;
                    }
                }
                _ => replacing.push(node.name.clone()),
            }
        }
        if updated.len() == replicas {
            shared.is_updating.store(false, Ordering::Release);
        }
        Ok(RolloutStatus { updated, replacing })
    }

    async fn scale(&self, replicas: usize, deadline: Nanos) -> Result<(), BackendError> {
        let shared = &self.0;
        shared.read_stateful_set().await?;
        let removed = shared
            .all_nodes()
            .get(replicas)
            .and_then(|node| shared.running(&node.name).ok());
        if let Some((node, _)) = &removed {
            node.state.send_modify(|state| state.is_ending = true);
        }
        let patch = json!({ "spec": { "replicas": replicas } });
        shared.patch_stateful_set(&patch).await?;
        shared.is_scaled.store(true, Ordering::Release);
        for node in shared
            .all_nodes()
            .iter()
            .take(replicas)
            .skip(replicas.saturating_sub(1))
        {
            node.state.send_modify(|state| state.released = shared.clock.now());
        }
        match removed {
            Some((node, container)) if !shared.wait_for_exit(&node, &container, deadline).await? => {
                Err(Error::new(format!("pod {} did not exit within `timeout`", container.pod_name)).into())
            }
            _ => Ok(()),
        }
    }

    async fn start_load(&self, shares: Vec<Value>) -> Result<(), BackendError> {
        let pods = preflight::generators(&self.0.api, &self.0.installation, shares.len()).await?;
        for (pod, share) in pods.iter().zip(shares) {
            let share = serde_json::from_value(share).map_err(Error::of("read a share of the load"))?;
            let load = RemoteLoad::start(pod, share, self.0.client_addresses()).await?;
            let (shared, stop) = (Arc::clone(&self.0), self.0.stop_load.subscribe());
            self.0
                .spawn(async move { load.record(|| shared.client_addresses(), stop, &shared.events).await });
        }
        Ok(())
    }

    async fn start_drivers(&self, command: &[String], count: usize) -> Result<Vec<RemoteDriver>, BackendError> {
        let mut drivers = Vec::new();
        for pod in &preflight::generators(&self.0.api, &self.0.installation, count).await?[..count] {
            let (shared, log) = (Arc::clone(&self.0), self.0.logs.join(format!("{}.log", pod.name())));
            let nodes = move || shared.client_addresses();
            let (driver, carry) = tunnel::open(pod, command, nodes, log, self.0.clock).await?;
            self.0.spawn(carry);
            drivers.push(driver);
        }
        Ok(drivers)
    }

    async fn stop_load(&self) {
        self.0.stop_load.send_replace(true);
        self.0.stop_load.closed().await;
    }
}

/// Returns the node's pod, if both the scenario's check and Kubernetes consider it ready.
fn ready_pod(state: &State) -> Option<&Pod> {
    state.pod.as_ref().filter(|pod| pod.is_ready() && state.ready.is_some())
}

pub(super) fn generation(set: &Value) -> u64 {
    set["metadata"]["generation"].as_u64().unwrap_or(0)
}

impl Shared {
    /// Fails if something else has changed its spec. The run then leaves it alone, and rolls nothing back.
    async fn read_stateful_set(&self) -> Result<Value, BackendError> {
        let (path, name) = self.stateful_set()?;
        let set = self.api.get(&path, &name).await?;
        // A cancelled request may have applied the run's latest update without returning its generation.
        let annotation = set["spec"]["template"]["metadata"]["annotations"][UPDATE_ANNOTATION].as_str();
        let is_own = |annotation: &str| lock(&self.unanswered_update).as_deref() == Some(annotation);
        if annotation.is_some_and(is_own) {
            self.generation.store(generation(&set), Ordering::Release);
            lock(&self.unanswered_update).take();
        }
        if generation(&set) == self.generation.load(Ordering::Acquire) {
            return Ok(set);
        }
        lock(&self.revisions).clear();
        self.is_updating.store(false, Ordering::Release);
        self.is_scaled.store(false, Ordering::Release);
        let text = format!("something else changed StatefulSet {name} during the run, so firedrill left it as it is");
        self.events.inconclusive(text.clone());
        Err(Error::new(text).into())
    }

    async fn patch_stateful_set(&self, patch: &Value) -> Result<(), BackendError> {
        let (path, name) = self.stateful_set()?;
        let annotation = patch["spec"]["template"]["metadata"]["annotations"][UPDATE_ANNOTATION].as_str();
        *lock(&self.unanswered_update) = annotation.map(str::to_owned);
        let set = self.api.patch(&path, &name, patch).await?;
        self.generation.store(generation(&set), Ordering::Release);
        lock(&self.unanswered_update).take();
        Ok(())
    }

    /// Returns the path and name of the attached StatefulSet.
    pub(super) fn stateful_set(&self) -> Result<(String, String), BackendError> {
        let name = self
            .stateful_set
            .get()
            .ok_or_else(|| Error::new("the nodes are not an attached StatefulSet"))?;
        Ok((api::path(&self.scope()?.namespace, "statefulsets"), name.clone()))
    }
}

impl KubernetesBackend {
    /// Rolls back an unfinished update, and warns of the changes that stay.
    pub(super) async fn finish_updates(&self) -> Result<(), BackendError> {
        let shared = &self.0;
        let deadline = shared.clock.now().plus(ROLLBACK_TIMEOUT);
        if shared.generation.load(Ordering::Acquire) > 0 {
            // It records a change by something else. Any other error matters only to the rollback below.
            let _ = shared.read_stateful_set().await;
        }
        if shared.is_updating.load(Ordering::Acquire) && !shared.is_undoing.load(Ordering::Acquire) {
            self.set_revision(&Revision::Previous).await?;
        }
        while shared.is_updating.load(Ordering::Acquire) {
            if shared.clock.now() >= deadline {
                return Err(Error::new(format!("a rollback did not finish within {ROLLBACK_TIMEOUT:?}")).into());
            }
            self.rollout_status().await?;
            shared.clock.sleep(EVICT_INTERVAL).await;
        }
        if shared.is_scaled.load(Ordering::Acquire) || !lock(&shared.revisions).is_empty() {
            let text = format!(
                "StatefulSet {} keeps the template and size that this run gave it",
                shared.stateful_set()?.1
            );
            shared.events.note(HarnessKind::Unconfirmed, text);
        }
        Ok(())
    }
}
