//! Decides how many runs may share the host, and which of them their neighbours may have disturbed.

use std::collections::VecDeque;

use firedrill_core::base::Exit;
use procfs::{Current as _, CurrentSI as _, KernelStats, Meminfo};

use super::job::Outcome;

/// The most runs at a time.
pub(super) const JOBS_MAX: usize = 64;
/// The share of the processors that `auto` fills. The rest absorbs starts, elections and analyses.
const BUSY_MAX: f64 = 0.8;
/// The share that the neighbours of a run may use on average. From 0.65, the analysis of that run sees an overloaded host.
const NEIGHBOURS_MAX: f64 = 0.53;
/// The share of a run's cost that rises with its load. For example, etcd at 400 operations a second costs 1.5 times as much as at 150.
const LOAD_SHARE: f64 = 0.5;
/// The share of the memory that `auto` leaves available.
const MEMORY_MIN: f64 = 0.2;
/// How long `auto` watches a new run before it starts another.
const WATCH_MS: u64 = 2000;
/// The cost of a run is its average over this time.
const COST_WINDOW_MS: u64 = 60_000;
/// After this many undisturbed runs, a limit that was lowered rises by one. The number doubles each time that the limit is lowered
/// again, up to three times.
const CALM_RUNS: usize = 4;
/// The most undisturbed runs that can make up for disturbed ones, so that the limit follows a host that has become busy.
/// With six or more runs at a time, every disturbed run therefore lowers the limit.
const CREDIT_MAX: usize = 4;

/// The value of `--jobs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Jobs {
    Auto,
    AtMost(usize),
}

impl std::str::FromStr for Jobs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(count @ 1..=JOBS_MAX) => Ok(Self::AtMost(count)),
            _ if text == "auto" => Ok(Self::Auto),
            _ => Err(format!("write `auto`, or a number from 1 to {JOBS_MAX}")),
        }
    }
}

/// The state of the whole host, which includes containers and other programs.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    /// Processor time since the host started.
    busy_ms: u64,
    has_memory: bool,
}

impl Usage {
    pub(super) fn read() -> Option<Self> {
        let (cpu, memory) = (KernelStats::current().ok()?.total, Meminfo::current().ok()?);
        let others = [cpu.irq_ms(), cpu.softirq_ms(), cpu.steal_ms()]
            .into_iter()
            .flatten()
            .sum::<u64>();
        Some(Self {
            busy_ms: cpu.user_ms() + cpu.nice_ms() + cpu.system_ms() + others,
            has_memory: memory.mem_available? as f64 >= memory.mem_total as f64 * MEMORY_MIN,
        })
    }
}

#[derive(Clone, Copy)]
struct Sample {
    at_ms: u64,
    usage: Usage,
    /// The time that all runs together had lasted.
    run_ms: u64,
}

pub(super) struct Admission {
    /// What the user allows.
    pub(super) most: usize,
    /// What the disturbed runs have left of that.
    limit: usize,
    /// The undisturbed runs that no disturbed run has used up. See [`Self::on_disturbed`].
    credit: usize,
    /// How many more undisturbed runs raise the limit.
    calm_runs_left: usize,
    /// How often the limit has been lowered.
    lowered: u32,
    /// The number of processors, if runs are admitted by their cost.
    processors: Option<f64>,
    samples: VecDeque<Sample>,
    last_start_ms: u64,
}

impl Admission {
    pub(super) fn new(jobs: Jobs, processors: usize, is_virtual: bool) -> Self {
        let most = match jobs {
            Jobs::AtMost(count) => count,
            // A run in virtual time never waits, so it takes one processor.
            Jobs::Auto if is_virtual => processors.min(JOBS_MAX),
            Jobs::Auto => JOBS_MAX,
        };
        let processors = (jobs == Jobs::Auto && !is_virtual).then_some(processors as f64);
        Self {
            most,
            limit: most,
            credit: 1,
            calm_runs_left: CALM_RUNS,
            lowered: 0,
            processors,
            samples: VecDeque::new(),
            last_start_ms: 0,
        }
    }

    /// Takes the host's state, after a time in which this many runs were `running`.
    pub(super) fn observe(&mut self, at_ms: u64, usage: Usage, running: usize) {
        let run_ms = self
            .samples
            .back()
            .map_or(0, |last| last.run_ms + (at_ms - last.at_ms) * running as u64);
        self.samples.push_back(Sample { at_ms, usage, run_ms });
        self.samples.retain(|it| it.at_ms + COST_WINDOW_MS >= at_ms);
    }

