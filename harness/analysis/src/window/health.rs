//! Keeps the health checks of each node as changes: consecutive checks with the same result are one [`HealthPeriod`].
//!
//! For example, a node that is down for 15 s fails 150 checks and then passes one. That is two periods.

use std::collections::BTreeMap;

use firedrill_core::{base::Nanos, history::HealthCheck};

/// Consecutive health checks of one node that had the same result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPeriod {
    /// Why they failed. `None` if they passed.
    pub error: Option<String>,
    /// The number of checks.
    pub count: u64,
    /// When the first check ended.
    pub first_done: Nanos,
    /// When the latest check was sent.
    pub last_sent: Nanos,
}

/// The health checks of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    /// In the order recorded.
    pub periods: Vec<HealthPeriod>,
    /// When the latest check that passed was sent.
    last_success: Option<Nanos>,
    /// The send times of the latest failed checks, the earliest first.
    last_failures: [Option<Nanos>; super::node_requests::FAILURES_MIN],
}

impl NodeHealth {
    /// Returns whether the node failed its last three checks, and none of the three was sent before the time `from`.
    pub(super) fn keeps_failing(&self, from: Nanos) -> bool {
        self.last_failures[0] >= Some(from) && self.last_failures[0] > self.last_success
    }
}

pub(super) fn add_check(nodes: &mut BTreeMap<String, NodeHealth>, check: &HealthCheck) {
    let node = nodes.entry(check.node.clone()).or_default();
    match node.periods.last_mut() {
        Some(last) if last.error == check.error => {
            (last.count, last.last_sent) = (last.count + 1, last.last_sent.max(check.sent));
        }
        _ => node.periods.push(HealthPeriod {
            error: check.error.clone(),
            count: 1,
            first_done: check.done,
            last_sent: check.sent,
        }),
    }
    // Checks overlap, so they are not recorded in the order in which they were sent.
    let latest = if check.error.is_some() {
        &mut node.last_failures[0]
    } else {
        &mut node.last_success
    };
    *latest = Some(check.sent).max(*latest);
    node.last_failures.sort_unstable();
}

#[test]
fn failures_count_by_their_send_times() {
    let at = Nanos::from_millis;
    let health = |checks: &[(u64, bool)]| {
        let mut nodes = BTreeMap::new();
        for (done, &(sent, has_passed)) in (1000..).zip(checks) {
            let (system, node, error) = (
                "main".to_owned(),
                "n1".to_owned(),
                (!has_passed).then(|| "refused".to_owned()),
            );
            add_check(
                &mut nodes,
                &HealthCheck {
                    system,
                    node,
                    sent: at(sent),
                    done: at(done),
                    error,
                },
            );
        }
        nodes.remove("n1").unwrap()
    };
    let down = health(&[(10, true), (20, false), (40, false), (30, false)]);
    assert!(down.keeps_failing(at(20)) && !down.keeps_failing(at(21)));
    let periods = down.periods.iter().map(|it| (it.count, it.first_done, it.last_sent));
    assert_eq!(Vec::from_iter(periods), [(1, at(1000), at(10)), (3, at(1001), at(40))]);
    let timed_out_late = health(&[(25, true), (20, false), (30, false), (40, false)]);
    assert!(!timed_out_late.keeps_failing(at(0)));
}
