//! Keeps what may explain an outage, in bounded memory: log lines, connections between systems, failed attempts and the text of errors.
//!
//! A full list is halved by merging the entries that follow each other most closely. For example, a line that a node writes every
//! second becomes one entry for every two seconds, while a line that it writes once stays as it is.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, log_text},
    history::{Class, Connections, Custom, CustomEvent, ErrorSample, LogLine, Operation, Outcome},
};

/// Maximum entries in each list of one system.
const ENTRIES_MAX: usize = 16_384;
/// Failed attempts that are sent closer together than this form one period.
const FAILURE_GAP_MAX: Duration = Duration::from_millis(250);

/// Attempts of one class that failed on one node with the same error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailurePeriod {
    /// Their class.
    pub class: Class,
    /// The node that they were sent to, if known.
    pub node: Option<String>,
    /// The error.
    pub error: String,
    /// When the first was sent.
    pub first_sent: Nanos,
    /// When the last was sent.
    pub last_sent: Nanos,
    /// The longest time that one of them took.
    pub longest: Duration,
    /// Their number.
    pub count: u64,
}

/// The clues of one system. Each list is in the order in which its entries were recorded, which is nearly that of their times.
#[derive(Clone, Debug, Default)]
pub struct Clues {
    /// The log lines that match no milestone.
    pub lines: Vec<LogLine>,
    /// The log lines that match one.
    pub milestones: Vec<LogLine>,
    /// The connections that its nodes made to other systems.
    pub connections: Vec<Connections>,
    /// The failed attempts.
    pub failures: Vec<FailurePeriod>,
    /// Samples of the full text of its errors.
    pub error_samples: Vec<ErrorSample>,
}

impl Clues {
    /// Takes `event` if it is a clue, and returns whether it is one.
    pub(super) fn add(&mut self, event: &Custom<dyn CustomEvent>) -> bool {
        match (
            event.get::<LogLine>(),
            event.get::<Connections>(),
            event.get::<ErrorSample>(),
        ) {
            (Some(line), ..) if line.milestone.is_some() => push(&mut self.milestones, line.clone()),
            (Some(line), ..) => push(&mut self.lines, line.clone()),
            (_, Some(connections), _) => push(&mut self.connections, connections.clone()),
            (.., Some(sample)) => push(&mut self.error_samples, sample.clone()),
            _ => return false,
        }
        true
    }

    #[inline]
    pub(super) fn add_attempt(&mut self, attempt: &Operation) {
        let Some(error) = attempt.error.as_ref().filter(|_| attempt.outcome != Outcome::Shed) else {
            return;
        };
        let continues = |it: &&mut FailurePeriod| {
            (it.class, &it.node, &it.error) == (attempt.class, &attempt.node, error)
                && it.first_sent <= attempt.sent.plus(FAILURE_GAP_MAX)
                && attempt.sent <= it.last_sent.plus(FAILURE_GAP_MAX)
        };
        let new = || FailurePeriod {
            class: attempt.class,
            node: attempt.node.clone(),
            error: error.clone(),
            first_sent: attempt.sent,
            last_sent: attempt.sent,
            longest: attempt.done.since(attempt.sent),
            count: 1,
        };
        // Only a few periods are open at a time.
        match self.failures.iter_mut().rev().take(64).find(continues) {
            Some(period) => {
                (period.first_sent, period.last_sent) =
                    (period.first_sent.min(attempt.sent), period.last_sent.max(attempt.sent));
                period.longest = period.longest.max(attempt.done.since(attempt.sent));
                period.count += 1;
            }
            None => push(&mut self.failures, new()),
        }
    }

    /// Returns all log lines.
    pub fn all_lines(&self) -> impl Iterator<Item = &LogLine> + Clone {
        self.lines.iter().chain(&self.milestones)
    }
}

/// An entry that can stand for several.
trait Mergeable {
    /// Entries with the same key can be merged.
    fn key(&self) -> String;
    /// Returns the start and the end of the time that the entry covers.
    fn period(&self) -> (Nanos, Nanos);
    /// Makes the entry stand for `earlier` too.
    fn absorb(&mut self, earlier: &Self);
}

