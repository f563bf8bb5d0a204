//! The lanes that show each node's role, and the log lines that follow the zoom.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    verdict::RunAnalysis,
    window::{History, SystemView},
};
use firedrill_core::{
    base::{Nanos, log_text},
    history::ProcessChange,
};
use serde::Serialize;

use super::{Bar, Lane, lanes::BARS_MAX, ms};
use crate::text::outages::cut;

/// Maximum number of node lanes for one system.
const NODES_MAX: usize = 16;
/// Maximum number of log lines, and of characters in each. Together they bound the size of report.html.
const LINES_MAX: usize = 1500;
const LINE_CHARS_MAX: usize = 300;

/// Returns a lane for each node. Of too many nodes, it keeps those that changed most often.
pub(super) fn lanes(history: &History, system: &SystemView) -> Vec<Lane> {
    let mut changes: BTreeMap<&str, Vec<(Nanos, bool, &str, &'static str)>> = BTreeMap::new();
    for event in &system.processes {
        let (label, colour) = match event.change {
            ProcessChange::Started | ProcessChange::Continued => ("running", "soft"),
            ProcessChange::Stopped { .. } => ("frozen", "unknown"),
            ProcessChange::Ended { .. } => ("down", "fail"),
        };
        changes
            .entry(&event.node)
            .or_default()
            .push((event.at, true, label, colour));
    }
    // Some systems have no status to ask for.
    let has_status = system.observed.iter().any(|it| it.status.is_some());
    for sample in system.observed.iter().filter(|_| has_status) {
        let (label, colour) = match (&sample.status, sample.groups()) {
            (None, _) => ("no answer", "unknown"),
            (_, []) => ("running", "soft"),
            (_, groups) if groups.iter().any(|it| it.leader) => ("leader", "c0"),
            _ => ("follower", "soft"),
        };
        changes
            .entry(&sample.node)
            .or_default()
            .push((sample.at, false, label, colour));
    }
    let end = ms(history.fenced_from());
    let mut lanes = Vec::from_iter(changes.into_iter().map(|(node, mut changes)| {
        changes.sort_by_key(|it| it.0);
        let (mut bars, mut is_held) = (Vec::<Bar>::new(), false);
        for (at, is_process, label, colour) in changes.into_iter().filter(|it| ms(it.0) < end) {
            // A node that is down or frozen gives no answer, which would only repeat that.
            if (is_process || !is_held) && bars.last().is_none_or(|it| it.label != label) && bars.len() < BARS_MAX {
                if let Some(previous) = bars.last_mut() {
                    previous.to_ms = ms(at);
                }
                bars.push(Bar::new((ms(at), end), colour, label.to_owned(), label.to_owned()));
            }
            is_held = if is_process { label != "running" } else { is_held };
        }
        Lane::new(node, 0, bars.into_iter())
    }));
    lanes.sort_by_key(|it| std::cmp::Reverse(it.bars.len()));
    lanes.truncate(NODES_MAX);
    lanes.sort_by(|a, b| (a.title.len(), &a.title).cmp(&(b.title.len(), &b.title)));
    lanes
}

/// A log line in report.html.
#[derive(Serialize)]
pub(crate) struct Line {
    at_ms: f64,
    node: String,
    text: String,
    /// The number of similar lines that it stands for.
    count: u64,
    /// Whether it is a milestone, or has a template that an outage's explanation lists.
    telling: bool,
    /// Whether it is from an outage, or from the second before or after one.
    in_outage: bool,
}

/// The log lines of a run, in time order.
#[derive(Serialize)]
pub(crate) struct Logs {
    lines: Vec<Line>,
    /// The number of recorded lines that are left out.
    omitted: usize,
}

/// Returns the log lines from `from` on. Of too many, it prefers those during an outage, and among them the first of each template.
pub(crate) fn logs(analysis: &RunAnalysis, from: Nanos) -> Logs {
    let systems = &analysis.history.systems;
    let listed = analysis.outages.iter().flat_map(|it| it.new_templates.iter().take(5));
    let listed = BTreeSet::from_iter(listed.map(|it| log_text::template_id(&it.example)));
    let mut lines = Vec::from_iter(
        systems
            .values()
            .flat_map(|it| it.clues.all_lines())
            .filter(|it| it.at >= from),
    );
    lines.sort_by_key(|it| it.at);
    let mut earlier = BTreeMap::new();
    let mut ranked = Vec::from_iter(lines.into_iter().map(|line| {
        let (at_ms, template) = (ms(line.at), log_text::template_id(&line.text));
        let outage = analysis
            .outages
            .iter()
            .position(|it| (-1e3..it.length_ms() + 1e3).contains(&(at_ms - it.from_ms)));
        let repeats: &mut u32 = earlier.entry((&line.system, &line.node, template, outage)).or_default();
        *repeats += 1;
        let shown = Line {
            at_ms,
            node: if systems.len() > 1 {
                format!("{}.{}", line.node, line.system)
            } else {
                line.node.clone()
            },
            text: shortened(&line.text),
            count: line.count,
            telling: line.milestone.is_some() || listed.contains(&template),
            in_outage: outage.is_some(),
        };
        ((*repeats * if outage.is_some() { 1 } else { 4 }, !shown.telling), shown)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    let omitted = ranked.len().saturating_sub(LINES_MAX);
    let mut lines = Vec::from_iter(ranked.into_iter().take(LINES_MAX).map(|(_, line)| line));
    lines.sort_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
    Logs { lines, omitted }
}

/// Returns a line from the start of its message, so that the fields before it do not fill the page.
fn shortened(line: &str) -> String {
    let message = log_text::message(line);
    let rest = line.split_once(message).map_or("", |it| it.1);
    let fields = rest
        .strip_prefix('"')
        .unwrap_or(rest)
        .trim_start_matches(',')
        .trim_end_matches('}');
    cut(format!("{message}  {fields}").trim_end(), LINE_CHARS_MAX)
}