    /// Returns whether one more run may start now, and assumes that it does. `surges` is the sum of [`super::Job::surge`] over the
    /// running jobs and the new one. The host cannot show the cost of a surge before it comes, so that room is reserved.
    pub(super) fn admit(&mut self, now_ms: u64, running: usize, surges: f64) -> bool {
        let has_room = |processors: f64| {
            now_ms >= self.last_start_ms + WATCH_MS
                && self.forecast(running).is_some_and(|(busy, cost)| {
                    let busy = busy + cost * LOAD_SHARE * surges;
                    busy <= processors * NEIGHBOURS_MAX && busy + cost <= processors * BUSY_MAX
                })
        };
        let is_admitted = running == 0 || (running < self.limit && self.processors.is_none_or(has_room));
        if is_admitted {
            self.last_start_ms = now_ms;
        }
        is_admitted
    }

    /// Returns how many processors are busy, and how many a run costs. `None` if that is unknown, or memory is short.
    fn forecast(&self, running: usize) -> Option<(f64, f64)> {
        let (first, last) = (
            self.samples.front()?,
            self.samples.back().filter(|it| it.usage.has_memory)?,
        );
        let recent = self.samples.iter().rfind(|it| it.at_ms + WATCH_MS <= last.at_ms)?;
        let busy_since = |then: &Sample| last.usage.busy_ms.saturating_sub(then.usage.busy_ms) as f64;
        let cost = busy_since(first) / (last.run_ms - first.run_ms).max(1) as f64;
        // Runs cost little while their nodes are down, so a quiet moment makes no room.
        let busy = (busy_since(recent) / (last.at_ms - recent.at_ms) as f64).max(cost * running as f64);
        Some((busy, cost))
    }

    /// Takes note of a run that was disturbed as one of `together`.
    ///
    /// N runs at a time finish more work than N - 1 do, as long as fewer than one run in N is repeated. So the limit stays if
    /// N - 1 undisturbed runs make up for this one. For example, two at a time are worthwhile until every second run is repeated.
    pub(super) fn on_disturbed(&mut self, together: usize) {
        if together > self.limit {
            // The run started before the limit was lowered, so it says nothing about the present limit.
            return;
        }
        if let Some(left) = self.credit.checked_sub(together - 1) {
            self.credit = left;
        } else {
            self.calm_runs_left = CALM_RUNS << self.lowered.min(3);
            (self.limit, self.credit, self.lowered) = (together - 1, 1, self.lowered + 1);
        }
    }

    pub(super) fn on_undisturbed(&mut self, together: usize) {
        self.credit = CREDIT_MAX.min(self.credit + usize::from(together > 1));
        self.calm_runs_left -= 1;
        if self.calm_runs_left == 0 {
            (self.limit, self.calm_runs_left) = (self.most.min(self.limit + 1), CALM_RUNS);
        }
    }
}

/// Returns which of the `queued` surges to start next. While a run with a surge is going on, a run without one goes first,
/// because there is seldom room for two surges.
pub(super) fn next_to_start(mut queued: impl Iterator<Item = f64>, running_surges: f64) -> usize {
    let calm = queued.position(|surge| surge <= 0.0);
    calm.filter(|_| running_surges > 0.0).unwrap_or(0)
}

/// Returns whether a busy host may have changed the result of a run that may be replaced.
pub(super) fn may_be_disturbed(outcome: &Outcome) -> bool {
    let result = outcome.result.as_ref().filter(|_| outcome.may_be_replaced());
    result.is_some_and(|result| match outcome.exit {
        // With `--as-expected`, only the verdict is used, and a slow host never causes a pass.
        Exit::Pass => result.host_was_slow && outcome.job.expected.is_none(),
        _ => result.host_was_slow || result.blames_host,
    })
}

#[cfg(test)]
mod tests {
    use firedrill_analysis::{
        metrics::{Measurement, recovery::Row},
        verdict::{Cause, Reason, RunResult},
    };

    use super::*;

    /// Returns how many runs `auto` starts on two processors, if each costs `cost(second)` processors.
    fn admitted(has_memory: bool, surge: f64, cost: impl Fn(u64) -> f64) -> usize {
        let (mut admission, mut running, mut busy_ms) = (Admission::new(Jobs::Auto, 2, false), 0, 0);
        for second in 0..60 {
            busy_ms += (1e3 * cost(second) * running as f64) as u64;
            admission.observe(second * 1000, Usage { busy_ms, has_memory }, running);
            while admission.admit(second * 1000, running, surge) {
                running += 1;
            }
        }
        running
    }

    #[test]
    fn auto_admits_runs_by_their_cost() {
        assert_eq!(
            [0.15, 0.5, 0.7, 1.9].map(|cost| admitted(true, 0.0, |_| cost)),
            [8, 3, 2, 1]
        );
        assert_eq!(
            admitted(true, 0.0, |second| if (40..45).contains(&second) { 0.0 } else { 0.5 }),
            3
        );
        assert_eq!(admitted(false, 0.0, |_| 0.1), 1);
    }

