//! The admission controller for client calls. It combines the capacity model, the queues, their limits and deadlines.
//!
//! A new call's wait is known on arrival, so a call that cannot be served in time is rejected at once. LIFO service and
//! CoDel's head drop address queues that are already full of abandoned work. This queue never is, and it preserves the
//! order of a device's messages.

use std::time::Duration;

use super::{
    class::Class,
    queue::{Entry, Queue},
    server::Server,
    settings::{Capacity, Protections},
};

/// Maximum queueing delay before calls are rejected.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Minimum retry delay.
const RETRY_MIN: Duration = Duration::from_millis(100);

/// The outcomes of one class since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) served: u64,
    pub(crate) shed: u64,
    pub(crate) expired: u64,
}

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
    protections: Protections,
    calls_max: usize,
    times: [Duration; Class::COUNT],
    counts: [Count; Class::COUNT],
}

impl<T> AdmissionController<T> {
    /// Creates a controller for a node with the given capacity.
    pub(crate) fn new(capacity: &Capacity, protections: &Protections) -> Self {
        let server = Server::new(capacity.per_second);
        Self {
            server,
            queue: Queue::new(protections.priorities),
            protections: protections.clone(),
            calls_max: capacity.queue_calls,
            times: Class::ALL.map(|class| server.time_for(class.cost_percent())),
            counts: Default::default(),
        }
    }

    /// Enqueues a call. Returns the calls shed as a result, often including this one.
    pub(crate) fn offer(&mut self, class: Class, deadline: Option<Duration>, work: T, now: Duration) -> Vec<Shed<T>> {
        let time = self.times[class.index()];
        let wait = self.server.busy(now) + self.queue.wait(class, time);
        if self.protections.admission && self.is_expired(deadline, now.saturating_add(wait)) {
            self.counts[class.index()].shed += 1;
            let retry_after = self.queue.work().max(RETRY_MIN);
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
        while self.is_over_limit(now) {
            let queued_work = self.queue.work();
            let Some(entry) = self.queue.shed() else { break };
            self.counts[entry.class.index()].shed += 1;
            shed.push(Shed {
                work: entry.work,
                class: entry.class,
                reason: ShedReason::Full(queued_work),
                retry_after: queued_work.max(RETRY_MIN),
            });
        }
        shed
    }

    /// Returns whether the queue exceeds a limit. A single call never does.
    fn is_over_limit(&self, now: Duration) -> bool {
        let (calls, wait) = (self.queue.len(), self.server.busy(now) + self.queue.limited_work());
        calls > self.calls_max || (calls > 1 && self.protections.admission && wait > WAIT_MAX)
    }

    fn is_expired(&self, deadline: Option<Duration>, at: Duration) -> bool {
        self.protections.deadlines && deadline.is_some_and(|deadline| deadline <= at)
    }

    /// Dequeues the next call if the node has capacity for it.
    pub(crate) fn next(&mut self, now: Duration) -> Option<Dequeued<T>> {
        if !self.server.busy(now).is_zero() {
            return None;
        }
        let entry = self.queue.pop()?;
        if self.is_expired(entry.deadline, now) {
            self.counts[entry.class.index()].expired += 1;
            return Some(Dequeued::Expired(entry.work));
        }
        self.server.assign(entry.time, now);
        self.counts[entry.class.index()].served += 1;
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
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Class, Count, usize)> {
        let counts = Class::ALL.into_iter().map(|class| (class, self.counts[class.index()]));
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
