//! Tests of the status board.

use std::{collections::BTreeSet, time::Duration};

use proptest::prelude::*;

use super::*;

const fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn names(prefix: &str, count: u32) -> BTreeSet<String> {
    (1..=count).map(|i| format!("{prefix}{i}")).collect()
}

fn board(rule: Rule) -> StatusBoard {
    let options = BoardOptions {
        rule,
        backlog_threshold: 5,
        ..BoardOptions::default()
    };
    StatusBoard::new(names("n", 3), names("gw", 2), names("shard", 2), options)
}

fn answers<T: Clone>(is: bool, value: T) -> Result<T, PollError> {
    if is {
        Ok(value)
    } else {
        Err(PollError::TimedOut(Duration::from_millis(300)))
    }
}

/// The state of the service at one time.
#[derive(Clone, Copy, Debug)]
struct ServiceState {
    nodes: bool,
    gateways: bool,
    probes: bool,
    sessions: u64,
    backlog: u64,
}

const HEALTHY: ServiceState = ServiceState {
    nodes: true,
    gateways: true,
    probes: true,
    sessions: 100,
    backlog: 2,
};

fn observe(board: &mut StatusBoard, state: ServiceState, now: Duration) {
    for node in 1..=3 {
        let backlog = if node == 1 { state.backlog } else { 0 };
        board.record_node(&format!("n{node}"), answers(state.nodes, backlog), now);
    }
    let half = state.sessions / 2;
    board.record_gateway("gw1", answers(state.gateways, half), now);
    board.record_gateway("gw2", answers(state.gateways, state.sessions - half), now);
    for part in 1..=2 {
        board.record_probe(&format!("shard{part}"), answers(state.probes, ()), now);
    }
}

fn observe_and_evaluate(board: &mut StatusBoard, state: ServiceState, now: Duration) -> StatusReport {
    observe(board, state, now);
    board.evaluate(now)
}

/// Returns a board that reported an all-clear, most recently at 4 s.
fn healthy_board(rule: Rule) -> StatusBoard {
    let mut board = board(rule);
    for second in 0..5 {
        observe_and_evaluate(&mut board, HEALTHY, at(second * 1000));
    }
    board
}

#[test]
fn all_clear_needs_observations_and_hold_period() {
    let mut board = board(Rule::Full);
    assert_eq!(
        board.evaluate(at(0)).status,
        ServiceStatus::Unknown,
        "no observations yet"
    );
    let first = observe_and_evaluate(&mut board, HEALTHY, at(0));
    assert_eq!(first.status, ServiceStatus::Unknown);
    assert!(first.reasons[0].contains("of the required 2000 ms"), "{first:?}");
    assert_eq!(
        observe_and_evaluate(&mut board, HEALTHY, at(1999)).status,
        ServiceStatus::Unknown
    );
    let clear = observe_and_evaluate(&mut board, HEALTHY, at(2000));
    assert_eq!(
        (clear.status, clear.sessions, clear.backlog),
        (ServiceStatus::AllClear, Some(100), Some(2))
    );
    assert!(clear.reasons.is_empty());
}

#[test]
fn each_failure_revokes_all_clear_with_a_reason() {
    let wrong = [
        (
            ServiceState {
                nodes: false,
                ..HEALTHY
            },
            ServiceStatus::Degraded,
            "node n1",
        ),
        (
            ServiceState {
                gateways: false,
                ..HEALTHY
            },
            ServiceStatus::Degraded,
            "gateway gw1",
        ),
        (
            ServiceState {
                probes: false,
                ..HEALTHY
            },
            ServiceStatus::Down,
            "part shard1",
        ),
        (
            ServiceState {
                sessions: 98,
                ..HEALTHY
            },
            ServiceStatus::Degraded,
            "98 of 100 sessions",
        ),
        (
            ServiceState { backlog: 6, ..HEALTHY },
            ServiceStatus::Degraded,
            "6 entries",
        ),
    ];
    for (state, expected, expected_reason) in wrong {
        let mut board = healthy_board(Rule::Full);
        let report = observe_and_evaluate(&mut board, state, at(5000));
        assert_eq!(report.status, expected, "{report:?}");
        assert!(
            report.reasons.iter().any(|reason| reason.contains(expected_reason)),
            "{report:?}"
        );
        // The all-clear returns only after the hold period.
        assert_eq!(
            observe_and_evaluate(&mut board, HEALTHY, at(5100)).status,
            ServiceStatus::Unknown
        );
        assert_eq!(
            observe_and_evaluate(&mut board, HEALTHY, at(7100)).status,
            ServiceStatus::AllClear
        );
    }
}

#[test]
fn old_observations_become_unknown() {
    let mut board = healthy_board(Rule::Full);
    assert_eq!(board.evaluate(at(7000)).status, ServiceStatus::AllClear);
    let blind = board.evaluate(at(7001));
    assert_eq!((blind.status, blind.as_of), (ServiceStatus::Unknown, Some(at(4000))));
    assert_eq!((blind.sessions, blind.backlog), (None, None));
    // A known failure takes precedence over missing information.
    board.record_probe("shard1", answers(false, ()), at(7002));
    assert_eq!(board.evaluate(at(7003)).status, ServiceStatus::Degraded);
}

#[test]
fn empty_board_stays_unknown() {
    let mut blind = StatusBoard::new(names("n", 0), names("g", 0), names("s", 0), BoardOptions::default());
    assert!((0..10).all(|second| blind.evaluate(at(second * 1000)).status == ServiceStatus::Unknown));
    // Observations of unknown components are ignored.
    blind.record_node("n1", Ok(0), at(9000));
    assert_eq!(blind.evaluate(at(9000)).as_of, None);
}

