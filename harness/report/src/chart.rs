//! Generates chart.svg: goodput with faults shaded, the documented incident timeline and the phases of admin
//! operations.
//!
//! Unlike the interactive report.html, the image needs no script, so it can be embedded in a document or a chat. It
//! follows the viewer's light or dark theme.

use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, History, Phase, SystemView},
};
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};
use serde::Serialize;

use crate::{
    analysis::RunAnalysis,
    milestones::milestones,
    operations::operations,
    output::Output,
    render_error::RenderError,
    series::{Bucket, series},
};

const TEMPLATE: &str = include_str!("chart.svg.jinja");

const WIDTH: f64 = 1000.0;
const LEFT: f64 = 52.0;
const RIGHT: f64 = 14.0;
/// Height of the title and legend.
const HEADER_HEIGHT: f64 = 46.0;
const PANEL: f64 = 150.0;
/// Vertical space between panels, and below the last one for the axis.
const GAP: f64 = 26.0;
/// Height of a row for an operation or an incident milestone.
const ROW: f64 = 18.0;
/// Number of colours that the template defines.
const COLOURS: usize = 6;
/// Approximate width of a character, used to decide whether a label fits.
const CHARACTER_WIDTH: f64 = 6.2;

/// Writes chart.svg.
pub(crate) struct Chart;

impl Output for Chart {
    fn file_name(&self) -> &'static str {
        "chart.svg"
    }

    fn about(&self) -> &'static str {
        "the run as a standalone image"
    }

    fn render(&self, analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
        let history = &analysis.history;
        let time = TimeAxis::of(history);
        let mut y = HEADER_HEIGHT;
        let mut panels = Vec::new();
        for system in history.systems.values() {
            panels.push(panel(history, system, time, y));
            y += PANEL + GAP;
        }
        let documented = documented(history, time, y);
        y += rows_height(documented.len());
        let operation_rows = operation_rows(history, time, y);
        y += rows_height(operation_rows.len());
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        let svg = environment.template_from_str(TEMPLATE).and_then(|template| {
            template.render(context! {
                width => WIDTH,
                height => y,
                left => LEFT,
                right => WIDTH - RIGHT,
                title => history.facts.scenario.as_str(),
                verdict => analysis.verdict().as_str(),
                seed => history.facts.seed,
                k => history.facts.time_scale,
                panels => Value::from(Serde(panels)),
                documented => Value::from(Serde(documented)),
                begun => Value::from(Serde(operation_rows)),
            })
        })?;
        Ok(svg.into_bytes())
    }
}

fn rows_height(rows: usize) -> f64 {
    if rows == 0 { 0.0 } else { number(rows) * ROW + GAP }
}

/// Maps run time to x coordinates.
#[derive(Clone, Copy)]
struct TimeAxis {
    from_ms: f64,
    to_ms: f64,
}

impl TimeAxis {
    fn of(history: &History) -> Self {
        let start = |phase| history.phases.start(phase).map(Nanos::as_millis_f64);
        let from_ms = start(Phase::WarmUp).unwrap_or_default();
        let to_ms = start(Phase::Fence).unwrap_or(history.ended.as_millis_f64());
        Self {
            from_ms,
            to_ms: to_ms.max(from_ms + 1.0),
        }
    }

    fn x(self, ms: f64) -> f64 {
        let share = (ms.clamp(self.from_ms, self.to_ms) - self.from_ms) / (self.to_ms - self.from_ms);
        round_to_tenth(LEFT + share * (WIDTH - LEFT - RIGHT))
    }

    /// Returns about ten axis ticks, labelled in seconds.
    fn marks(self) -> Vec<(f64, String)> {
        let seconds = |ms: f64| ms / 1e3;
        let step = round_up_step((self.to_ms - self.from_ms) / 1e4);
        let first = (seconds(self.from_ms) / step).ceil();
        let marks = (0..).map(|position| (first + number(position)) * step);
        marks
            .take_while(|at| *at <= seconds(self.to_ms))
            .map(|at| (self.x(at * 1e3), format!("{at} s")))
            .collect()
    }
}

/// Rounds `least` up to 1, 2 or 5 times a power of ten.
fn round_up_step(least: f64) -> f64 {
    let power = 10f64.powf(least.max(1e-3).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * power);
    steps.into_iter().find(|step| *step >= least).unwrap_or(10.0 * power)
}

