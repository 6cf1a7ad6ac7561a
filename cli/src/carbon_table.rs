//! The input of the shipped module `carbon_aggregate`, from a table that people made.

use mesh30k_ledger::types::decimal;

use crate::payments::BadLines;
use crate::spreadsheet::{fields, lines, separator, with_point};

/// The columns the module reads: a grid's name, and its carbon intensity.
const COLUMNS: [&str; 2] = ["ba", "ci_g_per_kwh"];
/// Decimals the module reads.
const PLACES: u8 = 3;
/// Digits before them.
const DIGITS_MAX: usize = 6;

/// The two columns the module reads, in the form it reads; finer decimals than a milligram are cut off.
///
/// # Errors
/// Every line that can't be read: it would be missing in the sums.
pub(crate) fn carbon_table(text: &str) -> Result<String, BadLines> {
    let (mut table, mut bad_lines) = (COLUMNS.join(",") + "\n", BadLines::default());
    let mut rows = lines(text);
    let (number, heading) = rows.next().unwrap_or((1, ""));
    let separator = separator(heading);
    let names = fields(&heading.to_lowercase(), separator);
    let place = |column: &str| names.iter().position(|name| name == column);
    let (Some(grid), Some(intensity)) = (place(COLUMNS[0]), place(COLUMNS[1])) else {
        let found = fields(heading, separator).iter().collect::<Vec<_>>().join("`, `");
        bad_lines.add(
            number,
            format!("the columns `ba` and `ci_g_per_kwh` are needed, and there are `{found}`; rename them"),
        );
        return Err(bad_lines);
    };
    for (number, line) in rows {
        let row = fields(line, separator);
        let read = match (row.get(grid), row.get(intensity)) {
            (Some(grid), Some(intensity)) if row.len() == names.len() => entry(grid, intensity, separator),
            _ => Err(format!("it has {} fields, the first line {}", row.len(), names.len())),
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
        return Err(format!("`{grid}` is no name of a grid: 1 to 8 letters, digits or signs without a comma"));
    }
    // An hour without a figure.
    if intensity.is_empty() {
        return Ok(format!("{grid},\n"));
    }
    let number = with_point(intensity, separator)?;
    let (whole, decimals) = number.split_once('.').unwrap_or((number.as_ref(), "0"));
    let cut = decimals.char_indices().nth(usize::from(PLACES)).map_or(decimals, |(end, _)| &decimals[..end]);
    let is_number =
        decimals.bytes().all(|byte| byte.is_ascii_digit()) && decimal(&format!("{whole}.{cut}"), PLACES).is_ok();
    if !is_number || whole.len() > DIGITS_MAX {
        return Err(format!("`{intensity}` is no carbon intensity in grams a kilowatt-hour, such as 412.5"));
    }
    Ok(format!("{grid},{whole}.{cut}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_any_spreadsheet_is_read_rightly() {
        let expected = "ba,ci_g_per_kwh\nDE,400.5\nDE,410.25\nDE,\nFR,430.0\n";
        assert_eq!(carbon_table("ba,ci_g_per_kwh\nDE,\"400,5\"\nDE,\"410,25\"\nDE,\nFR,430\n").unwrap(), expected);
        let semicolons = "Hour;CI_g_per_kWh;BA\r\n1;400,5;DE\r\n2;410,25;DE\r\n3;;DE\r\n\r\n4;430;FR\r\n";
        assert_eq!(carbon_table(semicolons).unwrap(), expected);
        assert_eq!(carbon_table("ba,ci_g_per_kwh\nDE,302.4009\n").unwrap(), "ba,ci_g_per_kwh\nDE,302.400\n");
    }

    #[test]
    fn what_would_be_left_out_is_refused_with_its_line() {
        let refused = |text: &str| carbon_table(text).unwrap_err().to_string();
        let text = "ba,ci_g_per_kwh\nDE,1\n\nDE,null\nDE,1,2\nDE,\"1,500\"\nGermany 1,5\nDE,-3\nDE,1e3\nDE,1.2345x\n";
        let said = refused(text);
        for part in [
            "line 4: `null` is no carbon intensity",
            "line 5: it has 3 fields, the first line 2",
            "line 6: `1,500` can be read in two ways",
            "line 7: `Germany 1` is no name of a grid",
            "line 8: `-3` is no",
            "line 9: `1e3` is no",
            "line 10: `1.2345x` is no",
        ] {
            assert!(said.contains(part), "`{part}` is not in: {said}");
        }
        let found = refused("Datetime (UTC),Zone id\n2026,DE\n");
        assert!(found.contains("line 1: the columns `ba` and `ci_g_per_kwh` are needed"), "{found}");
        assert!(found.contains("`Datetime (UTC)`, `Zone id`") && refused("").contains("line 1"), "{found}");
    }
}
