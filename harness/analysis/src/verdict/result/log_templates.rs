//! Finds the log lines that set an outage apart: the templates that are new, and those that stop.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::{Nanos, log_text},
    history::{LogLine, Phase},
};
use serde::{Deserialize, Serialize};

use super::{
    faults::ms,
    happenings::{node_name, with_dependencies},
};
use crate::window::{History, SystemView};

const NEW_MAX: usize = 10;
const STOPPED_MAX: usize = 3;
/// A template counts as regular if it has this many lines before the first fault.
const REGULAR_LINES_MIN: u64 = 3;
/// A regular template has stopped if its silence is this many times as long as its longest pause before.
const SILENCE_FACTOR: u32 = 3;
/// Words by which many systems announce a step of a recovery, with the most telling first.
const TELLING_WORDS: [&[&str]; 2] = [
    &[
        "became leader",
        "elected",
        "promot",
        "new leader",
        "to primary",
        "ready to accept",
        "master mode",
    ],
    &["leader", "primary", "master", "elect", "failover", "ready", "reconnect"],
];

/// Log lines that differ only in their numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LogTemplate {
    /// The message of the lines, in which `<*>` stands for a word with a digit.
    pub template: String,
    /// The node that wrote the example.
    pub node: String,
    /// The first of the lines if the template is new, and the last before the silence if it stopped.
    pub example: String,
    /// When the example was written, since the start of the run.
    pub at_ms: f64,
    /// The number of lines: during the outage if the template is new, and before the first fault if it stopped.
    pub count: u64,
}

/// The lines of a system and its dependencies from the start of the load, by system and template, each in time order.
pub(super) struct Templates<'a> {
    history: &'a History,
    lines: BTreeMap<(&'a str, u64), Vec<&'a LogLine>>,
    /// From the start of the load until the first fault.
    baseline: Range<Nanos>,
}

impl<'a> Templates<'a> {
    pub(super) fn of(history: &'a History, system: &'a SystemView) -> Self {
        // The nodes also hold elections when they start, so the baseline begins only with the load.
        let began = [Phase::WarmUp, Phase::Steady]
            .iter()
            .find_map(|it| history.phases.start(*it))
            .unwrap_or_default();
        let first_fault = history
            .faults
            .iter()
            .filter_map(|it| it.requested.or(it.effective))
            .min();
        let mut lines: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for line in with_dependencies(history, system)
            .flat_map(|it| it.clues.all_lines())
            .filter(|it| it.at >= began)
        {
            lines
                .entry((line.system.as_str(), log_text::template_id(&line.text)))
                .or_default()
                .push(line);
        }
        lines.values_mut().for_each(|it| it.sort_by_key(|line| line.at));
        let baseline = began..first_fault.unwrap_or(began);
        Self {
            history,
            lines,
            baseline,
        }
    }

    fn describe(&self, example: &LogLine, lines: &[&LogLine]) -> LogTemplate {
        LogTemplate {
            template: log_text::template(&example.text),
            node: node_name(self.history, &example.system, &example.node),
            example: example.text.clone(),
            at_ms: ms(example.at),
            count: lines.iter().fold(0, |sum, it| it.count.saturating_add(sum)),
        }
    }

    /// Returns the templates of `period` that the steady phase lacked.
    ///
    /// Milestones come first, then lines that use the words of a recovery. Among equals, the line that first appears closest to the end
    /// of the outage comes first, since what ends an outage directly precedes its end.
    pub(super) fn new_in(&self, period: &Range<Nanos>, recovered: Nanos) -> Vec<LogTemplate> {
        let steady = self.history.phases.start(Phase::Steady).unwrap_or(self.baseline.start)..self.baseline.end;
        let is_new = |lines: &&Vec<&LogLine>| within(lines, &steady).is_empty();
        let mut new = Vec::from_iter(
            self.lines
                .values()
                .filter(is_new)
                .map(|it| within(it, period))
                .filter(|it| !it.is_empty()),
        );
        new.sort_by_cached_key(|lines| {
            let message = log_text::message(&lines[0].text).to_lowercase();
            let words = TELLING_WORDS
                .iter()
                .position(|words| words.iter().any(|it| message.contains(it)));
            (
                lines[0].milestone.is_none(),
                words.unwrap_or(TELLING_WORDS.len()),
                lines[0].at.0.abs_diff(recovered.0),
            )
        });
        new.into_iter()
            .take(NEW_MAX)
            .map(|lines| self.describe(lines[0], lines))
            .collect()
    }

    /// Returns the regular templates that fell silent during `period`, the most frequent first.
    pub(super) fn stopped_in(&self, period: &Range<Nanos>) -> Vec<LogTemplate> {
        let stopped = self.lines.values().filter_map(|lines| {
            let before = within(lines, &self.baseline);
            let (usual, _) = longest_silence(before, &self.baseline);
            let (silence, began) = longest_silence(within(lines, period), period);
            let found = self.describe(lines.iter().rfind(|it| it.at <= began)?, before);
            (found.count >= REGULAR_LINES_MIN && silence > SILENCE_FACTOR * usual.max(Duration::from_millis(100)))
                .then_some(found)
        });
        let mut stopped = Vec::from_iter(stopped);
        stopped.sort_by_key(|it| Reverse(it.count));
        stopped.truncate(STOPPED_MAX);
        stopped
    }
}

fn within<'a, 'b>(lines: &'b [&'a LogLine], period: &Range<Nanos>) -> &'b [&'a LogLine] {
    let lines = &lines[lines.partition_point(|it| it.at < period.start)..];
    &lines[..lines.partition_point(|it| it.at < period.end)]
}

/// Returns the length and the start of the longest part of `period` without any of `lines`.
fn longest_silence(lines: &[&LogLine], period: &Range<Nanos>) -> (Duration, Nanos) {
    let starts = [period.start].into_iter().chain(lines.iter().map(|it| it.at));
    let ends = lines.iter().map(|it| it.since).chain([period.end]);
    starts
        .zip(ends)
        .map(|(start, end)| (end.since(start), start))
        .max()
        .unwrap_or_default()
}
