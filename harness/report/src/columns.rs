//! Aligns the cells of a table for the terminal.

/// Formats aligned columns: the first left-aligned, the others right-aligned.
pub(crate) fn aligned(lines: &[Vec<String>]) -> String {
    let width = |column: usize| {
        lines
            .iter()
            .filter_map(|line| line.get(column))
            .map(|cell| cell.chars().count())
            .max()
    };
    let mut out = String::new();
    for line in lines {
        let mut text = String::from("  ");
        for (column, cell) in line.iter().enumerate() {
            let padding = " ".repeat(width(column).unwrap_or(0).saturating_sub(cell.chars().count()));
            match column {
                0 => text.extend([cell.as_str(), &padding]),
                _ => text.extend(["  ", &padding, cell.as_str()]),
            }
        }
        out.push_str(text.trim_end());
        out.push('\n');
    }
    out
}
