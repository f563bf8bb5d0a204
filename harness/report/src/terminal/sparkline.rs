//! Block characters for terminal sparklines.

const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Returns the block character for `height`, clamped to the range from 0 (lowest) to 7 (highest).
pub(crate) fn bar(height: f64) -> char {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "clamped to the eight levels"
    )]
    let level = height.round().clamp(0.0, 7.0) as usize;
    LEVELS[level]
}

/// Returns one bar per time, scaled to the longest time. `None` stands for "never".
pub(crate) fn of_times(times: &[Option<f64>]) -> String {
    let longest = times.iter().flatten().fold(f64::MIN_POSITIVE, |a, b| a.max(*b));
    let bars = times.iter().map(|time| time.map_or('∞', |it| bar(it / longest * 7.0)));
    bars.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_scaled_to_the_longest() {
        assert_eq!(of_times(&[Some(200.0), None, Some(120.0)]), "█∞▅");
    }

    #[test]
    fn heights_are_clamped() {
        let heights = [-3.0, 0.0, 3.4, 7.0, f64::INFINITY, f64::NAN];
        assert_eq!(heights.map(bar), ['▁', '▁', '▄', '█', '█', '▁']);
    }
}