#[test]
fn large_session_drop_needs_reset() {
    let mut board = healthy_board(Rule::Full);
    let slowly = ServiceState {
        sessions: 99,
        ..HEALTHY
    };
    assert_eq!(
        observe_and_evaluate(&mut board, slowly, at(5000)).status,
        ServiceStatus::AllClear
    );
    let gone = ServiceState {
        sessions: 50,
        ..HEALTHY
    };
    for second in 6..100 {
        assert_eq!(
            observe_and_evaluate(&mut board, gone, at(second * 1000)).status,
            ServiceStatus::Degraded
        );
    }
    board.reset_baseline(at(99_000));
    assert_eq!(
        observe_and_evaluate(&mut board, gone, at(99_500)).status,
        ServiceStatus::Unknown
    );
    assert_eq!(
        observe_and_evaluate(&mut board, gone, at(101_500)).status,
        ServiceStatus::AllClear
    );
}

#[test]
fn detects_session_leak_but_tolerates_churn() {
    let crowd = |sessions| ServiceState { sessions, ..HEALTHY };
    let mut bled = board(Rule::Full);
    let mut gone = board(Rule::Full);
    for second in 0..3600 {
        let now = at(second * 1000);
        // One board loses 0.1 % of its sessions per second, the other 0.5 % per minute.
        let bleed = observe_and_evaluate(&mut bled, crowd(1000 - second.min(900)), now);
        match second {
            0..2 => {}
            2..=11 => assert_eq!(bleed.status, ServiceStatus::AllClear, "{second} s"),
            12.. => assert_eq!(bleed.status, ServiceStatus::Degraded, "{second} s: {bleed:?}"),
        }
        let slow = observe_and_evaluate(&mut gone, crowd(100_000 - second * 8), now);
        assert_eq!(
            slow.status == ServiceStatus::AllClear,
            second >= 2,
            "{second} s: {slow:?}"
        );
    }
    let before = gone.baseline_sessions().unwrap();
    assert!((71_000..72_500).contains(&before), "the baseline follows: {before}");
}

#[test]
fn restarted_page_uses_saved_baseline_or_reports_unknown() {
    let back = ServiceState { sessions: 0, ..HEALTHY };
    let mut known = board(Rule::Full);
    known.restore_baseline(healthy_board(Rule::Full).baseline_sessions());
    let mut unknown = board(Rule::Full);
    unknown.restore_baseline(None);
    for second in 0..10 {
        let now = at(second * 1000);
        let report = observe_and_evaluate(&mut known, back, now);
        assert_eq!(
            (report.status, report.baseline_sessions),
            (ServiceStatus::Degraded, 100),
            "no sessions are back"
        );
        assert_eq!(
            observe_and_evaluate(&mut unknown, HEALTHY, now).status,
            ServiceStatus::Unknown
        );
    }
    observe_and_evaluate(&mut known, HEALTHY, at(10_000));
    assert_eq!(
        observe_and_evaluate(&mut known, HEALTHY, at(12_000)).status,
        ServiceStatus::AllClear
    );
    assert_eq!(
        unknown.reset_baseline(at(20_000)),
        None,
        "a reset fails while gateways are silent"
    );
    observe(&mut unknown, HEALTHY, at(20_000));
    assert_eq!(unknown.reset_baseline(at(20_000)), Some(100));
    observe_and_evaluate(&mut unknown, HEALTHY, at(20_000));
    assert_eq!(
        observe_and_evaluate(&mut unknown, HEALTHY, at(22_000)).status,
        ServiceStatus::AllClear
    );
}

#[test]
fn processes_only_page_ignores_sessions_and_backlog() {
    let recovering = ServiceState {
        sessions: 0,
        backlog: 1200,
        ..HEALTHY
    };
    let status = |rule| observe_and_evaluate(&mut healthy_board(rule), recovering, at(5000)).status;
    assert_eq!(status(Rule::Full), ServiceStatus::Degraded);
    assert_eq!(status(Rule::ProcessesOnly), ServiceStatus::AllClear);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// For any states and polling times, an all-clear implies a recent and healthy observation.
    #[test]
    fn all_clear_implies_recent_healthy_observation(
        steps in proptest::collection::vec((1_u64..2500, any::<bool>(), 0_u8..12, 90_u64..101, 0_u64..8), 1..80),
    ) {
        let mut board = board(Rule::Full);
        let (mut now, mut seen): (Duration, Option<(Duration, ServiceState)>) = (Duration::ZERO, None);
        for (later, polls, broken, sessions, backlog) in steps {
            now += at(later);
            let state = ServiceState { nodes: broken != 0, gateways: broken != 1, probes: broken != 2, sessions, backlog };
            if polls {
                observe(&mut board, state, now);
                seen = Some((now, state));
            }
            let before = board.evaluate(now);
            if before.status == ServiceStatus::AllClear {
                let (when, state) = seen.expect("there was an observation");
                prop_assert!(now - when <= at(3000));
                prop_assert!(state.nodes && state.gateways && state.probes && state.backlog <= 5, "{state:?}");
                prop_assert!(state.sessions >= before.baseline_sessions * 99 / 100);
            }
            prop_assert!(before.status == ServiceStatus::AllClear || !before.reasons.is_empty());
        }
    }
}
