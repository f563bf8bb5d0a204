//! Runs a crash loop: restarts and kills the same nodes until the heal.

use std::time::Duration;

use firedrill_backend::{BackendError, NodeSignal};
use firedrill_core::{base::lock, target::NodeName};
use tokio::sync::watch;

use super::{Shared, active::ActiveFault};
use crate::{
    evidence::Evidence,
    process::nodes::{HealError, Nodes},
};

/// The result of a crash loop.
pub(super) struct Crashes {
    kills: u64,
    /// Why the loop ended before the heal.
    error: Option<String>,
}

impl Shared {
    /// Kills the nodes for the first time and continues in a task.
    pub(super) async fn start_crash_loop(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        up: Duration,
        down: Duration,
    ) -> Result<Evidence, BackendError> {
        let evidence = self.nodes.signal(nodes, NodeSignal::Kill).await?;
        let task = repeat(self.nodes.clone(), nodes.to_vec(), up, down, fault.cancel.subscribe());
        lock(&self.crash_loops).insert(fault.id.clone(), tokio::spawn(task));
        Ok(evidence)
    }

    /// Waits for the cancelled loop to end, and starts the nodes.
    pub(super) async fn end_crash_loop(&self, fault: &ActiveFault, nodes: &[NodeName]) -> Result<Evidence, HealError> {
        let task = lock(&self.crash_loops).remove(&fault.id);
        let Some(task) = task else {
            return self.nodes.start(nodes).await;
        };
        let Crashes { kills, error } = task.await.map_err(HealError::dirty)?;
        if let Some(error) = error {
            self.record_inconclusive(fault, &format!("ended early, after kill {kills}: {error}"));
        } else if kills < 2 {
            self.record_inconclusive(
                fault,
                "killed its targets only once; raise `heal_after`, or shorten `up` and `down`",
            );
        }
        let Evidence { at, text } = self.nodes.start(nodes).await?;
        let text = format!("kills: {kills}; {text}");
        Ok(Evidence { at, text })
    }
}

/// Restarts and kills `targets` until `cancel` is set. A start in progress is completed first.
async fn repeat(
    nodes: Nodes,
    targets: Vec<NodeName>,
    up: Duration,
    down: Duration,
    mut cancel: watch::Receiver<bool>,
) -> Crashes {
    let mut kills = 1;
    let error = loop {
        if cancelled_within(&nodes, &mut cancel, down).await {
            break None;
        }
        if let Err(error) = nodes.start(&targets).await {
            break Some(error.to_string());
        }
        if cancelled_within(&nodes, &mut cancel, up).await {
            break None;
        }
        if let Err(error) = nodes.signal(&targets, NodeSignal::Kill).await {
            break Some(error.to_string());
        }
        kills += 1;
    };
    Crashes { kills, error }
}

async fn cancelled_within(nodes: &Nodes, cancel: &mut watch::Receiver<bool>, time: Duration) -> bool {
    tokio::select! {
        biased;
        _ = cancel.wait_for(|cancelled| *cancelled) => true,
        () = nodes.clock.sleep(time) => false,
    }
}

#[cfg(test)]
mod tests {
    use firedrill_backend::Backend as _;
    use firedrill_core::base::RunClock;

    use super::*;
    use crate::operation::tests::{Rig, rig};

    const FAULT: &str = "crash_loop: { target: { node: n2 }, up: 1s, down: 2s }";

    /// Returns whether n2 runs in the middle of each of the next `seconds`.
    async fn is_up(rig: &Rig, seconds: usize) -> Vec<bool> {
        let (clock, mut up) = (RunClock::start_virtual(), Vec::new());
        for _ in 0..seconds {
            clock.sleep(Duration::from_millis(500)).await;
            up.push(rig.backend.running().contains("n2"));
            clock.sleep(Duration::from_millis(500)).await;
        }
        up
    }

    #[tokio::test(start_paused = true)]
    async fn node_alternates_until_the_heal() {
        let rig = rig();
        rig.inject(FAULT).await;
        assert_eq!(is_up(&rig, 7).await, [false, false, true, false, false, true, false]);
        rig.engine.heal_all().await.unwrap();
        assert_eq!(is_up(&rig, 4).await, [true; 4]);
        assert_eq!(rig.validity_problems(), [""; 0]);
        assert!(rig.is_clean());
    }

    #[tokio::test(start_paused = true)]
    async fn single_kill_or_failed_restart_is_inconclusive() {
        for (failed_starts, seconds, expected) in [(0, 1, "only once"), (1, 7, "ended early, after kill 1")] {
            let rig = rig();
            rig.backend
                .start_fails
                .lock()
                .unwrap()
                .insert("n2".to_owned(), failed_starts);
            rig.inject(FAULT).await;
            is_up(&rig, seconds).await;
            rig.engine.heal_all().await.unwrap();
            let problems = rig.validity_problems();
            assert!(problems.concat().contains(expected), "{problems:?}");
            assert!(rig.backend.running().contains("n2"));
        }
    }
}
