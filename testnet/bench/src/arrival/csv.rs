//! CSV output with one line per scenario, run, strategy and agent class.

use mesh30k_sim::Counts;

use super::report::{ArrivalReport, Row, Run};

const HEADING: &str = "scenario,run,seed,strategy,target_p,class,enrolled,within_2ms,within_5ms,within_10ms,within_50ms,\
                       within_250ms,released,armed_by_t,promised,kept";

/// Returns the counts of all runs as CSV.
pub(super) fn csv(report: &ArrivalReport) -> csv::Result<String> {
    let mut text = Vec::new();
    let mut writer = csv::Writer::from_writer(&mut text);
    writer.write_record(HEADING.split(','))?;
    for row in &report.rows {
        for (run, number) in row.runs.iter().zip(1..) {
            for (class, counts) in &run.report.classes {
                writer.write_record(cells(row, run, number, class, counts))?;
            }
        }
    }
    writer.flush()?;
    drop(writer);
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn cells(row: &Row, run: &Run, number: u32, class: &str, counts: &Counts) -> Vec<String> {
    let c = counts;
    let samples = [
        c.enrolled,
        c.within_2ms,
        c.within_5ms,
        c.within_10ms,
        c.within_50ms,
        c.within_250ms,
        c.released,
        c.armed_by_t,
        c.promised,
        c.kept,
    ];
    let mut cells = vec![
        row.scenario.to_string(),
        number.to_string(),
        run.seed.to_string(),
        row.strategy.to_string(),
        row.target_p.to_string(),
        class.to_owned(),
    ];
    cells.extend(samples.map(|value| value.to_string()));
    cells
}
