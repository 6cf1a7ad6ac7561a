//! Borderless tables that adapt to the terminal's width.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};
use mesh30k_ledger::types::visible;

use crate::line::{Line, Tone};
use crate::output::terminal_columns;
use crate::text::{width, wrap};

/// Maximum width of a cell that is never wrapped. Wide enough for a date or an amount with its
/// unit.
const SHORT_CELL: usize = 23;
/// Spaces between columns.
const GAP: usize = 2;

/// Renders a table. The columns listed in `right` are right-aligned, and control characters in
/// cells are escaped.
///
/// If stdout is not a terminal, each row is one line. On a narrow terminal, the first layout that
/// fits is used:
/// 1. One table with wrapped cells and headings.
/// 2. Several stacked tables, if all cells are narrow.
/// 3. One `heading: value` record per row.
///
/// Nothing is truncated. A hash is not split if it fits on a line.
pub fn table(headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> Vec<String> {
    fitted(
        headings,
        right,
        rows,
        terminal_columns().unwrap_or(usize::MAX),
    )
}

fn fitted(
    headings: &[&str],
    right: &[usize],
    mut rows: Vec<Vec<String>>,
    columns: usize,
) -> Vec<String> {
    for cell in rows.iter_mut().flatten() {
        *cell = visible(cell).into_owned();
    }

    let Some(widths) = widths(headings, &rows, columns) else {
        if let Some(lines) = continued(headings, right, &rows, columns) {
            return lines;
        }
        // Like the table layout, leave one column free for callers that indent the lines.
        let records: Vec<Vec<Line>> = rows
            .iter()
            .map(|row| record(headings, row, columns.saturating_sub(1)))
            .collect();
        return records
            .join(&Line::default())
            .iter()
            .map(Line::to_string)
            .collect();
    };

    let fit = |(column, cell): (usize, &str)| match widths.get(column) {
        Some(&most) if width(cell) > most => wrap(cell, "", most).join("\n"),
        _ => cell.to_owned(),
    };
    let mut table = Table::new();
    table
        .load_style(NOTHING)
        .set_header(headings.iter().copied().enumerate().map(fit));
    table.add_rows(
        rows.iter()
            .map(|row| row.iter().map(String::as_str).enumerate().map(fit)),
    );

    for index in right {
        if let Some(column) = table.column_mut(*index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }

    table
        .to_string()
        .lines()
        .map(|line| line.trim_end().to_owned())
        .collect()
}

/// Splits a table by columns into stacked tables, repeating the first column in each. Returns
/// `None` if any cell is wider than half a line.
fn continued(
    headings: &[&str],
    right: &[usize],
    rows: &[Vec<String>],
    columns: usize,
) -> Option<Vec<String>> {
    if rows.iter().flatten().any(|cell| width(cell) > columns / 2) {
        return None;
    }

    let fitting =
        (3..headings.len()).rfind(|end| widths(&headings[..*end], rows, columns).is_some())?;
    let part = |others: std::ops::Range<usize>| {
        let kept: Vec<usize> = std::iter::once(0).chain(others).collect();
        let headings: Vec<&str> = kept.iter().map(|column| headings[*column]).collect();
        let right: Vec<usize> = (0..kept.len())
            .filter(|place| right.contains(&kept[*place]))
            .collect();
        let rows = rows.iter().map(|row| {
            kept.iter()
                .filter_map(|column| row.get(*column).cloned())
                .collect()
        });
        fitted(&headings, &right, rows.collect(), columns)
    };
    Some([part(1..fitting), part(fitting..headings.len())].join(&String::new()))
}

/// Computes column widths by shrinking the widest column until the table fits. Returns `None` if it
/// cannot fit.
fn widths(headings: &[&str], rows: &[Vec<String>], columns: usize) -> Option<Vec<usize>> {
    let longest_word = |text: &str| text.split_whitespace().map(width).max().unwrap_or(0);
    let bounds = headings.iter().enumerate().map(|(column, heading)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.fold(
            (width(heading).max(1), longest_word(heading).max(1)),
            |(wanted, least), cell| {
                (
                    wanted.max(width(cell)),
                    least
                        .max(longest_word(cell))
                        .max(width(cell).min(SHORT_CELL)),
                )
            },
        )
    });

    let mut bounds: Vec<(usize, usize)> = bounds.collect();
    while bounds.iter().map(|(wanted, _)| wanted + GAP).sum::<usize>() > columns {
        bounds
            .iter_mut()
            .filter(|(wanted, least)| wanted > least)
            .max()?
            .0 -= 1;
    }
    Some(bounds.into_iter().map(|(wanted, _)| wanted).collect())
}

/// Renders a row as `heading: value` pairs, with as many per line as fit.
fn record(headings: &[&str], row: &[String], columns: usize) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for (heading, cell) in headings
        .iter()
        .zip(row)
        .filter(|(_, cell)| !cell.is_empty())
    {
        let field = if heading.is_empty() {
            cell.clone()
        } else {
            format!("{heading}: {cell}")
        };
        match lines.pop_if(|line| line.width() + width(&field) + 3 <= columns) {
            Some(line) => lines.push(line.and(Tone::Plain, format!("   {field}"))),
            None => lines.extend(Tone::Plain.of(" ").paragraph(Tone::Plain, &field, columns)),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_and_right_aligns_numbers() {
        let rows = vec![
            vec!["A edge".to_owned(), "200".to_owned()],
            vec!["D gpu".to_owned(), "7".to_owned()],
        ];
        assert_eq!(
            table(&["class", "agents"], &[1], rows),
            [" class   agents", " A edge     200", " D gpu        7"]
        );
    }

    #[test]
    fn fits_any_width_without_losing_content() {
        let hash = "5f".repeat(32);
        let title = "zig zag 字字字 ".repeat(9);
        let rows = vec![
            vec![
                hash.clone(),
                "12.500000 FTNS".to_owned(),
                String::new(),
                title
            ];
            2
        ];
        for columns in 20..250 {
            let lines = fitted(
                &["escrow", "amount paid", "", "title"],
                &[1],
                rows.clone(),
                columns,
            );
            let shown = lines.join("\n");
            assert!(
                lines.iter().all(|line| width(line) < columns),
                "{columns}:\n{shown}"
            );
            assert_eq!(
                shown.matches(['z', '字']).count(),
                90,
                "{columns}:\n{shown}"
            );
            assert!(
                columns < 66 || shown.contains(&hash) && shown.contains("12.500000 FTNS"),
                "{columns}:\n{shown}"
            );
            assert_eq!(
                shown.contains("escrow:"),
                columns < 110,
                "{columns}:\n{shown}"
            );
        }
    }

    #[test]
    fn narrow_numeric_table_is_split_by_columns() {
        let rows = vec![["KE", "1", "2", "3"].map(str::to_owned).to_vec()];
        let lines = fitted(&["of", "parts", "green", "paid"], &[1, 2, 3], rows, 20);
        assert_eq!(
            lines,
            [
                " of  parts  green",
                " KE      1      2",
                "",
                " of  paid",
                " KE     3"
            ]
        );
    }

    #[test]
    fn cell_cannot_inject_row() {
        let rows = vec![vec![
            "1".to_owned(),
            "waves\n 2   free money\u{1b}[8m".to_owned(),
        ]];
        assert_eq!(
            table(&["n", "title"], &[], rows),
            [" n  title", " 1  waves\\u000a 2   free money\\u001b[8m"]
        );
    }
}
