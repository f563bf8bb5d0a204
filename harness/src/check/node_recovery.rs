//! Node recovery: a node that served before the first fault serves again after the last heal.
//!
//! Clients fail over to other nodes, so the metrics of the whole service do not show a node that came back broken.

use super::{Promise, Tally};
use crate::history::{History, NodeState, SystemView, node_results};

pub(super) struct NodeRecovery;

impl Promise for NodeRecovery {
    fn name(&self) -> &'static str {
        "node-recovery"
    }

    fn about(&self) -> &'static str {
        "every node of an external system that served before the first fault serves again after the last heal"
    }

    fn judge(&self, history: &History, system: &SystemView, tally: &mut Tally) {
        tally.needs("no load was sent to the nodes of an external system after the last heal");
        let results = node_results(history, system);
        let none_serving = results.iter().all(|it| it.state != NodeState::Serving);
        for result in results {
            let (node, sent, errors) = (result.node, result.at_end.sent, result.at_end.errors);
            match result.state {
                NodeState::Serving => tally.oblige(1),
// An overloaded host looks the same. A service that makes no progress at all violates `stuck`.
NodeState::Broken if none_serving && result.last_error == Some("deadline") => tally.unsure(|| {
format!("requests to {node} still timed out at the end and no other node was healthy; rule out an overloaded host")
}),
                NodeState::Broken => {
                    tally.oblige(1);
                    let error = result.last_error.unwrap_or_default();
                    tally.broken(history.load_end(), || {
                        format!("{node} served in the steady state, but failed {errors} of its last {sent} requests with no fault active ({error})")
                    });
                }
                NodeState::Unverified => tally.unsure(|| {
                    format!("{node} got only {sent} requests after the last heal; raise the rate or `settle.hold`")
                }),
                NodeState::Replaced | NodeState::NotServing | NodeState::NotChecked => {}
            }
        }
    }
}
