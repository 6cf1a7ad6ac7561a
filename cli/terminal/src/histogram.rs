//! Histogram of release times relative to the target time T, drawn with block characters.

/// Bin edges in milliseconds from T. Bins are narrower near T.
const EDGES_MS: [i64; 13] = [
    -250, -100, -50, -20, -10, -5, 5, 10, 20, 50, 100, 250, 1_000,
];
/// Maximum bar width, in characters.
const BAR_COLUMNS: usize = 46;
/// Partial block characters, in eighths of a cell. They keep small counts visible.
const EIGHTHS: [char; 8] = ['▏', '▎', '▍', '▌', '▋', '▊', '▉', '█'];

/// Renders one line per bin, with its range, bar and count.
///
/// `missing` is the number of enrolled agents that never acted. They count as having missed T and
/// get their own line.
pub fn histogram(errors_us: &[i64], missing: u64) -> Vec<String> {
    let counts = bin_counts(errors_us);
    let most = counts.iter().copied().max().unwrap_or(0).max(missing);
    let mut lines: Vec<String> = counts
        .iter()
        .enumerate()
        .map(|(bin, &count)| line(&label(bin), count, most, bin == CENTRE_BIN))
        .collect();
    lines.push(line("never released", missing, most, false));
    lines
}

/// Index of the bin that contains T: -5 to +5 ms.
const CENTRE_BIN: usize = 6;

fn bin_counts(errors_us: &[i64]) -> Vec<u64> {
    let mut counts = vec![0_u64; EDGES_MS.len() + 1];
    for error in errors_us {
        let bin = EDGES_MS.partition_point(|edge| edge * 1_000 <= *error);
        counts[bin] += 1;
    }
    counts
}

fn label(bin: usize) -> String {
    match (
        bin.checked_sub(1).map(|low| EDGES_MS[low]),
        EDGES_MS.get(bin),
    ) {
        (None, Some(high)) => format!("below {high:+} ms"),
        (Some(low), None) => format!("from {low:+} ms"),
        (Some(low), Some(high)) => format!("{low:+} to {high:+} ms"),
        (None, None) => String::new(),
    }
}

fn line(label: &str, count: u64, most: u64, is_centre: bool) -> String {
    let mark = if is_centre { "T" } else { " " };
    format!(
        "{label:>16} {mark}│{} {count}",
        bar(count, most, BAR_COLUMNS)
    )
}

/// Renders a bar of at most `columns` characters. Any non-zero count is visible.
pub fn bar(count: u64, most: u64, columns: usize) -> String {
    if count == 0 || most == 0 {
        return String::new();
    }
    let cells = columns as u64 * 8;
    let eighths = ((u128::from(count) * u128::from(cells)) / u128::from(most)).max(1) as usize;
    let mut bar: String = std::iter::repeat_n('█', eighths / 8).collect();
    if !eighths.is_multiple_of(8) {
        bar.push(EIGHTHS[eighths % 8 - 1]);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sample_falls_in_one_bin() {
        let errors: Vec<i64> = (-400..2_000).map(|ms| ms * 1_000).collect();
        assert_eq!(bin_counts(&errors).iter().sum::<u64>(), errors.len() as u64);
    }

    #[test]
    fn centre_bin_covers_five_milliseconds_each_way() {
        let counts = bin_counts(&[-5_000, 0, 4_999, 5_000, -5_001]);
        assert_eq!(counts[CENTRE_BIN], 3);
    }

    #[test]
    fn rendering_matches_expected_output() {
        let drawn = histogram(&[-7_000, 0, 1_000, 2_000, 4_000, 30_000], 1);
        let shown: Vec<&str> = drawn
            .iter()
            .filter(|line| !line.ends_with("│ 0"))
            .map(String::as_str)
            .collect();
        let expected = [
            "    -10 to -5 ms  │███████████▌ 1",
            "     -5 to +5 ms T│██████████████████████████████████████████████ 4",
            "   +20 to +50 ms  │███████████▌ 1",
            "  never released  │███████████▌ 1",
        ];
        assert_eq!(shown, expected);
        assert!(
            drawn
                .iter()
                .all(|line| line.chars().count() <= crate::COLUMNS - 2)
        );
    }

    #[test]
    fn single_miss_among_thousands_is_visible() {
        let lines = histogram(&vec![0; 30_000], 1);
        assert!(lines.last().unwrap().contains('▏'));
    }
}
