//! Checks that a node that served before the first fault serves again after the last heal.
//!
//! Clients fail over to other nodes, so service-wide metrics do not show a node that came back broken.

use std::collections::BTreeMap;

use firedrill_core::history::{ErrorCode, HarnessKind, PathKind, Phase, ReplicaRead, TrafficChecked};

use super::paths;
use crate::{
    checks::{CheckAccumulator, Checker, Policy, describe},
    window::{CopyDefect, History, NodeResult, NodeState, SystemView, judge_traffic, node_results},
};

pub(crate) struct NodeRecovery;

impl Checker for NodeRecovery {
    fn name(&self) -> &'static str {
        "node-recovery"
    }

    fn description(&self) -> &'static str {
        "every node of an external system that served before the first fault, or was added, serves after the last heal and still takes each kind of traffic"
    }

    fn policy(&self) -> Policy {
        Policy {
            mandatory: true,
            depends_on_speed: true,
            ..Policy::default()
        }
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no load was sent to the nodes of an external system after the last heal");
        check_replicas(history, system, tally);
        check_copies(history, system, tally);
        check_traffic(history, system, tally);
        let results = node_results(history, system);
        if results.iter().any(|it| it.state != NodeState::NotChecked) {
            paths::check(history, system, PathKind::BetweenNodes, tally);
            paths::check(history, system, PathKind::IntoStorage, tally);
        }
        paths::check(history, system, PathKind::AsSent, tally);
        let none_serving = results.iter().all(|it| it.state != NodeState::Serving);
        let mut planned = history.plan().systems.iter();
        let ready_over_http = planned.any(|it| it.name == system.name && it.ready_over_http);
        let membership = history.membership_at(&system.name, history.ended);
        let joined = |node: &str| membership.get(node) == Some(&true);
        for node in membership.keys().copied().filter(|node| joined(node)) {
            let judged = |it: &NodeResult| {
                it.node == node && matches!(it.state, NodeState::Serving | NodeState::Degraded | NodeState::Broken)
            };
            if results.iter().any(judged) || history.plan().expect.is_standby(&system.name, node) {
                continue;
            }
            if reports_replica(history, system, node) {
                tally.add_assertions(1);
            } else {
                tally.inconclusive(|| {
                    format!("{node} was added, but at the end it neither served nor reported an up-to-date replica; list it in `expect.standby_nodes` if that is normal")
                });
            }
        }
        for result in results {
            let (node, sent, errors) = (result.node.as_str(), result.at_end.sent, result.at_end.errors);
            if history.plan().expect.is_standby(&system.name, node) {
                continue;
            }
            let before = if joined(node) {
                "was added"
            } else {
                "served in the steady state"
            };
            let error = result.last_error.as_deref().unwrap_or_default();
            if let Some(fault) = &result.still_down_at {
                tally.inconclusive(|| {
                    format!("{node} was still failing when fault {fault} began, although earlier faults were healed; it is broken, or needs more time between the steps")
                });
            }
            match result.state {
                NodeState::Serving => tally.add_assertions(1),
                // An overloaded host looks the same. A service that makes no progress at all violates `liveness`.
                NodeState::Broken if none_serving && ErrorCode::of(error) == Some(ErrorCode::Deadline) => tally.inconclusive(|| {
                    format!("requests to {node} still timed out at the end and no other node was healthy; rule out an overloaded host")
                }),
                NodeState::Broken => {
                    tally.add_assertions(1);
                    tally.violated(history.load_end(), || {
                        format!("{node} {before}, but failed {errors} of its last {sent} requests with no fault active ({error}){}", describe::why_not_recovered(history, system, Some(node)))
                    });
                }
                NodeState::Unverified => tally.inconclusive(|| {
                    format!("{node} got only {sent} requests after the last heal; raise the rate or `settle.stable_for`")
                }),
                NodeState::Replaced | NodeState::NotServing if may_be_broken(&result, ready_over_http) => tally.inconclusive(|| {
                    format!("{node} refused requests at the end ({error}); list it in `expect.standby_nodes` if that is normal, or make `ready` wait until it serves")
                }),
                NodeState::Replaced
                | NodeState::Degraded
                | NodeState::NotServing
                | NodeState::Removed
                | NodeState::NotChecked => {}
            }
        }
    }
}

