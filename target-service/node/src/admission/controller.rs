//! The admission controller for client calls. It combines the capacity model, the queues, their limits and deadlines.

use std::time::Duration;

use super::{
    bound::QueueLimit,
    class::Class,
    counters::Counters,
    deadline::Deadlines,
    queue::{Entry, Queue},
    server::Server,
    settings::{Capacity, Protections},
};

/// Maximum queueing delay before calls are rejected.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Why a call was shed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShedReason {
    /// The queue is full. Holds the amount of queued work.
    Full(Duration),
    /// The call would miss its deadline. Holds the expected wait.
    TooLate(Duration),
}

/// A call that was shed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shed<T> {
    pub(crate) work: T,
    pub(crate) class: Class,
    pub(crate) reason: ShedReason,
    /// Suggested retry delay.
    pub(crate) retry_after: Duration,
}

/// A dequeued call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Dequeued<T> {
    /// Execute it now.
    Serve(T),
    /// Its deadline has passed, so it must not be executed.
    Expired(T),
}

/// Queues and sheds client calls.
#[derive(Debug)]
pub(crate) struct AdmissionController<T> {
    server: Server,
    queue: Queue<T>,
    bound: QueueLimit,
    deadlines: Deadlines,
    times: [Duration; Class::COUNT],
    counters: Counters,
}

impl<T> AdmissionController<T> {
    /// Creates a controller for a node with the given capacity.
    pub(crate) fn new(capacity: &Capacity, protections: &Protections) -> Self {
        let server = Server::new(capacity.per_second);
        Self {
            server,
            queue: Queue::new(protections.priorities),
            bound: QueueLimit::new(protections.admission.then_some(WAIT_MAX), capacity.queue_calls),
            deadlines: Deadlines::new(protections.deadlines),
            times: Class::ALL.map(|class| server.time_for(class.cost_percent())),
            counters: Counters::default(),
        }
    }

    /// Enqueues a call. Returns the calls shed as a result, often including this one.
    pub(crate) fn offer(&mut self, class: Class, deadline: Option<Duration>, work: T, now: Duration) -> Vec<Shed<T>> {
        let time = self.times[class.index()];
        let wait = self.server.busy(now) + self.queue.wait(class, time);
        if self.bound.limits_wait() && self.deadlines.will_pass(deadline, now, wait) {
            self.counters.get_mut(class).shed += 1;
            let retry_after = self.bound.retry_after(self.queue.work());
            let reason = ShedReason::TooLate(wait);
            return vec![Shed {
                work,
                class,
                reason,
                retry_after,
            }];
        }
        self.queue.push(Entry {
            class,
            time,
            deadline,
            work,
        });
        let mut shed = Vec::new();
        while self
            .bound
            .exceeded(self.queue.len(), self.server.busy(now) + self.queue.limited_work())
        {
            let queued_work = self.queue.work();
            let Some(entry) = self.queue.shed() else { break };
            self.counters.get_mut(entry.class).shed += 1;
            shed.push(Shed {
                work: entry.work,
                class: entry.class,
                reason: ShedReason::Full(queued_work),
                retry_after: self.bound.retry_after(queued_work),
            });
        }
        shed
    }

    /// Dequeues the next call if the node has capacity for it.
    pub(crate) fn next(&mut self, now: Duration) -> Option<Dequeued<T>> {
        if !self.server.busy(now).is_zero() {
            return None;
        }
        let entry = self.queue.pop()?;
        if self.deadlines.passed(entry.deadline, now) {
            self.counters.get_mut(entry.class).expired += 1;
            return Some(Dequeued::Expired(entry.work));
        }
        self.server.assign(entry.time, now);
        self.counters.get_mut(entry.class).served += 1;
        Some(Dequeued::Serve(entry.work))
    }

    /// Returns when the next queued call can be served.
    pub(crate) fn due_at(&self) -> Option<Duration> {
        (self.queue.len() > 0).then(|| self.server.free_at())
    }

