//! Generates chart.svg: the headline results and each system's throughput, with its faults and outages labelled.
//!
//! The image needs no script and no CSS variables, so it renders in documents and in librsvg. In a browser it follows
//! the light or dark theme.

mod lanes;
mod scale;

use firedrill_analysis::verdict::RunAnalysis;
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};
use serde::Serialize;

pub(crate) use self::scale::round_up_step;
use self::{
    lanes::{PlacedLane, place},
    scale::{LEFT, RIGHT, TimeAxis, WIDTH, round_to_tenth, text_width},
};
use crate::{
    render_error::RenderError,
    text::headline::{Answer, answers, verdict_word},
    timeline::{ClassSeries, PALETTE, SystemTimeline, Timeline},
};

const TEMPLATE: &str = include_str!("chart.svg.jinja");

/// Height of the title and the headline results.
const HEADER: f64 = 106.0;
const PLOT: f64 = 170.0;
/// Height of the time axis and the legend below a plot.
const FOOTER: f64 = 58.0;
/// Height of each further row of the legend.
const LEGEND_ROW: f64 = 18.0;
/// The legend ends before the caption of the time axis.
const LEGEND_END: f64 = RIGHT - 150.0;
/// Height of a heading.
const HEADING: f64 = 22.0;
/// Buckets are merged down to this many points per line, which evens out random arrivals.
const POINTS_MAX: f64 = 110.0;
/// The scale ends at this multiple of the offered load, or the catch-up after an outage would flatten the outage.
const HEADROOM: f64 = 2.0;

/// Renders chart.svg.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let plan = analysis.history.plan();
    let timeline = Timeline::of(analysis);
    let time = TimeAxis {
        from_ms: timeline.from_ms,
        to_ms: timeline.load_end_ms,
    };
    let mut height = HEADER;
    let mut panels = Vec::new();
    for system in &timeline.systems {
        let panel = panel(&timeline, system, time, height);
        height = panel.bottom + FOOTER + panel.outage_key.1;
        panels.push(panel);
    }
    let incident = (!timeline.incident.bars.is_empty()).then(|| place(&timeline.incident, time, height + HEADING));
    let height = incident.as_ref().map_or(height, |lane| lane.bottom + 12.0);
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    let svg = environment.template_from_str(TEMPLATE)?.render(context! {
        palette => Value::from_safe_string(PALETTE.to_owned()),
        width => WIDTH,
        height => height,
        left => LEFT,
        right => RIGHT,
        title => shortened(&plan.scenario, 60),
        verdict => analysis.verdict.as_str(),
        verdict_word => verdict_word(analysis),
        seed => plan.seed,
        time_scale => plan.incident.as_ref().map_or(0, |it| it.time_scale),
        answers => Value::from(Serde(answers(analysis).map(leading_value))),
        ticks => Value::from(Serde(time.ticks())),
        panels => Value::from(Serde(panels)),
        incident => Value::from(Serde(incident)),
    })?;
    Ok(svg.into_bytes())
}

/// Returns the caption and the text of a result's worst value.
fn leading_value(answer: Answer) -> (String, String) {
    let Some(value) = answer.values.first() else {
        return (answer.label.to_owned(), answer.status.to_owned());
    };
    let scope = value.scope.split(',').next().unwrap_or_default();
    let caption = format!("{} ({scope})", answer.label);
    (shortened(&caption, 40), value.text.clone())
}

fn shortened(text: &str, characters: usize) -> String {
    if text.chars().count() <= characters {
        return text.to_owned();
    }
    text.chars().take(characters - 1).chain(['…']).collect()
}

/// The lanes and the throughput plot of one system.
#[derive(Serialize)]
struct Panel<'a> {
    /// The system's name and its y coordinate, if there are several systems.
    heading: Option<(&'a str, f64)>,
    lanes: Vec<PlacedLane<'a>>,
    top: f64,
    bottom: f64,
    grid: Vec<(f64, String)>,
    outages: Vec<(f64, f64)>,
    recovered: Vec<f64>,
    lines: Vec<Line<'a>>,
    offered_key: (f64, f64),
    outage_key: (f64, f64),
}

#[derive(Serialize)]
struct Line<'a> {
    /// The class, with its peak if that exceeds the scale.
    label: String,
    key: (f64, f64),
    colour: &'a str,
    ok: String,
    offered: String,
}

