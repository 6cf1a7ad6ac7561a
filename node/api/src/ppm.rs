//! Formatting of the fields whose names end in `_ppm` (parts per million).

/// Formats parts per million as a percentage with two decimal places.
///
/// Only 0 is `0.00 %`, and only a million is `100.00 %`: it rounds down, and a tiny share is
/// `< 0.01 %`.
pub fn percent(ppm: impl Into<u64>) -> String {
    let ppm: u64 = ppm.into();
    match ppm {
        1..100 => "< 0.01 %".to_owned(),
        _ => format!("{}.{:02} %", ppm / 10_000, ppm % 10_000 / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_and_complete_shares_look_so() {
        let shown = [0_u32, 1, 99, 100, 999_999, 1_000_000].map(percent);
        assert_eq!(
            shown,
            [
                "0.00 %", "< 0.01 %", "< 0.01 %", "0.01 %", "99.99 %", "100.00 %"
            ]
        );
    }
}
