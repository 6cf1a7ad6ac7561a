//! Writes the benchmark's output files.

use std::fs;
use std::path::{Path, PathBuf};

use super::BenchError;
use super::csv::csv;
use super::figure::figure;
use super::markdown::markdown;
use super::report::ArrivalReport;

/// Writes the report and returns the paths written.
///
/// The files are `arrival.json` (full report), `arrival.csv` (counts), the tables as Markdown, and
/// one chart per scenario: `arrival.svg` for the first and `arrival-NAME.svg` for the others.
pub fn write_all(report: &ArrivalReport, folder: &Path) -> Result<Vec<PathBuf>, BenchError> {
    let mut files = vec![
        ("arrival.json".to_owned(), serde_json::to_string(report)?),
        ("arrival.csv".to_owned(), csv(report)?),
        ("arrival.md".to_owned(), markdown(report)),
    ];
    for (index, scenario) in report.scenarios().into_iter().enumerate() {
        let name = if index == 0 {
            "arrival.svg".to_owned()
        } else {
            format!("arrival-{scenario}.svg")
        };
        files.push((name, figure(report, scenario)));
    }

    let mut written = Vec::new();
    for (name, text) in files {
        let path = folder.join(name);
        fs::write(&path, text).map_err(|source| file_error(&path, source))?;
        written.push(path);
    }
    Ok(written)
}

pub(super) fn file_error(path: &Path, source: std::io::Error) -> BenchError {
    BenchError::File {
        path: path.display().to_string(),
        source,
    }
}
