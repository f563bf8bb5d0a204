//! Weighted fair queueing with one queue per class. Load is shed from the lowest class first.
//!
//! Each class has a virtual time that advances by its served work divided by its weight, and the class with the lowest
//! virtual time is served next. A flood in one class therefore cannot take the others' share. Unlike strict priority,
//! this never starves a low class, which matters because a user who cannot log in cannot send either.

use std::{collections::VecDeque, time::Duration};

use super::class::Class;

/// A queued call.
#[derive(Debug)]
pub(crate) struct Entry<T> {
    pub(crate) class: Class,
    /// Its service time.
    pub(crate) time: Duration,
    /// The caller's deadline.
    pub(crate) deadline: Option<Duration>,
    pub(crate) work: T,
}

/// The queued calls.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// One queue per class. Without priorities, only the first is used.
    waiting: [VecDeque<Entry<T>>; Class::COUNT],
    /// Total service time of each queue.
    work: [Duration; Class::COUNT],
    /// Virtual times, in nanoseconds of work at weight 1.
    virtual_times: [u128; Class::COUNT],
    /// Virtual time of the last served call. A class that becomes active starts here, so idle time earns no credit.
    virtual_now: u128,
    by_class: bool,
}

impl<T> Queue<T> {
    pub(crate) fn new(by_class: bool) -> Self {
        Self {
            waiting: Default::default(),
            work: Default::default(),
            virtual_times: Default::default(),
            virtual_now: 0,
            by_class,
        }
    }

    /// Returns the number of queued calls.
    pub(crate) fn len(&self) -> usize {
        self.waiting.iter().map(VecDeque::len).sum()
    }

    /// Returns the number of queued calls in `class`.
    pub(crate) fn len_of(&self, class: Class) -> usize {
        if self.by_class {
            self.waiting[class.index()].len()
        } else {
            self.waiting[0].iter().filter(|entry| entry.class == class).count()
        }
    }

    /// Returns the total service time of all queued calls.
    pub(crate) fn work(&self) -> Duration {
        self.work.iter().sum()
    }

    /// Estimates how long a new call with service time `time` would take to complete.
    pub(crate) fn wait(&self, class: Class, time: Duration) -> Duration {
        let all = self.work() + time;
        if !self.by_class {
            return all;
        }
        let own = self.work[class.index()] + time;
        let active = Class::ALL
            .into_iter()
            .filter(|other| *other == class || !self.waiting[other.index()].is_empty());
        let weights: u32 = active.map(Class::weight).sum();
        all.min(own * weights / class.weight())
    }

    pub(crate) fn push(&mut self, entry: Entry<T>) {
        let lane = self.lane(entry.class);
        if self.waiting[lane].is_empty() {
            self.virtual_times[lane] = self.virtual_times[lane].max(self.virtual_now);
        }
        self.work[lane] += entry.time;
        self.waiting[lane].push_back(entry);
    }

    /// Removes the next call to serve.
    pub(crate) fn pop(&mut self) -> Option<Entry<T>> {
        let lanes = (0..Class::COUNT).filter(|lane| !self.waiting[*lane].is_empty());
        let lane = lanes.min_by_key(|lane| self.virtual_times[*lane])?;
        let entry = self.waiting[lane].pop_front()?;
        self.virtual_now = self.virtual_times[lane];
        self.virtual_times[lane] += entry.time.as_nanos() / u128::from(Class::ALL[lane].weight());
        self.work[lane] = self.work[lane].saturating_sub(entry.time);
        Some(entry)
    }

    /// Returns the work that counts against the queue's limit. It leaves out the spared calls of classes below the one that
    /// would be shed, or a single sign-up would take the place of several messages.
    pub(crate) fn limited_work(&self) -> Duration {
        let lower = self.lane_to_shed().map_or(0, |lane| lane + 1)..Class::COUNT;
        let spared = lower.filter(|lane| self.waiting[*lane].len() == 1);
        self.work() - spared.map(|lane| self.work[lane]).sum::<Duration>()
    }

    /// Removes the newest call of the class to shed.
    pub(crate) fn shed(&mut self) -> Option<Entry<T>> {
        let lane = self.lane_to_shed()?;
        let entry = self.waiting[lane].pop_back()?;
        self.work[lane] = self.work[lane].saturating_sub(entry.time);
        Some(entry)
    }

    /// Returns the lowest class that exceeds its share. A class's only call is spared if possible, so that a class whose
    /// share is less than one call still makes progress.
    fn lane_to_shed(&self) -> Option<usize> {
        let all = self.work();
        let weights: u32 = Class::ALL.into_iter().map(Class::weight).sum();
        let above = |lane: &usize| {
            let weight = Class::ALL[*lane].weight();
            self.waiting[*lane].len() > 1 && self.work[*lane] * weights >= all * weight
        };
        let lowest = || (0..Class::COUNT).rev().find(|lane| !self.waiting[*lane].is_empty());
        (0..Class::COUNT).rev().find(above).or_else(lowest)
    }

