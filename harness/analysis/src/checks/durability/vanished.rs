//! Checks that a message that was read or delivered once, acknowledged or not, is still in the final read (monotonic
//! reads: Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994).

use firedrill_core::base::{IdSet, LookupMap, Nanos};

use crate::{
    checks::{CheckAccumulator, Checker, Policy, Requirement, describe},
    window::{Device, History, Name, StoredRead, SystemView},
};

pub(crate) struct Vanished;

impl Checker for Vanished {
    fn name(&self) -> &'static str {
        "vanished"
    }

    fn description(&self) -> &'static str {
        "a message that was read or delivered once is in every later read"
    }

    fn policy(&self) -> Policy {
        Requirement::NoLoss.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed before a complete read");
        let finals: LookupMap<u32, &StoredRead> =
            system.final_reads().into_values().map(|it| (it.log.id(), it)).collect();
        if finals.is_empty() {
            return;
        }
        let is_before_final = |log: &Name, at| finals.get(&log.id()).is_some_and(|read| at <= read.began);
        let mut check = |item, log: &Name, own: Option<&Name>, at: Nanos, device: Option<&Device>| {
            tally.add_assertions(1);
            let is_there = if own == Some(log) {
                system.is_stored(item)
            } else {
                system.is_misplaced(item, log)
            };
            if !is_there && system.item(item).is_none_or(|it| system.is_promised(&it)) {
                tally.violated(at, || {
                    let delivered = |it: &Device| format!("delivered to {}", describe::device(it.user, it.device));
                    let how = device.map_or_else(|| "read".to_owned(), delivered);
                    let message = describe::message_by_id(system, item);
                    format!(
                        "{message} was {how} at {}, but is not in the complete read of {log} at {}",
                        describe::timestamp(at),
                        describe::timestamp(finals[&log.id()].began)
                    )
                });
            }
        };
        // Each item is checked once per log, at its first delivery or else its first read.
        let mut firsts = Vec::new();
        system.for_each_arrived_item(|arrivals, own| {
            firsts.clear();
            firsts.extend(arrivals.iter().filter(|it| is_before_final(it.log, it.at)).copied());
            firsts.sort_by_key(|it| (it.log.id(), it.at));
            firsts.dedup_by_key(|it| it.log.id());
            firsts
                .iter()
                .for_each(|it| check(it.item, it.log, own, it.at, Some(it.device)));
        });
        let mut checked: LookupMap<u32, IdSet> = LookupMap::default();
        for read in system.reads.iter().filter(|it| is_before_final(&it.log, it.ended)) {
            let checked = checked.entry(read.log.id()).or_default();
            for item in read.ids().filter(|item| checked.insert(*item)) {
                let mut arrivals = system.arrivals_of_id(item).into_iter();
                if !arrivals.any(|it| *it.log == read.log && is_before_final(it.log, it.at)) {
                    check(item, &read.log, system.item(item).map(|it| it.log), read.ended, None);
                }
            }
        }
    }
}
