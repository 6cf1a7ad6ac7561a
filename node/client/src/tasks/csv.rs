//! A table as the inputs of several parts.

use super::TaskError;

/// Splits a CSV by lines into `parts` inputs, each with the header line; no line is cut, and the numbers of lines differ by
/// at most one.
///
/// # Errors
/// [`TaskError::Parts`] for no parts, [`TaskError::TooFewLines`] when a part would be empty.
pub fn split_csv(bytes: &[u8], parts: usize) -> Result<Vec<Vec<u8>>, TaskError> {
    if parts == 0 {
        return Err(TaskError::Parts(parts));
    }
    let mut lines = lines(bytes).into_iter().filter(|line| !line.trim_ascii().is_empty());
    let header = lines.next().unwrap_or_default();
    let lines: Vec<&[u8]> = lines.collect();
    if lines.len() < parts {
        return Err(TaskError::TooFewLines { parts, lines: lines.len() });
    }
    let ends = (1..=parts).map(|part| lines.len() * part / parts);
    let mut from = 0;
    let mut inputs = Vec::with_capacity(parts);
    for end in ends {
        let mut input = header.to_vec();
        for line in lines.iter().take(end).skip(from) {
            if !input.ends_with(b"\n") {
                input.push(b'\n');
            }
            input.extend_from_slice(line);
        }
        inputs.push(input);
        from = end;
    }
    Ok(inputs)
}

/// Lines with their ends; one within quotes ends none.
fn lines(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut is_quoted, mut before) = (false, b'\n');
    let ends_here = |byte: &u8| {
        // Elsewhere a quote is a letter like others; two of them within quotes end nothing.
        if *byte == b'"' && (is_quoted || matches!(before, b'\n' | b',' | b';' | b'\t' | b'"')) {
            is_quoted = !is_quoted;
        }
        before = *byte;
        *byte == b'\n' && !is_quoted
    };
    bytes.split_inclusive(ends_here).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_csv_is_split_by_lines_with_its_header_and_nothing_lost() {
        let csv = "hour,value\n".to_owned() + &(0..23).map(|n| format!("{n},{n}\n")).collect::<String>() + "\n23,23";
        for parts in [1, 2, 7, 24] {
            let inputs = split_csv(csv.as_bytes(), parts).unwrap();
            assert_eq!(inputs.len(), parts);
            let mut lines = Vec::new();
            let mut sizes = Vec::new();
            for input in &inputs {
                let text = std::str::from_utf8(input).unwrap();
                assert!(text.starts_with("hour,value\n"));
                sizes.push(text.lines().count() - 1);
                lines.extend(text.lines().skip(1).map(str::to_owned));
            }
            assert_eq!(lines, (0..24).map(|n| format!("{n},{n}")).collect::<Vec<_>>());
            assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{sizes:?}");
        }
    }

    #[test]
    fn a_line_within_quotes_is_not_cut() {
        let rows = ["name,note\n", "\"a\",\"two\nlines, \"\"so\"\"\n\"\n", "b,5\" wide\n", "c,\n"];
        let inputs = split_csv(rows.concat().as_bytes(), 3).unwrap();
        assert_eq!(inputs, rows[1..].iter().map(|row| [rows[0], row].concat().into_bytes()).collect::<Vec<_>>());
    }

    #[test]
    fn parts_without_lines_are_refused() {
        assert!(matches!(split_csv(b"a,b\n1,2\n", 2), Err(TaskError::TooFewLines { parts: 2, lines: 1 })));
        assert!(matches!(split_csv(b"", 1), Err(TaskError::TooFewLines { parts: 1, lines: 0 })));
        assert!(matches!(split_csv(b"a\n1\n", 0), Err(TaskError::Parts(0))));
    }
}
