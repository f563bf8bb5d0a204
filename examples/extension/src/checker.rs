//! The `position-reuse` check. Stream consumers resume after the last ID they saw, so they skip an entry that reuses it.

use std::collections::BTreeMap;

use firedrill::{
    check::{CheckAccumulator, Checker},
    history::{History, SystemView},
};

firedrill::check::register_checker!(PositionReuse);

struct PositionReuse;

impl Checker for PositionReuse {
    fn name(&self) -> &'static str {
        "position-reuse"
    }

    fn description(&self) -> &'static str {
        "no two items are acknowledged at the same position of a log"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no acknowledgement reported a position");
        let mut owners = BTreeMap::new();
        for item in system.items.values() {
            let (id, log) = (item.item, &item.log);
            for &(position, at) in &item.positions {
                tally.add_assertions(1);
                let owner = *owners.entry((log, position)).or_insert(id);
                if owner != id {
                    tally.violated(at, || {
                        format!("items {owner} and {id} were both acknowledged at {log}/{position}")
                    });
                }
            }
        }
    }
}
