//! Lays out a lane so that no labels overlap. `html/charts.js` follows the same rules.

use serde::Serialize;

use super::scale::{LEFT, RIGHT, TimeAxis, text_width};
use crate::timeline::{Bar, Lane};

/// Height of a row: a label above a bar.
const ROW: f64 = 23.0;
/// Space between a label and the start of its bar.
const PADDING: f64 = 4.0;

/// A lane with coordinates.
#[derive(Serialize)]
pub(super) struct PlacedLane<'a> {
    title: &'a str,
    top: f64,
    pub(super) bottom: f64,
    pub(super) bars: Vec<PlacedBar<'a>>,
}

#[derive(Serialize)]
pub(super) struct PlacedBar<'a> {
    x: f64,
    y: f64,
    /// The x coordinate and width of each filled part.
    parts: Vec<(f64, f64)>,
    colour: &'static str,
    tooltip: &'a str,
    /// Empty if there is no room.
    pub(super) label: &'a str,
    label_x: f64,
    /// Whether the label ends at `label_x`, left of the bar.
    flipped: bool,
}

/// Places the lane with its full labels if they all fit, and otherwise with the short ones.
pub(super) fn place(lane: &Lane, time: TimeAxis, top: f64) -> PlacedLane<'_> {
    let full = place_with(lane, time, top, |bar| &bar.label);
    if full.bars.iter().all(|bar| !bar.label.is_empty()) {
        return full;
    }
    place_with(lane, time, top, |bar| &bar.short)
}

fn place_with(lane: &Lane, time: TimeAxis, top: f64, label: fn(&Bar) -> &str) -> PlacedLane<'_> {
    // How far to the right each row is taken.
    let mut taken = vec![f64::NEG_INFINITY; lane.rows.max(1)];
    let (mut bars, mut rows) = (Vec::new(), 1);
    for bar in &lane.bars {
        let (x, end) = (time.x(bar.from_ms), time.x(bar.to_ms));
        let width = text_width(label(bar)) + 2.0 * PADDING;
        let flipped = x + width > RIGHT;
        let (left, right) = if flipped { (x - width, x) } else { (x, x + width) };
        let fits = if lane.rows == 0 { width <= end - x } else { left >= LEFT };
        let free_from = |from: f64| taken.iter().position(|edge| *edge <= from);
        let labelled = free_from(left).filter(|_| fits);
        let row = labelled.or_else(|| free_from(x)).unwrap_or(0);
        taken[row] = taken[row].max(end).max(if labelled.is_some() { right } else { end });
        rows = rows.max(row + 1);
        let whole = [(bar.from_ms, bar.to_ms)];
        let parts = if bar.bursts.is_empty() {
            &whole[..]
        } else {
            &bar.bursts[..]
        };
        bars.push(PlacedBar {
            x,
            y: top + row as f64 * ROW,
            parts: parts.iter().map(|part| time.span(*part)).collect(),
            colour: bar.colour,
            tooltip: &bar.label,
            label: if labelled.is_some() { label(bar) } else { "" },
            label_x: if flipped { x - PADDING } else { x + PADDING },
            flipped,
        });
    }
    PlacedLane {
        title: &lane.title,
        top,
        bottom: top + rows as f64 * ROW,
        bars,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places instants at `times` on an axis of 1000 ms, and returns the row and label of each.
    fn placed(rows: usize, times: &[f64]) -> Vec<(f64, String)> {
        let bar = |at: &f64| Bar {
            from_ms: *at,
            to_ms: *at,
            label: "a label that takes a quarter".to_owned(),
            short: "short".to_owned(),
            colour: "ink",
            bursts: Vec::new(),
        };
        let lane = Lane {
            title: String::new(),
            rows,
            bars: times.iter().map(bar).collect(),
        };
        let time = TimeAxis {
            from_ms: 0.0,
            to_ms: 1000.0,
        };
        let bars = place(&lane, time, 0.0).bars;
        bars.iter()
            .map(|it| (it.y / ROW, it.label.chars().take(5).collect()))
            .collect()
    }

    #[test]
    fn labels_move_to_another_row_then_shorten_then_disappear() {
        let expected = |bars: &[(f64, &str)]| bars.iter().map(|it| (it.0, it.1.to_owned())).collect::<Vec<_>>();
        assert_eq!(
            placed(2, &[0.0, 100.0, 500.0]),
            expected(&[(0.0, "a lab"), (1.0, "a lab"), (0.0, "a lab")])
        );
        assert_eq!(placed(1, &[0.0, 100.0]), expected(&[(0.0, "short"), (0.0, "short")]));
        assert_eq!(placed(1, &[0.0, 10.0]), expected(&[(0.0, "short"), (0.0, "")]));
        // The second label has no room on the right, and would cover the first on the left.
        assert_eq!(placed(2, &[600.0, 990.0]), expected(&[(0.0, "a lab"), (1.0, "a lab")]));
    }
}
