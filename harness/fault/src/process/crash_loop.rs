//! `crash_loop`: kills the target's nodes again after each restart.

use tokio::task::JoinHandle;

use super::shutdown::take_down;
use crate::prelude::*;

/// Shortest cycle, so that restarts do not take over the host.
const CYCLE_MIN: HumanDuration = HumanDuration::from_millis(100);

/// Kills the same nodes with SIGKILL and restarts them, over and over. The heal leaves them running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CrashLoop {
    /// Nodes that crash. They are selected once, at the start.
    pub target: Target,
    /// Time from ready until the next kill. Defaults to 1s.
    #[serde(default = "one_second")]
    pub up: HumanDuration,
    /// Time from a kill until the restart. Defaults to 1s.
    #[serde(default = "one_second")]
    pub down: HumanDuration,
}

register_fault!(CrashLoop);

impl FaultKind for CrashLoop {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "crash_loop",
        group: FaultGroup::Process,
        summary: "kills nodes again after each restart; the heal leaves them running",
        evidence: "each kill and restart is confirmed as for `kill`; fewer than two kills make the run inconclusive",
        example: "crash_loop: { target: leader, up: 500ms, down: 1s }",
        needs: &[Capability::PROCESSES],
        heals: true,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if self.up.get() + self.down.get() < CYCLE_MIN.get() {
            return SpecError::invalid(format!(
                "`up: {}` and `down: {}` are too short; together they must be at least {CYCLE_MIN}",
                self.up, self.down
            ));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        take_down(Crashes(self.clone(), None), NodeSignal::Kill, &self.target, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

const fn one_second() -> HumanDuration {
    HumanDuration::from_secs(1)
}

/// The task that repeats the crash. It returns the number of kills.
type Repeater = JoinHandle<(u64, Result<(), BoxError>)>;

/// The injector.
struct Crashes(CrashLoop, Option<Repeater>);

#[async_trait]
impl Injector for Crashes {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let evidence = fault.nodes().signal(fault.targets(), NodeSignal::Kill).await?;
        let (spec, fault) = (self.0.clone(), fault.clone());
        self.1 = Some(tokio::spawn(async move {
            let mut kills = 1;
            let result = spec.repeat(&fault, &mut kills).await;
            (kills, result)
        }));
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let Some(task) = self.1.take() else {
            return fault.nodes().start(fault.targets()).await;
        };
        let (kills, result) = task.await.map_err(HealError::dirty)?;
        if let Err(error) = result {
            fault.record_inconclusive(&format!("ended early, after kill {kills}: {error}"));
        } else if kills < 2 {
            fault.record_inconclusive("killed its targets only once; raise `heal_after`, or shorten `up` and `down`");
        }
        let Evidence { at, text } = fault.nodes().start(fault.targets()).await?;
        Ok((at, format!("kills: {kills}; {text}")).into())
    }
}

impl CrashLoop {
    /// Restarts and kills the targets until the heal. A start in progress is completed first.
    async fn repeat(&self, fault: &FaultContext, kills: &mut u64) -> Result<(), BoxError> {
        let healed_within = |time: HumanDuration| fault.cancelled_before(fault.clock().now().plus(time.get()));
        while !healed_within(self.down).await {
            fault.nodes().start(fault.targets()).await?;
            if healed_within(self.up).await {
                break;
            }
            fault.nodes().signal(fault.targets(), NodeSignal::Kill).await?;
            *kills += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use firedrill_backend::Backend as _;
    use firedrill_core::base::RunClock;

    use crate::testing::{Rig, rig};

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
