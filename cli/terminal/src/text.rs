//! Number formatting and word wrapping.

use mesh30k_ledger::types::SpanMs;
use unicode_width::UnicodeWidthStr as _;

/// Formats an integer with thousands separators: `1,680`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a percentage with one decimal place, or `-` if `whole` is 0.
///
/// It rounds down, so `100.0 %` appears only when `part` equals `whole`. `0.0 %` appears only when
/// `part` is 0; a tiny share is `< 0.1 %`.
pub fn percent(part: u64, whole: u64) -> String {
    match (u128::from(part) * 1_000).checked_div(u128::from(whole)) {
        None => "-".to_owned(),
        Some(0) if part > 0 => "< 0.1 %".to_owned(),
        Some(thousandths) => format!("{}.{} %", thousandths / 10, thousandths % 10),
    }
}

/// Formats microseconds as milliseconds. Uses two decimal places below 10 ms, one below 100 ms, and
/// otherwise none. Values of 10 s or more use larger units.
pub fn millis(us: u64) -> String {
    match us {
        0..10_000 => format!("{}.{:02} ms", us / 1_000, us % 1_000 / 10),
        10_000..100_000 => format!("{}.{} ms", us / 1_000, us % 1_000 / 100),
        100_000..10_000_000 => format!("{} ms", grouped(us / 1_000)),
        _ => SpanMs(us / 1_000).to_string(),
    }
}

/// Formats a count with its noun: `1 agent`, `1,200 agents`.
pub fn count(number: usize, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        grouped(number as u64),
        if number == 1 { "" } else { "s" }
    )
}

/// Returns the display width in columns.
pub(crate) fn width(text: &str) -> usize {
    text.width()
}

/// Wraps text into lines of at most `columns` columns, each starting with `indent`. A word that
/// does not fit gets its own line.
pub fn wrap(text: &str, indent: &str, columns: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for word in text.split_whitespace() {
        if !line.is_empty() && width(indent) + width(&line) + 1 + width(word) > columns {
            lines.push(format!("{indent}{line}"));
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    if !line.is_empty() {
        lines.push(format!("{indent}{line}"));
    }
    lines
}

/// Formats a value, or `-` if it is missing.
pub fn or_dash(value: Option<impl ToString>) -> String {
    match value {
        Some(value) => value.to_string(),
        None => "-".to_owned(),
    }
}

/// Joins an error and its causes into one line, omitting causes that repeat earlier text.
pub fn sentence(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let message = cause.to_string();
        if !text.contains(&message) {
            if !text.is_empty() {
                text.push_str(": ");
            }
            text.push_str(&message);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers_and_rounds_down() {
        assert_eq!(
            [
                grouped(0),
                grouped(999),
                grouped(1_680),
                grouped(34_992_000)
            ],
            ["0", "999", "1,680", "34,992,000"]
        );
        assert_eq!(
            [percent(999, 1_000), percent(9_999, 10_000), percent(5, 5)],
            ["99.9 %", "99.9 %", "100.0 %"]
        );
        assert_eq!(percent(0, 0), "-");
        assert_eq!(
            [millis(940), millis(12_345), millis(1_234_567)],
            ["0.94 ms", "12.3 ms", "1,234 ms"]
        );
        assert_eq!(millis(90_000_000), "1 min 30 s");
    }

    #[test]
    fn only_empty_and_complete_shares_look_so() {
        for whole in [1_001, 200_000_000_000_000, u64::MAX] {
            let shown = [0, 1, whole - 1, whole].map(|part| percent(part, whole));
            assert_eq!(shown, ["0.0 %", "< 0.1 %", "99.9 %", "100.0 %"]);
        }
        assert_eq!(percent(1, 1_000), "0.1 %");
    }

    #[test]
    fn width_counts_columns() {
        let widths = ["字", "e\u{301}", "✓", "😀", "ｶ"].map(width);
        assert_eq!(widths, [2, 1, 1, 2, 1]);
    }

    #[test]
    fn wraps_at_word_boundaries() {
        assert_eq!(
            wrap("a bb ccc dddd", "  ", 8),
            ["  a bb", "  ccc", "  dddd"]
        );
        assert_eq!(wrap("unbreakable", "", 3), ["unbreakable"]);
        assert!(wrap("", "  ", 10).is_empty());
    }
}
