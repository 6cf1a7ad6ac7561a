//! Human-readable formatting of energy, carbon, amounts and times, and parsing of percentages.

use mesh30k_ledger::types::{TimeMs, Uftns, decimal};
use mesh30k_terminal::hour;

/// Parses a percentage into ppm.
pub(crate) fn percentage(text: &str) -> Result<u32, &'static str> {
    let ppm = text
        .strip_suffix('%')
        .and_then(|number| decimal(number.trim_end(), 4).ok());
    ppm.and_then(|ppm| u32::try_from(ppm).ok())
        .ok_or("use a percentage, such as 5% or 0.25%")
}

/// Formats millijoules in the largest unit that gives a value of at least one.
pub(crate) fn energy(mj: u64) -> String {
    scaled(
        mj as f64,
        &[(3.6e9, "kWh"), (3.6e6, "Wh"), (1e3, "J"), (1.0, "mJ")],
    )
}

/// Formats micrograms of CO2e in the largest unit that gives a value of at least one.
pub(crate) fn carbon(ug: u64) -> String {
    scaled(
        ug as f64,
        &[(1e9, "kg"), (1e6, "g"), (1e3, "mg"), (1.0, "\u{b5}g")],
    )
}

fn scaled(value: f64, units: &[(f64, &str)]) -> String {
    let found = units
        .iter()
        .find(|(size, _)| value >= *size)
        .or(units.last());
    let (size, name) = found.copied().unwrap_or((1.0, ""));
    let number = value / size;
    let decimals = if number >= 100.0 { 0 } else { 1 };
    if size <= 1.0 {
        format!("{number:.0} {name}")
    } else {
        format!("{number:.decimals$} {name}")
    }
}

/// Formats an amount, truncated to two decimal places. The JSON output has exact amounts.
pub(crate) fn ftns(uftns: u64) -> String {
    let cents = uftns / (Uftns::PER_FTNS / 100);
    format!(
        "{}.{:02}",
        mesh30k_terminal::grouped(cents / 100),
        cents % 100
    )
}

/// Formats a size in the largest binary unit that gives a value of at least one.
pub(crate) fn size(bytes: u64) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")]
        .into_iter()
        .find(|(shift, _)| bytes >> *shift > 0_u64);
    match unit {
        Some((shift, name)) => format!("{:.1} {name}", bytes as f64 / 2_f64.powi(shift)),
        None => format!("{bytes} B"),
    }
}

/// Formats a price in FTNS, or as `free`.
pub(crate) fn price(amount: Uftns) -> String {
    if amount.is_zero() {
        "free".to_owned()
    } else {
        amount.to_string()
    }
}

/// Formats an intensity in g/kWh with one decimal place.
pub(crate) fn intensity(mg_per_kwh: u64) -> String {
    format!("{}.{}", mg_per_kwh / 1_000, mg_per_kwh % 1_000 / 100)
}

/// Formats an instant that a reader may compare with a program's own log.
pub(crate) fn utc_with_millis(time: TimeMs) -> String {
    let minute = time.0 / 60_000 % 60;
    let second = time.0 / 1_000 % 60;
    format!(
        "{} {}:{minute:02}:{second:02}.{:03} UTC",
        time.date(),
        hour(time),
        time.0 % 1_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_quantities_and_dates() {
        assert_eq!(
            [
                energy(0),
                energy(999),
                energy(3_600_000_000),
                energy(90_000)
            ],
            ["0 mJ", "999 mJ", "1.0 kWh", "90.0 J"]
        );
        assert_eq!(
            [carbon(713), carbon(94_000), carbon(2_500_000_000)],
            ["713 \u{b5}g", "94.0 mg", "2.5 kg"]
        );
        assert_eq!(ftns(1_234_567_890), "1,234.56");
        assert_eq!(intensity(410_390), "410.3");
    }
}
