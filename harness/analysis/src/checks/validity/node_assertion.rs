//! Checks the assertions that a system's authors have placed in its code with the Antithesis SDK.

use firedrill_core::history::NodeAssertions;

use crate::{
    checks::{CheckAccumulator, Checker},
    window::{History, SystemView},
};

pub(crate) struct NodeAssertion;

impl Checker for NodeAssertion {
    fn name(&self) -> &'static str {
        "node-assertion"
    }

    fn description(&self) -> &'static str {
        "no Antithesis SDK assertion in a node's own code fails"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no node reported an assertion");
        for report in system.events::<NodeAssertions>() {
            let (node, file) = (&report.node, format!("logs/{}/{}", report.system, report.file));
            tally.add_assertions(report.held + report.failed.len() as u64);
            for failure in &report.failed {
                tally.violated(report.at, || {
                    format!("an assertion failed in {node}: {failure}; see {file}")
                });
            }
            if let Some(why) = &report.unreadable {
                tally.inconclusive(|| format!("{file} may hide a failed assertion: {why}"));
            }
        }
    }
}
