//! Checks that a message that was read or delivered once, acknowledged or not, is still in the final read (monotonic
//! reads: Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994).

use firedrill_core::{
    base::LookupMap,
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
        let reads = system.final_reads();
        let delivered = system.delivered.iter();
        let delivered = delivered.filter_map(|it| Some((it.log.as_str(), it.item?, it.at, Some((it.user, it.device)))));
        let read = system.reads.iter().flat_map(|read| {
            let items = read.items.iter();
            items.filter_map(|it| Some((read.log.as_str(), it.item?, read.ended, None)))
        });
        // Whether each item is in the final read of a log, and whether it has been checked.
        let mut known: LookupMap<(u64, &str), (bool, bool)> = LookupMap::default();
        for (log, read) in &reads {
            known.extend(
                read.items
                    .iter()
                    .filter_map(|it| Some(((it.item?, *log), (true, false)))),
            );
        }
        for (log, item, at, device) in delivered.chain(read) {
            let (is_stored, is_checked) = known.entry((item, log)).or_default();
            if std::mem::replace(is_checked, true) {
                continue;
            }
            // A key holds only its last value.
            let Some(read) = reads.get(log).filter(|r| r.began >= at && !log.starts_with("k:")) else {
                continue;
            };
            tally.add_assertions(1);
            if !*is_stored {
                tally.violated(at, || {
                    let delivered = |(user, device)| format!("delivered to {}", describe::device(user, device));
                    let how = device.map_or_else(|| "read".to_owned(), delivered);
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
