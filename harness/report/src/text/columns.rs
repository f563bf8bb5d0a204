//! Aligns the cells of a table for the terminal: names to the left, and numbers to the right.

/// Formats an indented table whose first column holds the names.
pub(crate) fn aligned(rows: &[Vec<String>]) -> String {
    aligned_rows(rows, 1).iter().map(|row| format!("  {row}\n")).collect()
}

/// Returns the text of each row. The first `name_columns` columns are aligned to the left.
pub(crate) fn aligned_rows(rows: &[Vec<String>], name_columns: usize) -> Vec<String> {
    let pad = |(column, cell): (usize, &String)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let width = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        match column < name_columns {
            true => format!("{cell:<width$}"),
            false => format!("{cell:>width$}"),
        }
    };
    let join = |row: &Vec<String>| Vec::from_iter(row.iter().enumerate().map(pad)).join("  ");
    rows.iter().map(|row| join(row).trim_end().to_owned()).collect()
}
