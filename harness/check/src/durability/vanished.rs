//! Checks that a message that was read or delivered once, acknowledged or not, is still in the final read (monotonic
//! reads: Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994).

use firedrill_core::{
    base::LookupMap,
    history::{History, ReadBack, SystemView},
};

use crate::{CheckAccumulator, Checker, describe, item_table::ItemTable};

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
        let reads: LookupMap<&str, (u32, &ReadBack)> =
            (0..).zip(reads).map(|(n, (log, read))| (log, (n, read))).collect();
        let mut known = Sightings {
            first: ItemTable::new(&system.items),
            others: LookupMap::default(),
        };
        for (read, chunk) in system.final_read_chunks() {
            if let Some((number, _)) = reads.get(read.log.as_str()) {
                for item in chunk.iter().filter_map(|it| it.item) {
                    known.of(item, *number).is_stored = true;
                }
            }
        }
        let delivered = system.delivered.iter();
        let delivered = delivered.filter_map(|it| Some((it.log.as_str(), it.item?, it.at, Some((it.user, it.device)))));
        let read = system.read_chunks().flat_map(|(read, chunk)| {
            let items = chunk.iter();
            items.filter_map(|it| Some((read.log.as_str(), it.item?, read.ended, None)))
        });
        for (log, item, at, device) in delivered.chain(read) {
            let Some((number, read)) = reads.get(log) else { continue };
            let Status { is_stored, is_checked } = known.of(item, *number);
            if read.began < at || std::mem::replace(is_checked, true) {
                continue;
            }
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

/// What is known about an item in one log.
#[derive(Clone, Copy, Default)]
struct Status {
    /// Whether it is in the final read.
    is_stored: bool,
    is_checked: bool,
}

/// The status of each item by the number of the log. A correct system shows an item in only one log.
struct Sightings<'a> {
    first: ItemTable<'a, Option<(u32, Status)>>,
    others: LookupMap<(u64, u32), Status>,
}

impl Sightings<'_> {
    fn of(&mut self, item: u64, log: u32) -> &mut Status {
        match self.first.get_mut(item).get_or_insert((log, Status::default())) {
            (first, status) if *first == log => status,
            _ => self.others.entry((item, log)).or_default(),
        }
    }
}
