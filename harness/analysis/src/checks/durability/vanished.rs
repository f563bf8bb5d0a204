//! Checks that a message that was read or delivered once, acknowledged or not, is still in the final read (monotonic
//! reads: Terry et al., Session Guarantees for Weakly Consistent Replicated Data, 1994).

use firedrill_core::base::{IdSet, LookupMap, Nanos};

use crate::{
    checks::{CheckAccumulator, Checker, Policy, Requirement, Review, describe},
    window::{Arrival, Device, History, Name, StoredRead, SystemView},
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

    /// Checks the items that only a read has shown, each at its first read of a log.
    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was observed before a complete read");
        let finals = FinalReads::of(system);
        let mut checked: LookupMap<u32, IdSet> = LookupMap::default();
        for read in system.reads.iter().filter(|it| finals.begin_after(&it.log, it.ended)) {
            let checked = checked.entry(read.log.id()).or_default();
            for item in read.ids().filter(|item| checked.insert(*item)) {
                let mut arrivals = system.arrivals_of_id(item).into_iter();
                if !arrivals.any(|it| *it.log == read.log && finals.begin_after(it.log, it.at)) {
                    finals.check(
                        item,
                        &read.log,
                        system.item(item).map(|it| it.log),
                        (read.ended, None),
                        tally,
                    );
                }
            }
        }
    }

    /// Checks each delivered item once per log, at its first delivery.
    fn review<'a>(&self, _: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let finals = Some(FinalReads::of(system)).filter(|it| !it.by_log.is_empty())?;
        Some(Review::of_arrivals(
            Vec::<Arrival<'a>>::new(),
            move |firsts, item, tally| {
                firsts.clear();
                firsts.extend(item.arrivals.iter().filter(|it| finals.begin_after(it.log, it.at)));
                firsts.sort_by_key(|it| (it.log.id(), it.at));
                firsts.dedup_by_key(|it| it.log.id());
                for it in firsts {
                    finals.check(it.item, it.log, item.written_to, (it.at, Some(it.device)), tally);
                }
            },
            |_, _| {},
        ))
    }
}

/// The final reads of one system.
struct FinalReads<'a> {
    system: &'a SystemView,
    /// By [`Name::id`].
    by_log: LookupMap<u32, &'a StoredRead>,
}

impl<'a> FinalReads<'a> {
    fn of(system: &'a SystemView) -> Self {
        let by_log = system.final_reads().into_values().map(|it| (it.log.id(), it)).collect();
        Self { system, by_log }
    }

    /// Returns whether `log` has a final read that began no earlier than `at`.
    fn begin_after(&self, log: &Name, at: Nanos) -> bool {
        self.by_log.get(&log.id()).is_some_and(|read| at <= read.began)
    }

    /// Checks that the final read of `log` has `item`, which was seen there at the time `at`: on `device`, or else in a read.
    fn check(
        &self,
        item: u64,
        log: &Name,
        written_to: Option<&Name>,
        (at, device): (Nanos, Option<&Device>),
        tally: &mut CheckAccumulator,
    ) {
        let system = self.system;
        tally.add_assertions(1);
        let is_there = if written_to == Some(log) {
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
                    describe::timestamp(self.by_log[&log.id()].began)
                )
            });
        }
    }
}
