//! Parsing helpers for CSV files exported by spreadsheets in any locale.

use std::borrow::Cow;

use csv::{ReaderBuilder, StringRecord, Trim};

/// Detects the field separator from the first line. Locales with a decimal comma use semicolons.
pub(crate) fn separator(first: &str) -> u8 {
    [b';', b'\t']
        .into_iter()
        .find(|byte| first.as_bytes().contains(byte))
        .unwrap_or(b',')
}

/// Returns the lines with their 1-based numbers, skipping empty lines and `#` comments.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Splits a line into fields and removes their quotes.
pub(crate) fn fields(line: &str, separator: u8) -> StringRecord {
    let mut table = ReaderBuilder::new();
    table
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(Trim::All)
        .buffer_capacity(line.len().max(1));
    // Reading from memory cannot fail. An empty line has no fields.
    table
        .from_reader(line.as_bytes())
        .into_records()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// A number whose point or comma could be a thousands separator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AmbiguousNumber {
    #[error(
        "`{number}` is ambiguous; remove the point if it groups thousands, or add a fourth decimal \
         place"
    )]
    Point { number: String },
    #[error("`{number}` is ambiguous; use a decimal point and no comma")]
    Comma { number: String },
}

/// Returns whether `rest` starts with exactly three digits, like a group of thousands. A unit may
/// follow them.
fn is_group(rest: &str) -> bool {
    rest.bytes().take_while(u8::is_ascii_digit).count() == 3
}

/// Converts a decimal comma to a point. Rejects ambiguous numbers such as `1,500`, in which the
/// comma or point could be a thousands separator.
pub(crate) fn normalise_decimal(
    number: &str,
    separator: u8,
) -> Result<Cow<'_, str>, AmbiguousNumber> {
    // In locales with a decimal comma, points group thousands.
    if separator != b','
        && let Some((whole, rest)) = number.split_once('.')
        && (1..=3).contains(&whole.len())
        && !whole.starts_with('0')
        && is_group(rest)
    {
        return Err(AmbiguousNumber::Point {
            number: number.to_owned(),
        });
    }

    match number.split_once(',') {
        None => Ok(Cow::Borrowed(number)),
        Some((whole, decimals))
            if !decimals.contains([',', '.']) && !whole.contains('.') && !is_group(decimals) =>
        {
            Ok(Cow::Owned(format!("{whole}.{decimals}")))
        }
        Some(_) => Err(AmbiguousNumber::Comma {
            number: number.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_separators_and_keeps_line_numbers() {
        let read = |text: &str| {
            let separator = separator(lines(text).next().unwrap().1);
            let rows = lines(text).map(|(number, line)| (number, fields(line, separator)));
            rows.map(|(number, row)| (number, row.iter().collect::<Vec<_>>().join("|")))
                .collect::<Vec<_>>()
        };
        let expected = [(1, "a|b".to_owned()), (4, "x \"y\"|1,5".to_owned())];
        assert_eq!(read("a,b\n\n# half\n\"x \"\"y\"\"\",\"1,5\"\n"), expected);
        assert_eq!(read("a;b\r\n\r\n#\r\n\"x \"\"y\"\"\"; 1,5 \r\n"), expected);
        assert_eq!(read("a\tb\n\n\nx \"y\"\t1,5"), expected);
        assert_eq!(fields("a,,", b',').len(), 3);
    }

    #[test]
    fn converts_only_unambiguous_decimal_commas() {
        for (number, read) in [
            ("1.5", "1.5"),
            ("1,5", "1.5"),
            ("400,25", "400.25"),
            ("0,0005", "0.0005"),
            ("7", "7"),
        ] {
            assert_eq!(normalise_decimal(number, b',').unwrap(), read);
        }
        for number in ["1,500", "1,500.25", "1.500,25", "1,500,000"] {
            assert!(
                normalise_decimal(number, b',')
                    .unwrap_err()
                    .to_string()
                    .contains("is ambiguous"),
                "{number}"
            );
        }
    }
}
