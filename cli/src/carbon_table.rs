//! Converts a spreadsheet export into the input format of the built-in WebAssembly module `carbon_aggregate`.

use mesh30k_ledger::types::decimal;

use crate::payments::BadLines;
use crate::spreadsheet::{fields, lines, normalise_decimal, separator};

/// The columns that `carbon_aggregate` reads: the grid's name (`ba`, for balancing authority) and its carbon intensity.
const COLUMNS: [&str; 2] = ["ba", "ci_g_per_kwh"];
/// Number of decimal places that `carbon_aggregate` reads.
const PLACES: u8 = 3;
/// Maximum number of digits before the decimal point.
const DIGITS_MAX: usize = 6;

/// Extracts the grid name and carbon intensity of each row, truncating intensities to whole milligrams per kWh.
///
/// # Errors
/// Returns an error that lists every invalid line. Skipping such lines would silently produce wrong totals.
pub(crate) fn carbon_table(text: &str) -> Result<String, BadLines> {
    let (mut table, mut bad_lines) = (COLUMNS.join(",") + "\n", BadLines::default());
    let mut rows = lines(text);
    let (number, heading) = rows.next().unwrap_or((1, ""));
    let separator = separator(heading);
    let names = fields(&heading.to_lowercase(), separator);
    let place = |column: &str| names.iter().position(|name| name == column);
    let (Some(grid), Some(intensity)) = (place(COLUMNS[0]), place(COLUMNS[1])) else {
        let found = fields(heading, separator).iter().collect::<Vec<_>>().join("`, `");
        bad_lines
            .add(number, format!("the columns `ba` and `ci_g_per_kwh` are required, but found `{found}`; rename them"));
        return Err(bad_lines);
    };
    for (number, line) in rows {
        let row = fields(line, separator);
        let read = match (row.get(grid), row.get(intensity)) {
            (Some(grid), Some(intensity)) if row.len() == names.len() => entry(grid, intensity, separator),
            _ => Err(format!("found {} fields, but the header has {}", row.len(), names.len())),
        };
        match read {
            Ok(entry) => table.push_str(&entry),
            Err(why) => bad_lines.add(number, why),
        }
    }
    if bad_lines.is_empty() { Ok(table) } else { Err(bad_lines) }
}

fn entry(grid: &str, intensity: &str, separator: u8) -> Result<String, String> {
    if !(1..=8).contains(&grid.len())
        || !grid.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b',' | b'"'))
    {
        return Err(format!(
            "`{grid}` is not a valid grid name: use 1 to 8 ASCII letters, digits or symbols other \
             than commas and quotes"
        ));
    }
    // The value for this hour is missing.
    if intensity.is_empty() {
        return Ok(format!("{grid},\n"));
    }
    let number = normalise_decimal(intensity, separator)?;
    let (whole, decimals) = number.split_once('.').unwrap_or((number.as_ref(), "0"));
    let cut = decimals.char_indices().nth(usize::from(PLACES)).map_or(decimals, |(end, _)| &decimals[..end]);
    let is_number =
        decimals.bytes().all(|byte| byte.is_ascii_digit()) && decimal(&format!("{whole}.{cut}"), PLACES).is_ok();
    if !is_number || whole.len() > DIGITS_MAX {
        return Err(format!("`{intensity}` is not a carbon intensity; expected g/kWh, such as 412.5"));
    }
    Ok(format!("{grid},{whole}.{cut}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_spreadsheet_formats() {
        let expected = "ba,ci_g_per_kwh\nDE,400.5\nDE,410.25\nDE,\nFR,430.0\n";
        assert_eq!(carbon_table("ba,ci_g_per_kwh\nDE,\"400,5\"\nDE,\"410,25\"\nDE,\nFR,430\n").unwrap(), expected);
        let semicolons = "Hour;CI_g_per_kWh;BA\r\n1;400,5;DE\r\n2;410,25;DE\r\n3;;DE\r\n\r\n4;430;FR\r\n";
        assert_eq!(carbon_table(semicolons).unwrap(), expected);
        assert_eq!(carbon_table("ba,ci_g_per_kwh\nDE,302.4009\n").unwrap(), "ba,ci_g_per_kwh\nDE,302.400\n");
    }

    #[test]
    fn reports_invalid_rows_with_line_numbers() {
        let refused = |text: &str| carbon_table(text).unwrap_err().to_string();
        let text = "ba,ci_g_per_kwh\nDE,1\n\nDE,null\nDE,1,2\nDE,\"1,500\"\nGermany 1,5\nDE,-3\nDE,1e3\nDE,1.2345x\n";
        let said = refused(text);
        for part in [
            "line 4: `null` is not a carbon intensity",
            "line 5: found 3 fields, but the header has 2",
            "line 6: `1,500` is ambiguous",
            "line 7: `Germany 1` is not a valid grid name",
            "line 8: `-3` is not a carbon intensity",
            "line 9: `1e3` is not a carbon intensity",
            "line 10: `1.2345x` is not a carbon intensity",
        ] {
            assert!(said.contains(part), "`{part}` is not in: {said}");
        }
        let found = refused("Datetime (UTC),Zone id\n2026,DE\n");
        assert!(found.contains("line 1: the columns `ba` and `ci_g_per_kwh` are required"), "{found}");
        assert!(found.contains("`Datetime (UTC)`, `Zone id`") && refused("").contains("line 1"), "{found}");
    }
}