    #[test]
    fn auto_reserves_room_for_a_surge() {
        let surge = |rate: &str, factor: u32| {
            let yaml = format!(
                "version: 2\nname: x\ndescription: X.\nsystem: {{ preset: etcd }}\nload: [{{ put: {{ keys: 1 }}, rate: {rate} }}]
steps: [{{ at: 1s, load: {{ factor: {factor} }}, heal_after: 1s }}]"
            );
            crate::scheduler::Job::new(&firedrill::scenario::read("x.yaml", &yaml).unwrap(), 1).surge
        };
        let ramp = "{ ramp: { from: 50/s, to: 100/s, over: 9s } }";
        let surges = [surge("50/s", 1), surge(ramp, 2), surge("50/s", 17)];
        assert_eq!(surges.map(|surge| admitted(true, surge, |_| 0.15)), [8, 6, 1]);
    }

    #[test]
    fn calm_run_goes_first_only_beside_a_surge() {
        let next = |queued: [f64; 2], running| next_to_start(queued.into_iter(), running);
        assert_eq!(
            [next([2.0, 0.0], 2.0), next([2.0, 0.0], 0.0), next([2.0, 2.0], 2.0)],
            [1, 0, 0]
        );
    }

    #[test]
    fn disturbance_lowers_the_limit_for_a_while() {
        let mut admission = Admission::new(Jobs::AtMost(4), 2, false);
        admission.on_disturbed(4);
        assert_eq!([2, 3].map(|running| admission.admit(0, running, 0.0)), [true, false]);
        (0..9).for_each(|_| admission.on_undisturbed(3));
        assert_eq!([3, 4].map(|running| admission.admit(0, running, 0.0)), [true, false]);
    }

    #[test]
    fn limit_stays_while_the_repetitions_cost_less_than_they_gain() {
        // Returns the lowest limit if one run in `period` is disturbed.
        let lowest = |jobs: usize, period: usize| {
            let mut admission = Admission::new(Jobs::AtMost(jobs), 2, false);
            let limits = (1..=60).map(|run| {
                match run % period == 0 && admission.limit == jobs {
                    true => admission.on_disturbed(jobs),
                    false => admission.on_undisturbed(admission.limit),
                }
                admission.limit
            });
            limits.min().unwrap()
        };
        assert_eq!([lowest(2, 2), lowest(2, 1)], [2, 1]);
        assert_eq!([lowest(3, 3), lowest(3, 2)], [3, 2]);
    }

    #[test]
    fn limit_that_fails_again_is_tried_less_often() {
        let mut admission = Admission::new(Jobs::AtMost(8), 2, false);
        let waits = [(); 3].map(|()| {
            admission.on_disturbed(8);
            let raises = |_: &usize| {
                admission.on_undisturbed(7);
                admission.limit == 8
            };
            (1..100).find(raises)
        });
        assert_eq!(waits, [4, 8, 16].map(Some));
    }

    #[test]
    fn failure_is_never_repeated_and_neither_is_a_run_on_a_calm_host() {
        let is_repeated = |exit, host_was_slow| {
            let result = RunResult {
                host_was_slow,
                ..RunResult::default()
            };
            let empty = Outcome::new(Default::default(), Default::default(), Default::default());
            may_be_disturbed(&Outcome {
                exit,
                result: Some(result.into()),
                ..empty
            })
        };
        let exits = [Exit::Pass, Exit::Inconclusive, Exit::Budget, Exit::Violation];
        assert_eq!(exits.map(|exit| is_repeated(exit, true)), [true, true, false, false]);
        assert_eq!(exits.map(|exit| is_repeated(exit, false)), [false; 4]);
    }

    #[test]
    fn crash_and_hang_are_not_blamed_on_neighbours() {
        let exit = serde_json::json!([{ "system": "main", "node": "n1", "at_ms": 1.0, "how": "exit 3" }]);
        let crashed = RunResult {
            exits: serde_json::from_value(exit).unwrap(),
            ..RunResult::default()
        };
        let row = Row {
            fault: "run".to_owned(),
            group: "all".to_owned(),
            time_to_recover_ms: Measurement::Never,
            ..Row::default()
        };
        let stuck = RunResult {
            rows: vec![row],
            ..RunResult::default()
        };
        let hung = RunResult {
            reasons: vec![Reason {
                cause: Cause::NodeTimedOut,
                text: "n1 was not ready".to_owned(),
            }],
            ..RunResult::default()
        };
        for result in [crashed, stuck, hung] {
            assert!(!may_be_disturbed(&Outcome {
                exit: Exit::Inconclusive,
                result: Some(
                    RunResult {
                        host_was_slow: true,
                        ..result
                    }
                    .into()
                ),
                ..Outcome::new(Default::default(), Default::default(), Default::default())
            }));
        }
    }
}