fn round_to_tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of rows and operations are far below 2^52"
)]
const fn number(count: usize) -> f64 {
    count as f64
}

/// The goodput of one system.
#[derive(Serialize)]
struct Panel {
    system: String,
    top: f64,
    bottom: f64,
    grid: Vec<(f64, String)>,
    marks: Vec<(f64, String)>,
    faults: Vec<Bar>,
    lines: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    /// Legend label: the class, with its peak if that exceeds the scale.
    class: String,
    colour: usize,
    /// X coordinate of the legend label.
    name_x: f64,
    done: String,
    offered: String,
}

#[derive(Serialize)]
struct Bar {
    name: String,
    x: f64,
    width: f64,
    colour: usize,
    /// Whether the label fits inside the bar.
    named: bool,
}

fn bar(name: &str, colour: usize, time: TimeAxis, from_ms: f64, to_ms: f64) -> Bar {
    let (x, end) = (time.x(from_ms), time.x(to_ms));
    let width = round_to_tenth((end - x).max(1.0));
    Bar {
        named: width > CHARACTER_WIDTH * number(name.chars().count()) + 8.0,
        name: name.to_owned(),
        x,
        width,
        colour,
    }
}

/// Returns whether `class` determines the y scale. Only classes of a configured load and deliveries do; otherwise a
/// burst of logins would flatten the other lines.
fn sets_scale(history: &History, system: &SystemView, class: Class) -> bool {
    let mut loads = history.facts.loads.iter();
    let is_load = loads.any(|load| {
        let here = load.system.is_empty() || load.system == system.name;
        here && load.class == class.name()
    });
    is_load || class == Class::Deliver
}

fn panel(history: &History, system: &SystemView, time: TimeAxis, top: f64) -> Panel {
    let series = series(history, system);
    let width_ms = millis(series.width);
    let at = |index: usize| (number(index) + 0.5) * width_ms;
    let inside = |index: &usize| (time.from_ms..=time.to_ms).contains(&at(*index));
    let per_s = |count: u64| number(usize::try_from(count).unwrap_or(usize::MAX)) * 1e3 / width_ms;
    let live: Vec<_> = series
        .classes
        .iter()
        .filter(|(_, buckets)| (0..buckets.len()).filter(inside).any(|it| buckets[it].done_ok > 0))
        .collect();
    let peak = |buckets: &[Bucket]| {
        let shown = (0..buckets.len()).filter(inside).map(|it| &buckets[it]);
        shown.map(|it| per_s(it.done_ok.max(it.offered))).fold(1.0, f64::max)
    };
    let of_loads = live.iter().filter(|(class, _)| sets_scale(history, system, **class));
    let peaks = of_loads.map(|(_, buckets)| peak(buckets));
    let highest = peaks.reduce(f64::max).unwrap_or_else(|| {
        let all = live.iter().map(|(_, buckets)| peak(buckets));
        all.fold(1.0, f64::max)
    });
    let bottom = top + PANEL;
    let y = |value: f64| round_to_tenth((bottom - value / highest * (PANEL - 8.0)).max(top));
    let path = |buckets: &[Bucket], of: fn(&Bucket) -> u64| {
        let points = (0..buckets.len()).filter(inside);
        let points = points.map(|it| format!("{} {}", time.x(at(it)), y(per_s(of(&buckets[it])))));
        points.collect::<Vec<_>>().join("L")
    };
    let mut name_x = LEFT;
    let lines = live.iter().enumerate().map(|(position, (class, buckets))| {
        let beyond = Some(peak(buckets)).filter(|peak| *peak > highest);
        let line = Line {
            class: beyond.map_or_else(
                || class.name().to_owned(),
                |peak| format!("{} (up to {peak:.0})", class.name()),
            ),
            colour: position % COLOURS,
            name_x,
            done: path(buckets, |it| it.done_ok),
            offered: path(buckets, |it| it.offered),
        };
        name_x += CHARACTER_WIDTH * number(line.class.len()) + 34.0;
        line
    });
    let lines = lines.collect();
    let step = round_up_step(highest / 4.0);
    let levels = (0..)
        .map(|position| number(position) * step)
        .take_while(|level| *level <= highest);
    let faults = history.faults_of(&system.name).filter(|fault| fault.bursts == 0);
    Panel {
        system: if history.systems.len() > 1 {
            system.name.clone()
        } else {
            String::new()
        },
        top,
        bottom,
        grid: levels.map(|level| (y(level), format!("{level}"))).collect(),
        marks: time.marks(),
        faults: faults
            .filter_map(|fault| {
                let to = fault.ended().map_or(time.to_ms, Nanos::as_millis_f64);
                Some(bar(&fault.id, 0, time, fault.effective?.as_millis_f64(), to))
            })
            .collect(),
        lines,
    }
}

