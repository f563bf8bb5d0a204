//! Checks that a message that was read or delivered once, acknowledged or not, is still in the final read (monotonic
//! reads: Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994).

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::Nanos,
    history::{History, SystemView},
};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct Vanished;

impl Checker for Vanished {
    fn name(&self) -> &'static str {
        "vanished"
    }

    fn description(&self) -> &'static str {
        "a message that was read or delivered once is in every later read"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed before a complete read");
        let stored: BTreeMap<&str, BTreeSet<u64>> = system
            .final_reads()
            .into_iter()
            .map(|(log, read)| (log, read.items.iter().filter_map(|i| i.item).collect()))
            .collect();
        let reads = system.final_reads();
        let mut seen: BTreeMap<(&str, u64), (Nanos, String)> = BTreeMap::new();
        for shown in &system.delivered {
            if let Some(item) = shown.item {
                seen.entry((&shown.log, item)).or_insert_with(|| {
                    (
                        shown.at,
                        format!("delivered to {}", describe::device(shown.user, shown.device)),
                    )
                });
            }
        }
        for read in &system.reads {
            for item in read.items.iter().filter_map(|i| i.item) {
                seen.entry((&read.log, item))
                    .or_insert_with(|| (read.ended, "read".to_owned()));
            }
        }
        for ((log, item), (at, how)) in seen {
            // A key holds only its last value.
            let Some(read) = reads.get(log).filter(|r| r.began >= at && !log.starts_with("k:")) else {
                continue;
            };
            tally.add_assertions(1);
            if !stored.get(log).is_some_and(|stored| stored.contains(&item)) {
                tally.violated(at, || {
                    let message = describe::message_by_id(system, item);
                    format!(
                        "{message} was {how} at {}, but is not in the complete read of {log} at {}",
                        describe::timestamp(at),
                        describe::timestamp(read.began)
                    )
                });
            }
        }
    }
}
