//! Converts times and texts to coordinates in the chart.

pub(super) const WIDTH: f64 = 920.0;

/// The x coordinates of the plot's edges.
pub(super) const LEFT: f64 = 76.0;

pub(super) const RIGHT: f64 = WIDTH - 24.0;

/// Maps run time to x coordinates.
#[derive(Clone, Copy)]
pub(super) struct TimeAxis {
    pub(super) from_ms: f64,
    pub(super) to_ms: f64,
}

impl TimeAxis {
    pub(super) fn x(self, ms: f64) -> f64 {
        let share = (ms.clamp(self.from_ms, self.to_ms) - self.from_ms) / (self.to_ms - self.from_ms);
        round_to_tenth(LEFT + share * (RIGHT - LEFT))
    }

    /// Returns the x coordinate and width of an interval. Even an instant is wide enough to see.
    pub(super) fn span(self, (from_ms, to_ms): (f64, f64)) -> (f64, f64) {
        let x = self.x(from_ms);
        (x, round_to_tenth((self.x(to_ms) - x).max(1.5)))
    }

    /// Returns at most about ten ticks, labelled in seconds.
    pub(super) fn ticks(self) -> Vec<(f64, String)> {
        let step = round_up_step((self.to_ms - self.from_ms) / 10.0).max(1.0);
        let first = (self.from_ms / step).ceil();
        let ticks = (0..).map(|index| (first + f64::from(index)) * step);
        ticks
            .take_while(|at| *at <= self.to_ms)
            .map(|at| (self.x(at), format!("{} s", at / 1e3)))
            .collect()
    }
}

/// Estimates the width of a label in a wide font, because the viewer's font is unknown.
pub(super) fn text_width(text: &str) -> f64 {
    6.5 * text.chars().count() as f64
}

/// Rounds `least` up to 1, 2 or 5 times a power of ten.
pub(crate) fn round_up_step(least: f64) -> f64 {
    let power = 10f64.powf(least.max(1e-3).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * power);
    steps.into_iter().find(|step| *step >= least).unwrap_or(10.0 * power)
}

pub(super) fn round_to_tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}
