//! Tests the planning of steps with `every`, `times` and `jitter`.

use firedrill::{
    plan::{self, Start},
    scenario,
};

use crate::common::small;

/// Returns the ID and start time of each planned fault. A fault that waits for an event has no time.
fn schedule(steps: &str, seed: u64) -> Vec<(String, Option<u64>)> {
    let loaded = scenario::read("s.yaml", &small(steps)).unwrap_or_else(|error| panic!("{}", error.render(false)));
    let steps = plan::plan(&loaded, Some(seed), "process").unwrap().steps.into_iter();
    let time = |start| match start {
        Start::At { ms } => Some(ms),
        Start::When { .. } => None,
    };
    steps.map(|step| (step.id, time(step.at))).collect()
}

pub(super) fn repetitions_interleave_with_later_timed_steps() {
    let steps = "
  - { at: 1s, every: 2s, times: 3, kill: leader, heal_after: 1s }
  - { at: 4s, restart: { node: n1 } }
  - { when: { event: steady, timeout: 9s }, restart: { node: n2 } }";
    let expected = [
        ("1-kill-1", Some(1000)),
        ("1-kill-2", Some(3000)),
        ("2-restart", Some(4000)),
        ("1-kill-3", Some(5000)),
        ("3-restart", None),
    ];
    assert_eq!(schedule(steps, 1), expected.map(|(id, at)| (id.to_owned(), at)));
}

pub(super) fn jitter_is_bounded_and_follows_the_seed() {
    let steps = "  - { at: 0s, every: 2s, times: 50, jitter: 500ms, kill: leader, heal_after: 1s }";
    let planned = schedule(steps, 1);
    let delays: Vec<u64> = (0..).zip(&planned).map(|(i, (_, at))| at.unwrap() - i * 2000).collect();
    assert_eq!(delays.len(), 50);
    assert!(delays.iter().all(|ms| *ms <= 500), "{delays:?}");
    assert!(delays.iter().any(|ms| *ms < 100) && delays.iter().any(|ms| *ms > 400));
    assert_eq!(schedule(steps, 1), planned);
    assert_ne!(schedule(steps, 2), planned);
}

pub(super) fn invalid_repetitions_are_rejected_with_a_remedy() {
    for (keys, expected) in [
        ("at: 0s, every: 2s, heal_after: 1s", "needs `at`, `every` and `times`"),
        ("at: 0s, jitter: 2s", "needs `at`, `every` and `times`"),
        ("at: 0s, every: 2s, times: 0, heal_after: 1s", "at least 1"),
        (
            "when: { event: steady, timeout: 1s }, every: 2s, times: 2",
            "needs `at`",
        ),
        ("at: 0s, every: 2s, times: 2", "add `heal_after`"),
        (
            "at: 0s, every: 2s, times: 2, jitter: 1s, heal_after: 1s",
            "use more than 2s",
        ),
        ("at: 0s, every: 2s, times: 4000000000, heal_after: 1s", "at most 1000"),
        ("at: 0s, every: 20h, times: 3, heal_after: 1s", "more than a day"),
    ] {
        let error = scenario::read("s.yaml", &small(&format!("  - {{ {keys}, kill: leader }}"))).unwrap_err();
        assert!(error.to_string().contains(expected), "{keys}: {error}");
    }
    let late = "
  - { at: 0s, every: 5s, times: 3, restart: leader }
  - { when: { event: steady, timeout: 9s }, restart: leader }
  - { at: 6s, restart: leader }";
    let error = scenario::read("s.yaml", &small(late)).unwrap_err();
    assert!(error.to_string().contains("preceding step at 10s"), "{error}");
}
