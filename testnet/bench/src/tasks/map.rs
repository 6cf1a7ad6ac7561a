//! `bench map`: `colstats.wasm` over a large CSV file, before and after an append.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write as _};

use anyhow::{Context as _, Result};
use mesh30k_sandbox::programs::COLSTATS;
use mesh30k_testnet::demo::grid_task::{self, COLUMNS, INPUT_FILE, MODULE_FILE};

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use super::timed::Timed;

/// Number of rows in one day of the grid data.
const DAY_ROWS: usize = 6 * 24;

pub(super) fn run(bed: &Testbed, megabytes: u64) -> Result<TaskReport> {
    let mut report =
        TaskReport::new("under 150 MiB in each process, and one part runs again after the append");
    let data = String::from_utf8(grid_task::input()?)?;
    let (header, rows) = data
        .split_once('\n')
        .context("the grid data has no header")?;
    bed.write(MODULE_FILE, COLSTATS)?;
    bed.warm_up(COLSTATS, &["--merge"], b"")?;

    let mut cli_kib = 0_u64;
    for (first_year, (_, verify)) in [1_000, 5_000].into_iter().zip(VERIFY_MODES) {
        // Other years give the same totals but other blobs, so the second task cannot reuse
        // anything from the first.
        generate(bed, header, rows, first_year, megabytes)?;

        let columns = COLUMNS.join(" ");
        let args = format!(
            "run {MODULE_FILE} --input {INPUT_FILE} --split csv --verify {verify} -- {columns}"
        );
        let task = Timed::run(&mut bed.mesh30k(&args))?;
        report.add(format!("run --verify {verify}"), task.seconds, "s");
        let status = bed.last_task()?;
        report.add("  parts", status.parts.into(), "");
        report.add("  parts on other nodes", status.bill.paid_parts.into(), "");

        let day: String = rows.split_inclusive('\n').take(DAY_ROWS).collect();
        OpenOptions::new()
            .append(true)
            .open(bed.dir().join(INPUT_FILE))?
            .write_all(day.as_bytes())?;
        let again = Timed::run(&mut bed.mesh30k(&args))?;
        let status = bed.last_task()?;
        report.add("  again after appending a day", again.seconds, "s");
        report.add(
            "  parts that ran again",
            status.parts.saturating_sub(status.bill.cached_parts).into(),
            "",
        );
        cli_kib = cli_kib.max(task.peak_rss_kib).max(again.peak_rss_kib);
    }

    report.add("peak memory, CLI", cli_kib as f64 / 1_024.0, "MiB");
    for (node, peak_kib) in bed.layout.nodes.iter().zip(bed.fleet.peak_rss_kib()) {
        let peak_kib = peak_kib.with_context(|| format!("{} has exited", node.name))?;
        report.add(
            format!("peak memory, {}", node.name),
            peak_kib as f64 / 1_024.0,
            "MiB",
        );
    }
    Ok(report)
}

/// Writes the input file. It repeats the rows of 2022 with a new year each time, so that no two
/// parts are equal.
fn generate(
    bed: &Testbed,
    header: &str,
    rows: &str,
    first_year: u64,
    megabytes: u64,
) -> Result<()> {
    let mut file = BufWriter::new(File::create(bed.dir().join(INPUT_FILE))?);
    writeln!(file, "{header}")?;
    for year in first_year..first_year + (megabytes * 1_000_000).div_ceil(rows.len() as u64) {
        file.write_all(rows.replace("2022-", &format!("{year}-")).as_bytes())?;
    }
    // Write the file back now, so that the disk is idle during the measurement.
    Ok(file.into_inner()?.sync_all()?)
}