/// A milestone of the real incident, placed on the run's timeline.
#[derive(Serialize)]
struct MilestoneMarker {
    x: f64,
    y: f64,
    text: String,
    /// Whether the label is left of the marker.
    before: bool,
}

fn documented(history: &History, time: TimeAxis, top: f64) -> Vec<MilestoneMarker> {
    let found = milestones(history).into_iter().enumerate();
    found
        .map(|(row, (at, text))| {
            let x = time.x(at);
            let later = if at > time.to_ms { " (after the run)" } else { "" };
            MilestoneMarker {
                x,
                y: top + number(row) * ROW,
                text: text + later,
                before: x > WIDTH * 0.6,
            }
        })
        .collect()
}

/// The row of phases for one admin operation.
#[derive(Serialize)]
struct OperationRow {
    id: String,
    y: f64,
    /// Anchor of the label: left of the first phase, or right of the last one if there is no space.
    name_x: f64,
    before: bool,
    phases: Vec<Bar>,
}

fn operation_rows(history: &History, time: TimeAxis, top: f64) -> Vec<OperationRow> {
    let found = operations(history).into_iter().enumerate();
    found
        .map(|(row, one)| {
            let mut kinds: Vec<&str> = Vec::new();
            let mut phases = Vec::new();
            for phase in &one.phases {
                let kind = phase.name.split(' ').next().unwrap_or_default();
                let known = kinds.iter().position(|it| *it == kind).unwrap_or_else(|| {
                    kinds.push(kind);
                    kinds.len() - 1
                });
                phases.push(bar(&phase.name, known % COLOURS, time, phase.from_ms, phase.to_ms));
            }
            let first = phases.first().map_or(LEFT, |it| it.x);
            let last = phases.last().map_or(LEFT, |it| it.x + it.width);
            let before = first > LEFT + CHARACTER_WIDTH * number(one.id.chars().count()) + 6.0;
            OperationRow {
                y: top + number(row) * ROW,
                name_x: if before { first - 6.0 } else { last + 6.0 },
                before,
                id: one.id,
                phases,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Event, Operation, Subject, synthetic::Script};
    use serde_json::json;

    use super::*;

    /// Builds the panel for a run in which `count` users log in at once.
    fn with_log_ins(script: &Script, count: u64) -> Panel {
        let mut events = script.events();
        let sent = events.iter().find_map(|event| match event {
            Event::Op(one) if one.class == Class::Send => Some(one.clone()),
            _ => None,
        });
        let sent = sent.expect("the script has sends");
        let at = Nanos::from_millis(8000);
        let log_in = |number| Operation {
            id: 9_000_000 + number,
            class: Class::LogIn,
            intended: at,
            sent: at,
            done: at,
            subject: Subject::Nothing,
            ..sent.clone()
        };
        events.extend((0..count).map(log_in).map(Event::Op));
        let history = History::new(script.header(), events);
        panel(&history, &history.systems["main"], TimeAxis::of(&history), 0.0)
    }

    #[test]
    fn login_burst_does_not_change_the_scale() {
        let mut script = Script::default();
        let (baseline, burst) = (with_log_ins(&script, 0), with_log_ins(&script, 2000));
        assert_eq!(baseline.grid, burst.grid);
        let line = burst.lines.iter().find(|line| line.class.starts_with("log_in"));
        let line = line.expect("log_in is still drawn");
        assert_eq!(line.class, "log_in (up to 20000)");
        assert!(line.offered.contains(" 0L"), "clipped at the top: {}", line.offered);

        script.plan["loads"] = json!([{ "system": "main", "class": "log_in" }]);
        assert_ne!(
            with_log_ins(&script, 2000).grid,
            baseline.grid,
            "log_in sets the scale if it is a load"
        );
    }
}