    const fn lane(&self, class: Class) -> usize {
        if self.by_class { class.index() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn entry(class: Class, work: u64) -> Entry<u64> {
        Entry {
            class,
            time: MS,
            deadline: None,
            work,
        }
    }

    fn served(queue: &mut Queue<u64>, many: usize) -> [usize; Class::COUNT] {
        let mut counts = [0; Class::COUNT];
        for entry in std::iter::from_fn(|| queue.pop()).take(many) {
            counts[entry.class.index()] += 1;
        }
        counts
    }

    #[test]
    fn saturated_classes_are_served_by_weight() {
        let mut queue = Queue::new(true);
        for n in 0..400 {
            Class::ALL.into_iter().for_each(|class| queue.push(entry(class, n)));
        }
        let counts = served(&mut queue, 380);
        for class in Class::ALL {
            let share = 20 * class.weight() as usize;
            assert!(counts[class.index()].abs_diff(share) <= 1, "{class:?}: {counts:?}");
        }
    }

    #[test]
    fn queue_is_fifo_without_priorities() {
        let mut queue = Queue::new(false);
        for n in 0..100 {
            queue.push(entry(Class::ALL[n % Class::COUNT], n as u64));
        }
        assert_eq!(queue.len_of(Class::Sync), 20);
        assert_eq!(queue.shed().map(|entry| entry.work), Some(99));
        assert_eq!(queue.wait(Class::Send, MS), 100 * MS);
        let order: Vec<u64> = std::iter::from_fn(|| queue.pop()).map(|entry| entry.work).collect();
        assert_eq!(order, (0..99).collect::<Vec<_>>());
    }

    #[test]
    fn idle_class_earns_no_credit() {
        let mut queue = Queue::new(true);
        for n in 0..1000 {
            queue.push(entry(Class::Send, n));
        }
        served(&mut queue, 800);
        for n in 0..100 {
            queue.push(entry(Class::SignUp, n));
        }
        let counts = served(&mut queue, 90);
        assert_eq!(
            counts[Class::SignUp.index()],
            10,
            "one in nine, with no credit for idle time"
        );
    }

    #[test]
    fn sheds_lowest_class_over_its_share() {
        let mut queue = Queue::new(true);
        (0..90).for_each(|n| queue.push(entry(Class::Send, n)));
        queue.push(entry(Class::SignUp, 100));
        assert_eq!(
            queue.shed().map(|entry| entry.class),
            Some(Class::Send),
            "one sign-up is within its share"
        );
        (0..60).for_each(|n| queue.push(entry(Class::SignUp, 101 + n)));
        let shed = queue.shed().map(|entry| (entry.class, entry.work));
        assert_eq!(shed, Some((Class::SignUp, 160)), "the newest of the lowest");
    }

    #[test]
    fn class_with_tiny_share_keeps_one_call() {
        let mut queue = Queue::new(true);
        (0..4).for_each(|n| queue.push(entry(Class::Send, n)));
        queue.push(entry(Class::SignUp, 100));
        assert_eq!(queue.shed().map(|entry| entry.class), Some(Class::Send));
        queue.push(entry(Class::SignUp, 101));
        assert_eq!(queue.shed().map(|entry| entry.work), Some(101));
    }

    fn any_class() -> impl Strategy<Value = Class> {
        (0..Class::COUNT).prop_map(|place| Class::ALL[place])
    }

    proptest! {
        /// No call is lost or duplicated, each class keeps its order, and a non-empty queue can always shed.
        #[test]
        fn calls_leave_once_and_in_class_order(
            steps in proptest::collection::vec((0..4u8, any_class()), 1..300), by_class: bool,
        ) {
            let mut queue = Queue::new(by_class);
            let (mut next, mut out, mut shed) = (0, Vec::new(), 0);
            for (step, class) in steps {
                match step {
                    0 | 1 => { queue.push(entry(class, next)); next += 1; }
                    2 => out.extend(queue.pop().map(|entry| (entry.class, entry.work))),
                    _ => {
                        let before = queue.len();
                        let went = queue.shed().is_some();
                        prop_assert_eq!(went, before > 0);
                        shed += u64::from(went);
                    }
                }
            }
            out.extend(std::iter::from_fn(|| queue.pop()).map(|entry| (entry.class, entry.work)));
            prop_assert_eq!(out.len() as u64 + shed, next);
            prop_assert_eq!(queue.work(), Duration::ZERO);
            for class in Class::ALL {
                let of: Vec<u64> = out.iter().filter(|it| it.0 == class).map(|it| it.1).collect();
                prop_assert!(of.is_sorted());
            }
        }

        /// However much the other classes flood, a call completes within about its estimated wait.
        #[test]
        fn wait_is_bounded_by_class_share(flood in 1..400u64, mine in 1..20u64, class in any_class()) {
            let mut queue = Queue::new(true);
            for other in Class::ALL.into_iter().filter(|other| *other != class) {
                (0..flood).for_each(|n| queue.push(entry(other, n)));
            }
            for n in 0..mine {
                let wait = queue.wait(class, MS);
                queue.push(entry(class, n));
                prop_assert!(wait <= queue.work());
            }
            let estimate = queue.wait(class, Duration::ZERO);
            let order: Vec<Class> = std::iter::from_fn(|| queue.pop()).map(|entry| entry.class).collect();
            let last = order.iter().rposition(|it| *it == class).unwrap();
            let took = MS * u32::try_from(last + 1).unwrap();
            prop_assert!(took <= estimate + 20 * MS, "took {took:?}, estimated {estimate:?}");
        }
    }
}
