//! Background tasks that follow the pods, their containers, their readiness and their addresses.

use std::{
    fs::File,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_backend::{BoxError, Ready};
use firedrill_core::{
    base::{Nanos, lock},
    history::{Event, PodRestart, ProcessChange},
};
use futures_util::{TryStreamExt as _, io::AllowStdIo};
use kube::core::{WatchEvent, subresource::LogParams};
use tokio::net::TcpStream;

use super::{
    Scope, Shared,
    node::{Container, Node, State},
};
use crate::{
    agent::protocol::{Command, Process},
    api::{self, Error},
    pod::Pod,
};

/// Pause before a failed request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between readiness checks, and between checks whether a container has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

impl Shared {
    /// Lists the pods, and then follows them until the teardown.
    pub(super) async fn track_pods(self: &Arc<Self>, scope: &Scope) -> Result<(), Error> {
        let (mut version, shared, scope) = (self.list_pods(scope).await?, Arc::clone(self), scope.clone());
        self.spawn(async move {
            loop {
                // The API server ends every watch after some minutes.
                if shared.watch_pods(&scope, &version).await.is_err() {
                    shared.clock.sleep(RETRY_INTERVAL).await;
                }
                version = shared.list_pods(&scope).await.unwrap_or(version);
            }
        });
        Ok(())
    }

    async fn list_pods(&self, scope: &Scope) -> Result<String, Error> {
        let path = api::path(&scope.namespace, "pods");
        let list = self.api.list::<Pod>(&path, &scope.selector).await?;
        lock(&self.assignment).pods = list.items.into_iter().map(|it| (it.uid().to_owned(), it)).collect();
        self.assign_pods();
        self.report_foreign_pod();
        Ok(list.metadata["resourceVersion"].as_str().unwrap_or_default().to_owned())
    }

    async fn watch_pods(&self, scope: &Scope, version: &str) -> Result<(), Error> {
        let path = api::path(&scope.namespace, "pods");
        let mut events = pin!(self.api.watch::<Pod>(&path, &scope.selector, version).await?);
        while let Some(event) = events.try_next().await? {
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                    lock(&self.assignment).pods.insert(pod.uid().to_owned(), pod)
                }
                WatchEvent::Deleted(pod) => lock(&self.assignment).pods.remove(pod.uid()),
                WatchEvent::Bookmark(_) => continue,
                WatchEvent::Error(status) => return Err(Error::new(status.message)),
            };
            self.assign_pods();
            self.report_foreign_pod();
        }
        Ok(())
    }

    /// Faults miss a pod that is no node, although it may serve or replicate.
    fn report_foreign_pod(&self) {
        // Before the first start, not all nodes are known.
        if self
            .all_nodes()
            .iter()
            .all(|node| node.read(|state| state.spec.is_none()))
        {
            return;
        }
        if let Some(pod) = lock(&self.assignment).foreign_pod()
            && !self.has_foreign_pod.swap(true, Ordering::AcqRel)
        {
            self.events.inconclusive(format!(
                "pod {} appeared during the run and matches the selector, but is no node, so faults missed it",
                pod.name()
            ));
        }
    }

    /// Tells each node its current pod, and points the client links at that.
    pub(super) fn assign_pods(&self) {
        // Locked throughout, so that an older assignment cannot overwrite a newer one.
        let mut assignment = lock(&self.assignment);
        for (name, pod) in assignment.update() {
            let Ok(node) = self.node(&name) else { continue };
            node.state.send_if_modified(|state| {
                let ips = pod.as_ref().map(Pod::ips).unwrap_or_default();
                let known = state.pod.as_ref().filter(|it| it.ip().is_some()).map(Pod::uid);
                if !ips.is_empty() && (ips != state.ips || known != pod.as_ref().map(Pod::uid)) {
                    (state.ips, state.ips_since) = (ips, self.clock.now());
                }
                std::mem::replace(&mut state.pod, pod.clone()) != pod
            });
        }
        self.retarget_links();
    }

    /// Starts following a node, at its first start.
    pub(super) fn track_node(self: &Arc<Self>, node: Arc<Node>, scope: Scope) {
        let shared = Arc::clone(self);
        self.spawn(async move {
            tokio::join!(
                biased;
                shared.track_containers(&node, &scope),
                shared.track_readiness(&node),
                shared.track_filters(&node),
            );
        });
    }

    async fn track_containers(self: &Arc<Self>, node: &Node, scope: &Scope) {
        let mut previous = None;
        loop {
            let next = |state: &State| {
                let pod = state.pod.as_ref()?;
                let id = pod.running_id(&scope.container).filter(|id| *id != state.ended_id)?;
                Some((pod.clone(), id.to_owned()))
            };
            let (pod, id) = node.wait(next).await;
            let process = self
                .agents
                .run((pod.host(), pod.uid()), Command::Inspect(id.clone()))
                .await;
            let Ok(Some(Process { pid, age })) = process else {
                let why = process.err().map_or(
                    "the agent finds no cgroup of its container; check the chart's `agent.cgroups`".to_owned(),
                    |it| it.to_string(),
                );
                node.state.send_modify(|state| state.unconfirmed = Some(why));
                self.clock.sleep(RETRY_INTERVAL).await;
                continue;
            };
            let container = Container {
                pod_name: pod.name().to_owned(),
                pod_uid: pod.uid().to_owned(),
                host: pod.host().to_owned(),
                started: self.clock.now().minus(age),
                restarts: pod.restarts(&scope.container),
                id,
                pid,
            };
            if container.missed_since(previous.as_ref()) > 0 {
                let how = format!(
                    "{} while it was starting",
                    pod.exit_of(&scope.container).unwrap_or_default()
                );
                self.events
                    .process(&node.name, 0, ProcessChange::Ended { how, asked_for: false });
            }
            previous = Some(container.clone());
            self.adopt(node, &container, scope);
            let ended = |state: &State| {
                let pod = state.pod.as_ref().filter(|it| it.uid() == container.pod_uid);
                let is_running = pod.is_some_and(|it| it.running_id(&scope.container) == Some(&container.id));
                let how = || pod.and_then(|it| it.exit_of(&scope.container));
                (!is_running || state.container.is_none()).then(|| how().unwrap_or("its pod was deleted".to_owned()))
            };
            let how = node.wait(ended).await;
            node.ended(&container, how, self.is_updating.load(Ordering::Acquire), &self.events);
        }
    }

    fn adopt(self: &Arc<Self>, node: &Node, container: &Container, scope: &Scope) {
        node.state.send_modify(|state| {
            if state.is_held {
                let text = format!("the kubelet restarted {} before its pod could be removed", node.name);
                self.events.inconclusive(text);
            }
            (state.container, state.unconfirmed) = (Some(container.clone()), None);
        });
        self.events.process(&node.name, container.pid, ProcessChange::Started);
        let params = LogParams {
            container: Some(scope.container.clone()),
            follow: true,
            // An attached container's earlier output is not part of the run.
            tail_lines: (container.started == Nanos(0)).then_some(0),
            ..LogParams::default()
        };
        let (api, path, pod) = (
            self.api.clone(),
            api::path(&scope.namespace, "pods"),
            container.pod_name.clone(),
        );
        let (file, output) = (
            self.logs.join(format!("{}.log", node.name)),
            File::options().append(true).create(true).clone(),
        );
        self.spawn(async move {
            let Ok(mut file) = output.open(file).map(AllowStdIo::new) else {
                return;
            };
            let copy = async {
                Ok::<_, BoxError>(futures_util::io::copy_buf(api.logs(&path, &pod, &params).await?, &mut file).await?)
            };
            if let Err(error) = copy.await {
                let _ = std::io::Write::write_all(&mut file, format!("(the log ends early: {error})\n").as_bytes());
            }
        });
    }

    /// Dates readiness by the scenario's own check. The kubelet's probe and the pod's status can each lag by a second.
    async fn track_readiness(&self, node: &Node) {
        loop {
            let ended_id = node
                .wait(|it| (it.ready.is_none() && !it.is_held).then(|| it.ended_id.clone()))
                .await;
            if let Err(error) = check_ready(node).await {
                node.state.send_if_modified(|state| {
                    state.not_ready = error.to_string();
                    false
                });
                self.clock.sleep(POLL_INTERVAL).await;
                continue;
            }
            let at = self.clock.now();
            node.wait(|it| (it.container.is_some() || it.ended_id != ended_id).then_some(()))
                .await;
            node.state.send_modify(|state| {
                // A container that began later is not the one that passed.
                let passed = |it: &&Container| state.ended_id == ended_id && it.started <= at;
                let Some(container) = state.container.as_ref().filter(passed) else {
                    return;
                };
                if let Some(exit) = state.exit.take() {
                    let started = container.started.max(exit.at);
                    self.events.record(Event::custom(PodRestart {
                        system: self.events.system.clone(),
                        node: node.name.clone(),
                        new_pod: exit.pod_uid != container.pod_uid,
                        exited: exit.at,
                        released: state.released.clamp(exit.at, started),
                        started,
                        at: at.max(started),
                    }));
                }
                state.ready = Some(at);
            });
        }
    }

    /// Applies the link rules again when a node gets a new pod, which has no filter and another address.
    async fn track_filters(&self, node: &Node) {
        let mut known = node.read(|it| it.ips_since);
        loop {
            known = node.wait(|it| Some(it.ips_since).filter(|since| *since != known)).await;
            let enforced = self.peer_links.lock().await.enforce(&self.networks(), self.clock).await;
            if let Err(error) = enforced {
                self.events.inconclusive(format!(
                    "a network fault did not follow {} to its new pod: {error}",
                    node.name
                ));
            }
        }
    }

    /// Waits until the agent finds `container` without processes, and records its end. Returns false at `deadline`.
    pub(super) async fn wait_for_exit(
        &self,
        node: &Node,
        container: &Container,
        deadline: Nanos,
    ) -> Result<bool, Error> {
        let inspect = || {
            self.agents
                .run::<Option<Process>>(container.place(), Command::Inspect(container.id.clone()))
        };
        while inspect().await?.is_some() {
            if self.clock.now() >= deadline {
                return Ok(false);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
        node.ended(container, "its pod was deleted".to_owned(), false, &self.events);
        Ok(true)
    }
}

async fn check_ready(node: &Node) -> Result<(), BoxError> {
    let current = |state: &State| {
        let ip = state.pod.as_ref().filter(|pod| !pod.is_terminating())?.ip()?;
        Some((ip, state.spec.clone()?))
    };
    let (ip, spec) = node.read(current).ok_or("its pod has no address")?;
    let addresses = match spec.ready {
        Ready::Check(check) => return check.attempt().await,
        Ready::Tcp(address) => vec![address],
        // Output reaches the controller too late to date a start.
        Ready::Line(_) | Ready::Started => spec.listens,
        Ready::Log(_) | Ready::Command(_) => return Err("pods need `ready` by `tcp`, `http` or `grpc`".into()),
    };
    for address in addresses {
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(SocketAddr::new(ip, address.port()))).await??;
    }
    Ok(())
}
