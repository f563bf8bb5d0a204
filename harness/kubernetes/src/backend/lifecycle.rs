//! Starts, kills, stops and freezes nodes.
//!
//! A deployed node stays down until its heal, because its pod is removed. An attached node belongs to its own
//! controller and kubelet, which restart it when they choose.

use std::sync::Arc;

use firedrill_backend::{BackendError, NodeSignal, NodeSpec, SignalEvidence, Started};
use firedrill_core::{base::Nanos, history::ProcessChange};

use super::{
    Scope, Shared,
    node::{Container, Node, State},
};
use crate::{agent::protocol::Command, api};

impl Shared {
    pub(super) async fn start(self: &Arc<Self>, spec: &NodeSpec) -> Result<Started, BackendError> {
        let (node, scope, at) = (self.node(&spec.name)?, self.scope()?, self.clock.now());
        let (is_first, is_awaited, is_up) =
            node.read(|it| (it.spec.is_none(), it.awaits_start, it.container.is_some()));
        if is_up && !is_awaited {
            return Err(BackendError::AlreadyRunning(spec.name.clone()));
        }
        node.state.send_modify(|state| {
            if std::mem::take(&mut state.is_held) {
                state.released = at;
            }
            (state.spec, state.awaits_start) = (Some(spec.clone()), false);
        });
        if is_first {
            self.track_node(Arc::clone(&node), scope.clone());
        }
        if !scope.is_attached {
            self.deploy(scope, spec).await?;
        }
        let ready = |state: &State| state.ready.zip(state.container.clone());
        let Some((ready, container)) = node.wait_until((self.clock, at.plus(spec.start_timeout)), ready).await else {
            return Err(BackendError::TimedOut(format!(
                "node `{}` was not ready within {:?} ({}); raise `start_timeout` or check `ready`",
                spec.name,
                spec.start_timeout,
                node.trouble()
            )));
        };
        if is_awaited && scope.is_attached && container.started < at {
            self.events.inconclusive(format!(
                "Kubernetes restarted {} {:.1} s before its heal, so the fault was shorter than planned; an attached \
                 pod cannot be kept down, so use `heal_after: 100ms`, or `isolate` or `freeze` it",
                spec.name,
                at.since(container.started).as_secs_f64()
            ));
        }
        Ok(Started {
            pid: container.pid,
            at,
            ready,
            line: None,
        })
    }

    /// Returns a node with its running container.
    pub(super) fn running(&self, name: &str) -> Result<(Arc<Node>, Container), BackendError> {
        let node = self.node(name)?;
        match node.read(|state| state.container.clone()) {
            Some(container) => Ok((node, container)),
            None => Err(BackendError::NotRunning {
                node: name.to_owned(),
                how: node.trouble(),
            }),
        }
    }

    pub(super) async fn signal(
        &self,
        (node, container): (Arc<Node>, Container),
        signal: NodeSignal,
    ) -> Result<SignalEvidence, BackendError> {
        let (scope, sent) = (self.scope()?, self.clock.now());
        let (id, mut resumed_early) = (container.id.clone(), false);
        let changed = |change| {
            node.state
                .send_modify(|state| state.is_frozen = signal == NodeSignal::Stop);
            self.events.process(&node.name, container.pid, change);
            self.clock.now()
        };
        let (effective, text) = match signal {
            NodeSignal::Kill | NodeSignal::PowerLoss => self.kill(scope, &node, &container).await?,
            NodeSignal::Term => self.stop(scope, &node, &container).await?,
            NodeSignal::Stop => {
                let text = self.agents.run(container.place(), Command::Freeze(id)).await?;
                (changed(ProcessChange::Stopped { asked_for: true }), text)
            }
            NodeSignal::Cont => {
                let text;
                (text, resumed_early) = self.agents.run(container.place(), Command::Thaw(id)).await?;
                (changed(ProcessChange::Continued), text)
            }
        };
        let Container {
            pod_name,
            pod_uid,
            host,
            ..
        } = &container;
        Ok(SignalEvidence {
            node: node.name.clone(),
            sent,
            effective,
            text: format!("pod {pod_name} ({pod_uid}) on {host}: {text}"),
            resumed_early,
        })
    }

    /// Deleting a pod is no crash: even `--force` sends SIGTERM first. So the agent sends SIGKILL.
    async fn kill(&self, scope: &Scope, node: &Node, container: &Container) -> Result<(Nanos, String), BackendError> {
        node.state.send_modify(|state| state.expect_exit(scope));
        let text = self
            .agents
            .run(container.place(), Command::Kill(container.id.clone()))
            .await;
        let text = text.inspect_err(|_| node.state.send_modify(State::cancel_exit))?;
        let effective = self.clock.now();
        node.ended(container, "signal 9".to_owned(), false, &self.events);
        if !scope.is_attached {
            self.scale_to_zero(scope, &node.name).await?;
        }
        Ok((effective, text))
    }

    async fn stop(&self, scope: &Scope, node: &Node, container: &Container) -> Result<(Nanos, String), BackendError> {
        node.state.send_modify(|state| state.expect_exit(scope));
        let deleted = match scope.is_attached {
            true => {
                let pods = api::path(&scope.namespace, "pods");
                self.api.delete(&pods, &container.pod_name, &container.pod_uid).await
            }
            false => self.scale_to_zero(scope, &node.name).await,
        };
        deleted.inspect_err(|_| node.state.send_modify(State::cancel_exit))?;
        let policy = node
            .read(|state| state.spec.as_ref().map(|it| it.stop))
            .unwrap_or_default();
        match self
            .wait_for_exit(node, container, self.clock.now().plus(policy.timeout))
            .await?
        {
            true => Ok((
                self.clock.now(),
                "deleted gracefully, and its cgroup is empty".to_owned(),
            )),
            false => Err(policy.timed_out(&node.name, "its pod was deleted")),
        }
    }
}

impl State {
    fn expect_exit(&mut self, scope: &Scope) {
        (self.is_ending, self.awaits_start, self.is_held) = (true, true, !scope.is_attached);
    }

    fn cancel_exit(&mut self) {
        (self.is_ending, self.awaits_start, self.is_held) = (false, false, false);
    }
}