fn panel<'a>(timeline: &Timeline, system: &'a SystemTimeline, time: TimeAxis, mut top: f64) -> Panel<'a> {
    let heading = (timeline.systems.len() > 1).then_some((system.name.as_str(), top + 12.0));
    top += if heading.is_some() { HEADING } else { 0.0 };
    let mut lanes = Vec::new();
    for lane in &system.lanes {
        let lane = place(lane, time, top);
        // An image has no hover, so a lane without labels would mean nothing.
        if lane.bars.iter().any(|bar| !bar.label.is_empty()) {
            top = lane.bottom;
            lanes.push(lane);
        }
    }
    let bottom = top + PLOT;
    let classes: Vec<&ClassSeries> = system.classes.iter().filter(|it| it.main).collect();
    let peak = |counts: &[u64]| {
        rates(timeline, system, counts)
            .iter()
            .map(|it| it.1)
            .fold(1.0, f64::max)
    };
    let offered = classes.iter().map(|it| peak(&it.offered)).fold(1.0, f64::max);
    let highest = classes.iter().map(|it| peak(&it.ok)).fold(offered, f64::max);
    let highest = highest.min(offered * HEADROOM);
    let y = |rate: f64| round_to_tenth(bottom - rate.min(highest) / highest * (PLOT - 12.0));
    let path = |counts: &[u64]| {
        let points = rates(timeline, system, counts).into_iter();
        let points = points.map(|(at, rate)| format!("{},{}", time.x(at), y(rate)));
        points.collect::<Vec<_>>().join(" ")
    };
    let mut legend = Legend { x: LEFT, y: 0.0 };
    let mut lines = Vec::new();
    for class in classes {
        let label = match peak(&class.ok) {
            peak if peak > highest => format!("{} (peak {peak:.0}/s)", class.name),
            _ => class.name.to_owned(),
        };
        lines.push(Line {
            key: legend.place(&label),
            label,
            colour: &class.colour,
            ok: path(&class.ok),
            offered: path(&class.offered),
        });
    }
    let step = round_up_step(highest / 5.0).max(1.0);
    let levels = (0..).map(|index| f64::from(index) * step);
    let levels = levels.take_while(|level| *level <= highest);
    Panel {
        heading,
        lanes,
        top,
        bottom,
        grid: levels.map(|level| (y(level), level.to_string())).collect(),
        outages: system.outages.iter().map(|it| time.span(*it)).collect(),
        recovered: system.recovered.iter().map(|at| time.x(*at)).collect(),
        lines,
        offered_key: legend.place("offered load"),
        outage_key: legend.place("outage"),
    }
}

/// The place of a legend's next entry. `y` is relative to the first row.
struct Legend {
    x: f64,
    y: f64,
}

impl Legend {
    /// Returns the place of an entry, which is in a new row if the current row is full.
    fn place(&mut self, label: &str) -> (f64, f64) {
        let width = 21.0 + text_width(label);
        if self.x > LEFT && self.x + width > LEGEND_END {
            (self.x, self.y) = (LEFT, self.y + LEGEND_ROW);
        }
        let place = (self.x, self.y);
        self.x += width + 17.0;
        place
    }
}

/// Returns the time and the rate per second of each point. Partial buckets at both ends of the load are left out.
fn rates(timeline: &Timeline, system: &SystemTimeline, counts: &[u64]) -> Vec<(f64, f64)> {
    let first = (timeline.from_ms / timeline.bucket_ms).ceil() as usize;
    let end = ((timeline.load_end_ms / timeline.bucket_ms) as usize).min(counts.len());
    let counts = counts.get(first..end).unwrap_or_default();
    let merged = (counts.len() as f64 / POINTS_MAX).ceil().max(system.buckets_per_point);
    let point = |(index, chunk): (usize, &[u64])| {
        let at = (first as f64 + (index as f64 + 0.5) * merged) * timeline.bucket_ms;
        (
            at,
            chunk.iter().sum::<u64>() as f64 * 1e3 / (merged * timeline.bucket_ms),
        )
    };
    counts.chunks_exact(merged as usize).enumerate().map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legend_wraps_before_the_caption_of_the_time_axis() {
        let mut legend = Legend { x: LEFT, y: 0.0 };
        let labels = [
            "send (peak 400/s)",
            "deliver (peak 400/s)",
            "login (peak 400/s)",
            "offered load",
            "outage",
        ];
        let rows = labels.map(|label| legend.place(label).1);
        assert_eq!(rows, [0.0, 0.0, 0.0, 0.0, 0.0]);
        assert_eq!(legend.place("presence"), (LEFT, LEGEND_ROW));
    }
}
