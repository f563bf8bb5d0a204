//! Tests of the status board.

use std::{collections::BTreeSet, time::Duration};

use firedrill_proto::chat::v1::{
    GetStatusResponse,
    ServiceHealth::{self, AllClear, Degraded, Down, Unknown},
};
use proptest::prelude::*;

use super::*;
use crate::client::CallError;

const fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn names(prefix: &str, count: u32) -> BTreeSet<String> {
    (1..=count).map(|i| format!("{prefix}{i}")).collect()
}

const OPTIONS: BoardOptions = BoardOptions {
    processes_only: false,
    fresh_for: at(3000),
    backlog_threshold: 5,
    hold: at(2000),
};

fn board() -> StatusBoard {
    StatusBoard::new(names("n", 3), names("gw", 2), names("shard", 2), OPTIONS)
}

fn answers<T>(is: bool, value: T) -> Result<T, CallError> {
    is.then_some(value)
        .ok_or_else(|| CallError::NotSent("refused".to_owned()))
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

fn report(board: &mut StatusBoard, state: ServiceState, ms: u64) -> GetStatusResponse {
    observe(board, state, at(ms));
    board.evaluate(at(ms))
}

fn health(board: &mut StatusBoard, state: ServiceState, ms: u64) -> ServiceHealth {
    report(board, state, ms).health()
}

fn with(change: impl FnOnce(&mut ServiceState)) -> ServiceState {
    let mut state = HEALTHY;
    change(&mut state);
    state
}

/// Returns a board that reported an all-clear, most recently at 4 s.
fn healthy_board() -> StatusBoard {
    let mut board = board();
    for second in 0..5 {
        report(&mut board, HEALTHY, second * 1000);
    }
    board
}

#[test]
fn all_clear_needs_observations_and_hold_period() {
    let mut board = board();
    assert_eq!(board.evaluate(at(0)).health(), Unknown, "no observations yet");
    let first = report(&mut board, HEALTHY, 0);
    assert_eq!(first.health(), Unknown);
    assert!(first.reasons[0].contains("of the required 2000 ms"), "{first:?}");
    assert_eq!(health(&mut board, HEALTHY, 1999), Unknown);
    let clear = report(&mut board, HEALTHY, 2000);
    assert_eq!(
        (clear.health(), clear.sessions, clear.backlog),
        (AllClear, Some(100), Some(2))
    );
    assert!(clear.reasons.is_empty());
}

#[test]
fn each_failure_revokes_all_clear_with_a_reason() {
    let wrong = [
        (with(|it| it.nodes = false), Degraded, "node n1"),
        (with(|it| it.gateways = false), Degraded, "gateway gw1"),
        (with(|it| it.probes = false), Down, "part shard1"),
        (with(|it| it.sessions = 98), Degraded, "98 of 100 sessions"),
        (with(|it| it.backlog = 6), Degraded, "6 entries"),
    ];
    for (state, expected, expected_reason) in wrong {
        let mut board = healthy_board();
        let found = report(&mut board, state, 5000);
        assert_eq!(found.health(), expected, "{found:?}");
        assert!(
            found.reasons.iter().any(|reason| reason.contains(expected_reason)),
            "{found:?}"
        );
        // The all-clear returns only after the hold period.
        assert_eq!(health(&mut board, HEALTHY, 5100), Unknown);
        assert_eq!(health(&mut board, HEALTHY, 7100), AllClear);
    }
}

#[test]
fn old_observations_become_unknown() {
    let mut board = healthy_board();
    assert_eq!(board.evaluate(at(7000)).health(), AllClear);
    let blind = board.evaluate(at(7001));
    assert_eq!((blind.health(), blind.age_ms), (Unknown, Some(3001)));
    assert_eq!((blind.sessions, blind.backlog), (None, None));
    // A known failure takes precedence over missing information.
    board.record_probe("shard1", answers(false, ()), at(7002));
    assert_eq!(board.evaluate(at(7003)).health(), Degraded);
}

#[test]
fn empty_board_stays_unknown() {
    let mut blind = StatusBoard::new(names("n", 0), names("g", 0), names("s", 0), OPTIONS);
    assert!((0..10).all(|second| blind.evaluate(at(second * 1000)).health() == Unknown));
    // Observations of unknown components are ignored.
    blind.record_node("n1", Ok(0), at(9000));
    assert_eq!(blind.evaluate(at(9000)).age_ms, None);
}

#[test]
fn large_session_drop_is_never_accepted() {
    let mut board = healthy_board();
    let slowly = with(|it| it.sessions = 99);
    assert_eq!(health(&mut board, slowly, 5000), AllClear);
    let gone = with(|it| it.sessions = 50);
    for second in 6..100 {
        assert_eq!(health(&mut board, gone, second * 1000), Degraded);
    }
}

#[test]
fn detects_session_leak_but_tolerates_churn() {
    let crowd = |sessions| ServiceState { sessions, ..HEALTHY };
    let mut bled = board();
    let mut gone = board();
    for second in 0..3600 {
        let now = second * 1000;
        // One board loses 0.1 % of its sessions per second, the other 0.5 % per minute.
        let bleed = report(&mut bled, crowd(1000 - second.min(900)), now);
        match second {
            0..2 => {}
            2..=11 => assert_eq!(bleed.health(), AllClear, "{second} s"),
            12.. => assert_eq!(bleed.health(), Degraded, "{second} s: {bleed:?}"),
        }
        let slow = report(&mut gone, crowd(100_000 - second * 8), now);
        assert_eq!(slow.health() == AllClear, second >= 2, "{second} s: {slow:?}");
    }
    let before = gone.baseline_sessions().unwrap();
    assert!((71_000..72_500).contains(&before), "the baseline follows: {before}");
}

#[test]
fn restarted_page_uses_saved_baseline_or_reports_unknown() {
    let back = with(|it| it.sessions = 0);
    let mut known = board();
    known.restore_baseline(healthy_board().baseline_sessions());
    let mut unknown = board();
    unknown.restore_baseline(None);
    for second in 0..10 {
        let now = second * 1000;
        let found = report(&mut known, back, now);
        assert_eq!(
            (found.health(), found.baseline_sessions),
            (Degraded, 100),
            "no sessions are back"
        );
        assert_eq!(health(&mut unknown, HEALTHY, now), Unknown);
    }
    report(&mut known, HEALTHY, 10_000);
    assert_eq!(health(&mut known, HEALTHY, 12_000), AllClear);
}

#[test]
fn processes_only_page_ignores_sessions_and_backlog() {
    let recovering = with(|it| (it.sessions, it.backlog) = (0, 1200));
    let options = BoardOptions {
        processes_only: true,
        ..OPTIONS
    };
    let mut board = StatusBoard::new(names("n", 3), names("gw", 2), names("shard", 2), options);
    assert_eq!(health(&mut board, HEALTHY, 0), AllClear);
    assert_eq!(health(&mut board, recovering, 1000), AllClear);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// For any states and polling times, an all-clear implies a recent and healthy observation.
    #[test]
    fn all_clear_implies_recent_healthy_observation(
        steps in proptest::collection::vec((1_u64..2500, any::<bool>(), 0_u8..12, 90_u64..101, 0_u64..8), 1..80),
    ) {
        let mut board = board();
        let (mut now, mut seen): (Duration, Option<(Duration, ServiceState)>) = (Duration::ZERO, None);
        for (later, polls, broken, sessions, backlog) in steps {
            now += at(later);
            let state = ServiceState { nodes: broken != 0, gateways: broken != 1, probes: broken != 2, sessions, backlog };
            if polls {
                observe(&mut board, state, now);
                seen = Some((now, state));
            }
            let before = board.evaluate(now);
            if before.health() == AllClear {
                let (when, state) = seen.expect("there was an observation");
                prop_assert!(now - when <= at(3000));
                prop_assert!(state.nodes && state.gateways && state.probes && state.backlog <= 5, "{state:?}");
                prop_assert!(state.sessions >= before.baseline_sessions * 99 / 100);
            }
            prop_assert!(before.health() == AllClear || !before.reasons.is_empty());
        }
    }
}