impl Mergeable for LogLine {
    fn key(&self) -> String {
        format!(
            "{} {:?} {}",
            self.node,
            self.milestone,
            log_text::template_id(&self.text)
        )
    }

    fn period(&self) -> (Nanos, Nanos) {
        (self.since, self.at)
    }

    fn absorb(&mut self, earlier: &Self) {
        (self.since, self.count) = (self.since.min(earlier.since), self.count.saturating_add(earlier.count));
    }
}

impl Mergeable for Connections {
    fn key(&self) -> String {
        format!("{} {} {} {}", self.node, self.to_system, self.to_node, self.refused)
    }

    fn period(&self) -> (Nanos, Nanos) {
        (self.since, self.at)
    }

    fn absorb(&mut self, earlier: &Self) {
        (self.since, self.count) = (self.since.min(earlier.since), self.count.saturating_add(earlier.count));
    }
}

impl Mergeable for FailurePeriod {
    fn key(&self) -> String {
        format!("{} {:?} {}", self.class, self.node, self.error)
    }

    fn period(&self) -> (Nanos, Nanos) {
        (self.first_sent, self.last_sent)
    }

    fn absorb(&mut self, earlier: &Self) {
        (self.first_sent, self.last_sent) = (
            self.first_sent.min(earlier.first_sent),
            self.last_sent.max(earlier.last_sent),
        );
        (self.longest, self.count) = (self.longest.max(earlier.longest), self.count + earlier.count);
    }
}

impl Mergeable for ErrorSample {
    fn key(&self) -> String {
        self.error.clone()
    }

    fn period(&self) -> (Nanos, Nanos) {
        (self.at, self.at)
    }

    fn absorb(&mut self, _: &Self) {}
}

fn push<T: Mergeable>(list: &mut Vec<T>, entry: T) {
    if list.len() >= ENTRIES_MAX {
        halve(list);
    }
    list.push(entry);
}

/// Merges each entry into the next with its key, beginning with the pairs that cover the least time. If too few entries have a next
/// one, the oldest are dropped.
fn halve<T: Mergeable>(list: &mut Vec<T>) {
    let (mut next_of_key, mut pairs) = (BTreeMap::new(), Vec::new());
    for (index, entry) in list.iter().enumerate().rev() {
        if let Some(next) = next_of_key.insert(entry.key(), index) {
            pairs.push((list[next].period().1.since(entry.period().0), index, next));
        }
    }
    pairs.sort_unstable();
    pairs.truncate(ENTRIES_MAX / 2);
    pairs.sort_unstable_by_key(|(_, index, _)| *index);
    let mut entries = Vec::from_iter(list.drain(..).map(Some));
    for (_, index, next) in pairs {
        if let (Some(earlier), Some(later)) = (entries[index].take(), &mut entries[next]) {
            later.absorb(&earlier);
        }
    }
    list.extend(entries.into_iter().flatten());
    list.drain(..list.len().saturating_sub(ENTRIES_MAX * 3 / 4));
}

#[test]
fn long_log_is_thinned_and_keeps_its_counts_and_its_rare_lines() {
    let mut clues = Clues::default();
    for second in 0..100_000 {
        let text = if second == 777 {
            "became leader".to_owned()
        } else {
            format!("sent {second} bytes")
        };
        let at = Nanos::from_millis(second * 1000);
        clues.add(
            &LogLine {
                at,
                since: at,
                count: 1,
                text,
                ..LogLine::default()
            }
            .into(),
        );
    }
    assert!(clues.lines.len() <= ENTRIES_MAX);
    assert_eq!(clues.lines.iter().map(|it| it.count).sum::<u64>(), 100_000);
    let rare = clues.lines.iter().find(|it| it.text == "became leader").unwrap();
    assert_eq!((rare.since, rare.count), (Nanos::from_millis(777_000), 1));
}
