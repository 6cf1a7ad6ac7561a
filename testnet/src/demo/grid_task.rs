//! The demo's task: the wind energy that six US power grids generated, added up by the WASI program
//! `colstats.wasm`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use flate2::read::GzDecoder;
use mesh30k_sandbox::programs::COLSTATS;
use serde::Deserialize;

/// Hourly data for six US power grids. The README next to the file gives its source and licence.
const DATA: &[u8] = include_bytes!("../../data/carbon_hourly_us.csv.gz");
/// File name of the program in the testnet's directory.
pub const MODULE_FILE: &str = "colstats.wasm";
/// File name of the input in the testnet's directory.
pub const INPUT_FILE: &str = "grid.csv";
/// The program's arguments: the column to group by, and the column to add up.
pub const COLUMNS: [&str; 2] = ["ba", "wnd_mwh"];
/// The arguments of `mesh30k run` that add up the results of all parts.
pub const MERGE_ARGUMENTS: &str = "--local -- --merge";

/// The totals of one grid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GridTotal {
    /// Number of hours with a reported value.
    pub hours: u64,
    /// Wind energy, in kWh.
    pub wind_kwh: i64,
}

/// Maps the name of each grid to its totals.
pub type GridTotals = BTreeMap<String, GridTotal>;

/// Returns the input: a CSV file of about 2 MB with a header.
pub fn input() -> Result<Vec<u8>> {
    let mut csv = Vec::new();
    GzDecoder::new(DATA)
        .read_to_end(&mut csv)
        .context("cannot decompress the grid data")?;
    Ok(csv)
}

/// Writes the program and its input to `dir`.
pub fn save(dir: &Path, csv: &[u8]) -> Result<()> {
    for (name, bytes) in [(MODULE_FILE, COLSTATS), (INPUT_FILE, csv)] {
        fs::write(dir.join(name), bytes)
            .with_context(|| format!("cannot write {name} to {}", dir.display()))?;
    }
    Ok(())
}

/// Returns the arguments of `mesh30k run` that follow the input, for a testnet of `nodes` nodes.
pub fn map_arguments(nodes: u32) -> String {
    let hosts = if nodes > 1 { "--remote" } else { "--local" };
    format!(
        "--split csv --part-size 256KiB {hosts} --rerun --key bob -- {}",
        COLUMNS.join(" ")
    )
}

/// Returns the lines of the shell command that runs the task on the files in `dir`. `program`
/// starts the CLI.
pub fn command(program: &str, dir: &Path, nodes: u32) -> [String; 3] {
    let module = dir.join(MODULE_FILE);
    let input = dir.join(INPUT_FILE);
    let module = module.display();
    let input = input.display();
    [
        format!("{program} run {module} --input {input} \\"),
        format!("  {} |", map_arguments(nodes)),
        format!("  {program} run {module} {MERGE_ARGUMENTS}"),
    ]
}

/// Parses the program's output, which has one `grid,hours,sum` line per grid.
pub fn parse_output(stdout: &[u8]) -> Result<GridTotals> {
    let parse = |line: &str| {
        let [grid, hours, sum] = line.split(',').collect::<Vec<_>>()[..] else {
            bail!("expected `grid,hours,sum` in the program's output, got `{line}`");
        };
        Ok((
            grid.to_owned(),
            GridTotal {
                hours: hours.parse()?,
                wind_kwh: kwh(sum.parse()?),
            },
        ))
    };
    std::str::from_utf8(stdout)?.lines().map(parse).collect()
}

/// Computes the expected totals without the program.
///
/// # Errors
/// Fails if `csv` lacks one of the [`COLUMNS`] or has an invalid number.
pub fn reference(csv: &[u8]) -> Result<GridTotals> {
    #[derive(Deserialize)]
    struct Row {
        ba: String,
        wnd_mwh: Option<f64>,
    }
    let mut totals = GridTotals::new();
    for row in csv::Reader::from_reader(csv).deserialize() {
        let row: Row = row?;
        let total = totals.entry(row.ba).or_default();
        if let Some(mwh) = row.wnd_mwh {
            total.hours += 1;
            total.wind_kwh += kwh(mwh);
        }
    }
    Ok(totals)
}

fn kwh(mwh: f64) -> i64 {
    (mwh * 1_000.0).round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_data_matches_readme() {
        let totals = reference(&input().unwrap()).unwrap();
        // 25 of the 6 x 5,832 hours were not reported.
        assert_eq!(
            totals.values().map(|grid| grid.hours).collect::<Vec<_>>(),
            [5_832, 5_832, 5_829, 5_832, 5_832, 5_810]
        );
    }

    #[test]
    fn parsed_output_is_comparable_with_reference() {
        let expected = reference(b"ba,wnd_mwh\nPJM,0.1\nCISO,7\nPJM,\nPJM,0.2\n").unwrap();
        assert_eq!(
            parse_output(b"CISO,1,7.000\nPJM,2,0.300\n").unwrap(),
            expected
        );
        assert_ne!(
            parse_output(b"CISO,1,7.000\nPJM,2,0.301\n").unwrap(),
            expected
        );
        assert!(parse_output(b"CISO,1\n").is_err());
    }
}
