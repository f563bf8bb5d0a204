//! A table of report.html.

use serde::Serialize;

/// The cell of a value that does not apply or was not measured.
pub(super) const NO_VALUE: &str = "–";
/// Maximum number of rows. This bounds the file size; run.json has them all.
const ROWS_MAX: usize = 200;

/// A table whose rows all have one cell per column.
#[derive(Serialize)]
pub(super) struct Table {
    /// If not empty, the table is collapsed under this text.
    summary: String,
    note: &'static str,
    columns: Vec<Column>,
    pub(super) rows: Vec<Row>,
    /// The number of rows beyond [`ROWS_MAX`].
    omitted: usize,
    /// Where those rows can be found.
    rest_in: &'static str,
}

#[derive(Serialize)]
struct Column {
    name: String,
    numeric: bool,
}

#[derive(Serialize)]
pub(super) struct Row {
    /// `pass`, `fail`, `unknown`, or empty for a row without a verdict.
    pub(super) verdict: &'static str,
    pub(super) cells: Vec<String>,
}

impl From<Vec<String>> for Row {
    fn from(cells: Vec<String>) -> Self {
        Self { verdict: "", cells }
    }
}

impl Table {
    /// Builds a table without the columns that have no values. A name that starts with `#` marks a numeric column.
    pub(super) fn new<R: Into<Row>>(columns: &[impl AsRef<str>], mut rows: impl Iterator<Item = R>) -> Self {
        let mut shown: Vec<Row> = rows.by_ref().take(ROWS_MAX).map(Into::into).collect();
        let has_value = |cell: &String| !cell.is_empty() && cell != NO_VALUE;
        let used: Vec<usize> = (0..columns.len())
            .filter(|index| shown.iter().any(|row| row.cells.get(*index).is_some_and(has_value)))
            .collect();
        for row in &mut shown {
            let cell = |index: &usize| row.cells.get(*index).cloned().unwrap_or_default();
            row.cells = used.iter().map(cell).collect();
        }
        let column = |index: &usize| {
            let name = columns[*index].as_ref();
            Column {
                name: name.trim_start_matches('#').to_owned(),
                numeric: name.starts_with('#'),
            }
        };
        Self {
            summary: String::new(),
            note: "",
            columns: used.iter().map(column).collect(),
            rows: shown,
            omitted: rows.count(),
            rest_in: "run.json",
        }
    }

    pub(super) fn collapsed(self, summary: impl Into<String>) -> Self {
        let summary = summary.into();
        Self { summary, ..self }
    }

    pub(super) fn with_rest_in(self, rest_in: &'static str) -> Self {
        Self { rest_in, ..self }
    }

    pub(super) fn with_note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_empty_columns_and_counts_excess_rows() {
        let rows = (0..ROWS_MAX + 7).map(|index| vec![NO_VALUE.to_owned(), index.to_string()]);
        let table = Table::new(&["unused", "#index"], rows);
        assert_eq!((table.rows.len(), table.omitted), (ROWS_MAX, 7));
        assert!(matches!(&table.columns[..], [Column { name, numeric: true }] if name == "index"));
        assert_eq!(table.rows[3].cells, ["3"]);
    }
}
