//! Tables as spreadsheets of all countries save them.

use std::borrow::Cow;

use csv::{ReaderBuilder, StringRecord, Trim};

/// What stands between the fields, told by the first line: where a comma begins the decimals it is a semicolon.
pub(crate) fn separator(first: &str) -> u8 {
    [b';', b'\t'].into_iter().find(|byte| first.as_bytes().contains(byte)).unwrap_or(b',')
}

/// The lines of a table with their numbers from 1, but for empty ones and those that begin with `#`.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The fields of a line without their quotes.
pub(crate) fn fields(line: &str, separator: u8) -> StringRecord {
    let mut table = ReaderBuilder::new();
    table.delimiter(separator).has_headers(false).flexible(true).trim(Trim::All).buffer_capacity(line.len().max(1));
    // A text in memory can be read; a line that holds nothing has no fields.
    table.from_reader(line.as_bytes()).into_records().next().and_then(Result::ok).unwrap_or_default()
}

/// A number with a decimal point, whose decimals may have followed a comma. What could mean two numbers is refused.
pub(crate) fn with_point(number: &str, separator: u8) -> Result<Cow<'_, str>, String> {
    // A unit may follow the digits.
    let is_group = |rest: &str| rest.bytes().take_while(u8::is_ascii_digit).count() == 3;
    // Where commas begin decimals, points group thousands.
    if separator != b','
        && let Some((whole, rest)) = number.split_once('.')
        && (1..=3).contains(&whole.len())
        && !whole.starts_with('0')
        && is_group(rest)
    {
        return Err(format!("`{number}` can be read in two ways; leave the point out, or add a fourth decimal"));
    }
    match number.split_once(',') {
        None => Ok(Cow::Borrowed(number)),
        Some((whole, decimals)) if !decimals.contains([',', '.']) && !whole.contains('.') && !is_group(decimals) => {
            Ok(Cow::Owned(format!("{whole}.{decimals}")))
        }
        Some(_) => {
            Err(format!("`{number}` can be read in two ways; write it with a point before the decimals and no comma"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_of_all_countries_are_read_and_keep_their_lines() {
        let read = |text: &str| {
            let separator = separator(lines(text).next().unwrap().1);
            let rows = lines(text).map(|(number, line)| (number, fields(line, separator)));
            rows.map(|(number, row)| (number, row.iter().collect::<Vec<_>>().join("|"))).collect::<Vec<_>>()
        };
        let expected = [(1, "a|b".to_owned()), (4, "x \"y\"|1,5".to_owned())];
        assert_eq!(read("a,b\n\n# half\n\"x \"\"y\"\"\",\"1,5\"\n"), expected);
        assert_eq!(read("a;b\r\n\r\n#\r\n\"x \"\"y\"\"\"; 1,5 \r\n"), expected);
        assert_eq!(read("a\tb\n\n\nx \"y\"\t1,5"), expected);
        assert_eq!(fields("a,,", b',').len(), 3);
    }

    #[test]
    fn a_comma_that_can_only_begin_decimals_does() {
        for (number, read) in [("1.5", "1.5"), ("1,5", "1.5"), ("400,25", "400.25"), ("0,0005", "0.0005"), ("7", "7")] {
            assert_eq!(with_point(number, b',').unwrap(), read);
        }
        for number in ["1,500", "1,500.25", "1.500,25", "1,500,000"] {
            assert!(with_point(number, b',').unwrap_err().contains("two ways"), "{number}");
        }
    }
}
