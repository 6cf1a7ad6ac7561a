//! Sizes and large counts, as people write them: `8MiB`, `1.5 GB`, `500M`.

use mesh30k_ledger::types::decimal;

const PREFIXES: [&str; 5] = ["", "k", "m", "g", "t"];

/// Parses a positive size in bytes. As in GNU coreutils, `M` and `MiB` are powers of 1,024, and
/// `MB` is one of 1,000.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, &'static str> {
    let bytes = parse(text, &[("ib", 1_024), ("b", 1_000), ("", 1_024)]);
    bytes.ok_or("use a size above zero, such as 512KiB, 8MiB or 1.5GB")
}

/// Parses a positive count with an optional suffix `k`, `M`, `G` or `T`.
pub(super) fn parse_count(text: &str) -> Result<u64, &'static str> {
    parse(text, &[("", 1_000)]).ok_or("use a number above zero, such as 250000, 500M or 3T")
}

/// Parses a number, a prefix and a unit. Each unit comes with the base of its prefixes.
fn parse(text: &str, units: &[(&str, u128)]) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let (text, base) = units
        .iter()
        .find_map(|&(unit, base)| Some((text.strip_suffix(unit)?, base)))?;
    let (number, prefix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (power, _) = (0_u32..)
        .zip(PREFIXES)
        .find(|(_, known)| *known == prefix)?;
    let thousandths = u128::from(decimal(number.trim(), 3).ok()?);
    u64::try_from(thousandths * base.pow(power) / 1_000)
        .ok()
        .filter(|value| *value > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_like_coreutils() {
        let sizes = [
            ("7", 7),
            ("7B", 7),
            ("8MiB", 8 << 20),
            ("8m", 8 << 20),
            ("1.5 GB", 1_500_000_000),
            (" 1k", 1_024),
        ];
        for (text, bytes) in sizes {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        assert_eq!(
            [parse_count("3T"), parse_count("2.5M")],
            [Ok(3_000_000_000_000), Ok(2_500_000)]
        );
    }

    #[test]
    fn rejects_zero_overflow_and_unknown_units() {
        for text in [
            "",
            "0",
            "0.1",
            "-1",
            "MiB",
            "8 MiBs",
            "1PiB",
            "1e9",
            "99999999TiB",
            "8 \u{b5}B",
        ] {
            assert!(
                parse_bytes(text).is_err() && parse_count(text).is_err(),
                "{text}"
            );
        }
    }
}