/// Reports each node that saw a replica out of sync for the whole second half of a settle phase that timed out. A
/// missing status or a brief lag proves nothing, and only makes the run inconclusive.
fn check_replicas(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let settle = history.phases.start(Phase::Settle);
    let Some(settle) = settle.filter(|_| history.has_event(HarnessKind::NotInSync)) else {
        return;
    };
    let end = history.load_end();
    let window = settle.plus(end.since(settle) / 2)..=end;
    let mut lags = BTreeMap::new();
    for sample in system.observed.iter().filter(|it| window.contains(&it.at)) {
        if let Some(status) = &sample.status {
            *lags.entry(&sample.node).or_insert(true) &= status.groups.iter().any(|it| it.in_sync == Some(false));
        }
    }
    lags.retain(|node, lags| *lags && !history.plan().expect.is_standby(&system.name, node));
    for node in lags.keys() {
        tally.add_assertions(1);
        tally.violated(end, || {
            let deadline = describe::why_not_recovered(history, system, None);
            format!("{node} kept reporting that it, or a replica that follows it, is not in sync, with no fault active{deadline}")
        });
    }
}

/// Reports each kind of traffic that a serving node refused or mishandled after the load.
fn check_traffic(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    let Some(checked) = system.events::<TrafficChecked>().next() else {
        return;
    };
    tally.add_assertions(checked.working);
    let verdicts = judge_traffic(history, system);
    if let Some(refused) = verdicts.unexplained.first() {
        tally.inconclusive(|| {
            let (node, class) = (refused.node.as_deref().unwrap_or_default(), refused.class.name());
            format!(
                "after the load, {node} refuses a `{class}` ({}), and too few nodes got one before the first fault to show \
                 whether that is normal; raise the rate or `steady_state.for`, or list the node in `expect.standby_nodes`",
                refused.error
            )
        });
    }
    for broken in verdicts.broken {
        tally.add_assertions(1);
        tally.violated(checked.at, || {
            let key = if broken.key.is_empty() {
                String::new()
            } else {
                format!(" to {}", broken.key)
            };
            let node = broken
                .node
                .as_ref()
                .map(|it| format!(" through {it}"))
                .unwrap_or_default();
            format!(
                "after the load, a `{}`{key}{node} still does not work ({})",
                broken.class.name(),
                broken.error
            )
        });
    }
    if checked.undecided > 0 {
        tally.inconclusive(|| {
            format!(
                "{} pairs of a node and a kind of traffic could not be checked after the load: the system did not \
                 answer, or was too slow; see the nodes' logs",
                checked.undecided
            )
        });
    }
}

/// Reports each node whose copy of a log differs from the final read. A standby may refuse to be read.
fn check_copies(history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
    for read in system.events::<ReplicaRead>() {
        let (node, log) = (&read.node, &read.log);
        if let Some(error) = &read.error {
            if history.plan().expect.is_standby(&system.name, node) {
                tally.warn(|| {
                    format!(
                        "the copy on the standby {node} was not checked: {log} could not be read through it ({error})"
                    )
                });
            } else {
                tally.inconclusive(|| format!("{log} could not be read through {node} after the load ({error}); list the node in `expect.standby_nodes` if that is normal"));
            }
            continue;
        }
        tally.add_assertions(1);
        let Some(defect) = system.defect_of(read) else { continue };
        tally.violated(read.at, || {
            let message = |id| describe::message_by_id(system, id);
            let defect = match defect {
                CopyDefect::Missing { first, count } => {
                    format!(
                        "lacks {count} acknowledged writes that another node has, such as {}",
                        describe::message(&first)
                    )
                }
                CopyDefect::MissingMarkers(count) => {
                    format!(
                        "lacks {count} messages that were acknowledged after the last heal, and that the final read has"
                    )
                }
                CopyDefect::MisplacedMarker(error) => {
                    format!("shows that a message from after the last heal was {error}")
                }
                CopyDefect::Foreign(Some(id)) => format!("has {}, which was not written to this log", message(id)),
                CopyDefect::Foreign(None) => "has an entry that no client wrote".to_owned(),
                CopyDefect::Duplicate(id) => format!("has {} more often than the final read", message(id)),
                CopyDefect::Aborted(id) => format!("has {}, although every attempt to write it failed", message(id)),
                CopyDefect::Reordered => "is in another order than the final read".to_owned(),
            };
            format!("after the load, a read of {log} through {node} {defect}")
        });
    }
}

/// Returns whether the last status of `node` before the end of the load shows a replica that is not known to lag.
fn reports_replica(history: &History, system: &SystemView, node: &str) -> bool {
    let mut samples = system.observed.iter().rev();
    let last = samples.find(|it| it.node == node && it.at <= history.load_end());
    let groups = last.and_then(|it| it.status.as_ref()).map_or(&[][..], |it| &it.groups);
    !groups.is_empty() && groups.iter().all(|it| it.in_sync != Some(false))
}

/// Returns whether a node that speaks the load's protocol still fails health checks. A standby and a broken node both do.
fn may_be_broken(result: &NodeResult, ready_over_http: bool) -> bool {
    let answered = ready_over_http
        || matches!(
            result.last_error.as_deref().and_then(ErrorCode::of),
            Some(ErrorCode::Status(_))
        );
    result.health_checks.errors > 0 && result.at_end.errors > 0 && (answered || result.state == NodeState::Replaced)
}