    /// Removes and returns all queued calls.
    pub(crate) fn drain(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.queue.pop())
            .map(|entry| entry.work)
            .collect()
    }

    /// Returns the time needed to serve all queued calls.
    pub(crate) fn work(&self) -> Duration {
        self.queue.work()
    }

    /// Returns each class's outcome counts and queue length.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Class, super::counters::Count, usize)> {
        let counts = Class::ALL.into_iter().map(|class| (class, self.counters.get(class)));
        counts.map(|(class, count)| (class, count, self.queue.len_of(class)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn capacity(per_second: u32) -> Capacity {
        Capacity {
            per_second,
            queue_calls: 4096,
        }
    }

    /// Offers `rate` sends per second, each with the given `timeout`. Returns how many were served in time, how many
    /// were served late, and the longest wait for a rejection.
    fn flood(
        controller: &mut AdmissionController<Duration>,
        rate: u64,
        timeout: Duration,
        duration: Duration,
    ) -> (u64, u64, Duration) {
        let (mut now, mut good, mut late, mut slowest) = (Duration::ZERO, 0, 0, Duration::ZERO);
        let gap = Duration::from_secs(1) / u32::try_from(rate).unwrap();
        let mut next_offer = Duration::ZERO;
        while now < duration {
            now = controller
                .due_at()
                .map_or(next_offer, |due| due.clamp(now, next_offer.max(now)));
            if next_offer <= now {
                let shed = controller.offer(Class::Send, Some(next_offer + timeout), next_offer, now);
                slowest = shed
                    .iter()
                    .map(|it| now - it.work)
                    .max()
                    .unwrap_or_default()
                    .max(slowest);
                next_offer += gap;
            }
            while let Some(next) = controller.next(now) {
                match next {
                    Dequeued::Serve(offered_at) if now <= offered_at + timeout => good += 1,
                    Dequeued::Serve(_) => late += 1,
                    Dequeued::Expired(offered_at) => slowest = slowest.max(now - offered_at),
                }
            }
        }
        (good, late, slowest)
    }

    #[test]
    fn goodput_holds_at_three_times_capacity() {
        let mut controller = AdmissionController::new(&capacity(1000), &Protections::default());
        let (good, late, slowest) = flood(&mut controller, 3000, 300 * MS, Duration::from_secs(10));
        assert!(good >= 9900 && late == 0, "{good} in time, {late} late");
        assert!(slowest <= MS, "a refusal took {slowest:?}");
    }

    #[test]
    fn goodput_collapses_without_protections() {
        let off = Protections {
            deadlines: false,
            priorities: false,
            admission: false,
            ..Protections::default()
        };
        let mut controller = AdmissionController::new(&capacity(1000), &off);
        let (good, late, _) = flood(&mut controller, 3000, 300 * MS, Duration::from_secs(10));
        assert!(good < 1000 && late > 8000, "{good} in time, {late} late");
    }

    #[test]
    fn deadlines_alone_prevent_wasted_work() {
        let only = Protections {
            priorities: false,
            admission: false,
            ..Protections::default()
        };
        let mut controller = AdmissionController::new(&capacity(1000), &only);
        let (good, late, slowest) = flood(&mut controller, 3000, 300 * MS, Duration::from_secs(10));
        assert!(good >= 9900 && late == 0, "{good} in time, {late} late");
        assert!(slowest >= 300 * MS, "rejected callers are told only at their deadline");
    }

    #[test]
    fn waiting_sign_up_does_not_displace_messages() {
        // A send takes 20 ms and a sign-up 40 ms, of the 100 ms that a call may wait.
        let mut controller = AdmissionController::new(&capacity(50), &Protections::default());
        let now = 1000 * MS;
        controller.offer(Class::SignUp, None, (), now);
        assert_eq!(controller.next(now), Some(Dequeued::Serve(())));
        let classes = [
            Class::SignUp,
            Class::Send,
            Class::Send,
            Class::Send,
            Class::SignUp,
            Class::Send,
        ];
        let shed = classes.map(|class| controller.offer(class, None, (), now).len());
        assert_eq!(shed, [0, 0, 0, 0, 1, 1]);
    }

    #[test]
    fn unlimited_capacity_never_queues() {
        let mut controller = AdmissionController::new(&capacity(0), &Protections::default());
        for n in 0..1000 {
            assert!(controller.offer(Class::SignUp, None, n, MS).is_empty());
            assert_eq!(controller.next(MS), Some(Dequeued::Serve(n)));
        }
        assert_eq!((controller.due_at(), controller.work()), (None, Duration::ZERO));
    }

    #[test]
    fn call_that_would_miss_deadline_is_shed_on_arrival() {
        let mut controller = AdmissionController::new(&capacity(100), &Protections::default());
        assert!(controller.offer(Class::Send, None, 1, MS).is_empty());
        assert!(controller.offer(Class::Send, None, 2, MS).is_empty());
        let shed = controller.offer(Class::Send, Some(MS * 25), 3, MS);
        assert_eq!(shed[0].reason, ShedReason::TooLate(MS * 30));
        assert!(controller.offer(Class::Send, Some(MS * 32), 4, MS).is_empty());
    }

    proptest! {
        /// For any input, the queue stays within its limits, no call is lost, and shed calls get a retry delay.
        #[test]
        fn limits_hold_and_every_call_gets_an_outcome(
            calls in proptest::collection::vec((0..Class::COUNT, 0..40u64, proptest::option::of(1..500u64)), 1..400),
        ) {
            let few = Capacity { queue_calls: 8, ..capacity(100) };
            let mut controller = AdmissionController::new(&few, &Protections::default());
            let (mut now, mut answered) = (MS, 0);
            let offered = calls.len();
            for (place, later, timeout) in calls {
                now += MS * u32::try_from(later).unwrap();
                let shed = controller.offer(Class::ALL[place], timeout.map(|ms| now + Duration::from_millis(ms)), place, now);
                prop_assert!(shed.iter().all(|it| it.retry_after >= 100 * MS));
                answered += shed.len();
                while controller.next(now).is_some() {
                    answered += 1;
                }
                let waiting: usize = controller.counts().map(|(_, _, waiting)| waiting).sum();
                prop_assert!(waiting <= 8 && (waiting <= 1 || controller.queue.limited_work() <= 100 * MS));
            }
            prop_assert_eq!(answered + controller.drain().len(), offered);
        }
    }
}
