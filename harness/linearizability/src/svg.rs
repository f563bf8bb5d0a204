//! Draws a [`Window`].

use crate::window::{Window, details};

const WIDTH: usize = 900;
const MARGIN: usize = 16;
const ROW: usize = 40;
/// Longer labels lose their middle.
const LABEL_CHARS_MAX: usize = 60;

impl Window {
    /// Returns an SVG image with one bar for each operation on `key`. `time` formats a call or a return. The axis keeps
    /// only the order of events, since nothing else matters.
    pub fn svg(&self, key: &str, time: &dyn Fn(u64) -> String) -> String {
        let (shown, omitted) = self.shown();
        let mut times = Vec::from_iter(shown.iter().flat_map(|it| [it.call, it.done.unwrap_or(u64::MAX)]));
        times.sort_unstable();
        times.dedup();
        let x = |at| MARGIN + times.partition_point(|it| *it < at) * (WIDTH - 2 * MARGIN) / (times.len().max(2) - 1);
        let (height, key) = (ROW * (shown.len() + 2), label(key));
        let mut svg = format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" style="max-width:{WIDTH}px" role="img" font-family="sans-serif" font-size="13" fill="#1d2329">
<title>Operations that are not linearizable</title><rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>
<text x="{MARGIN}" y="24" font-weight="bold">No order of the operations on {key} explains the result in red</text>
"##
        );
        for (row, it) in (1..).zip(shown) {
            let (left, right, y) = (x(it.call), x(it.done.unwrap_or(u64::MAX)), row * ROW + 14);
            let colour = match it.done {
                Some(done) if done == self.end => "#c02b24",
                Some(_) => "#1d5fbf",
                None => "#aab2ba",
            };
            let (anchor, at) = if left + right > WIDTH {
                ("end", right)
            } else {
                ("start", left)
            };
            let (action, details) = (label(&it.action.to_string()), label(&details(it, time)));
            let (top, width) = (y + 6, right.saturating_sub(left).max(2));
            svg += &format!(
                r##"<text x="{at}" y="{y}" text-anchor="{anchor}">{action} <tspan fill="#5d6872">({details})</tspan></text>
<rect x="{left}" y="{top}" width="{width}" height="10" rx="3" fill="{colour}"/>
"##
            );
        }
        let rest = if omitted > 0 {
            format!(" {omitted} earlier operations are not shown.")
        } else {
            String::new()
        };
        let (y, note) = (
            height - MARGIN,
            "Each bar runs from a call to its return, not to scale.",
        );
        svg + &format!(r##"<text x="{MARGIN}" y="{y}" fill="#5d6872">{note}{rest}</text></svg>"##)
    }
}

fn label(text: &str) -> String {
    let mut letters = Vec::from_iter(text.chars().filter(|it| !it.is_control()));
    if letters.len() > LABEL_CHARS_MAX {
        letters.splice(LABEL_CHARS_MAX / 3..letters.len() - LABEL_CHARS_MAX * 2 / 3, ['…']);
    }
    String::from_iter(letters)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
