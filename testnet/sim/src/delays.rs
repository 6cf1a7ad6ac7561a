//! Loads network delay series from files. It accepts the formats of the published data sets and
//! mesh30k's own format.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::read::GzDecoder;
use mesh30k_emulator::{
    DelaySeries, Replay, ReplaySource, generate_from_mean, generate_from_quantiles,
};
use mesh30k_text::{ReadError, read_from};
use thiserror::Error;

use crate::config::SimError;

/// Maximum uncompressed file size.
const MAX_BYTES: u64 = 256 << 20;
/// Maximum round-trip time, in milliseconds.
const MAX_MS: f64 = 100_000.0;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// An error in a delay file.
#[derive(Debug, Error)]
pub enum DelayFileError {
    /// The file cannot be read, is too large, or is not text.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The header line matches no known format.
    #[error(
        "{path}: unrecognised header line; supported formats are latency-seattle \
         (slice,src,d0,...), latency-cities (src,dst,km,avg_ms,min_ms,max_ms,mdev_ms), latency-aws \
         (src,dst,p50_ms,p90_ms), mesh30k's own (series_id,kind,...) and latency-planetlab (a \
         triangular matrix without a header)"
    )]
    Columns { path: PathBuf },
    /// A field is not a valid round-trip time.
    #[error("{path}, line {line}: {field:?} is not a round-trip time between 0 and {MAX_MS} ms")]
    Field {
        path: PathBuf,
        /// Line number, starting at 1.
        line: usize,
        field: String,
    },
    /// The file contains no usable series.
    #[error("{path}: no series has enough samples")]
    Empty { path: PathBuf },
}

/// Loads the embedded series and overrides them with `files`. A file replaces all embedded series
/// from the same source.
///
/// # Errors
/// Returns [`SimError::Delays`] if a file is invalid, and [`SimError::Replay`] if an agent class is
/// left without a series.
pub fn replay_with(files: &[PathBuf]) -> Result<Arc<Replay>, SimError> {
    let mut series = Replay::embedded_series()?;
    let mut given = Vec::new();
    for path in files {
        given.extend(read(path)?);
    }
    series.retain(|s| !given.iter().any(|g: &DelaySeries| g.source == s.source));
    series.extend(given);
    Ok(Arc::new(Replay::from_series(series)?))
}

fn read(path: &Path) -> Result<Vec<DelaySeries>, DelayFileError> {
    let text = text_of(path)?;
    let table = Table { path, text: &text };
    let heading = text.lines().next().unwrap_or_default();

    let series = match heading.split(',').take(4).collect::<Vec<_>>().as_slice() {
        ["slice", "src", "d0", ..] => table.seattle()?,
        ["src", "dst", "km", "avg_ms"] => table.cities()?,
        ["src", "dst", "p50_ms", ..] => table.aws()?,
        ["series_id", "kind", first, ..] => table.own(first)?,
        [first, ..] if first.parse::<f64>().is_ok() => table.planetlab()?,
        _ => {
            return Err(DelayFileError::Columns {
                path: path.to_owned(),
            });
        }
    };

    if series.is_empty() {
        Err(DelayFileError::Empty {
            path: path.to_owned(),
        })
    } else {
        Ok(series)
    }
}

fn text_of(path: &Path) -> Result<String, ReadError> {
    let name = path.display().to_string();
    let failed = |cause| ReadError::Io {
        name: name.clone(),
        cause,
    };
    let mut file = BufReader::new(File::open(path).map_err(failed)?);

    if file.fill_buf().map_err(failed)?.starts_with(&GZIP_MAGIC) {
        read_from(GzDecoder::new(file), &name, MAX_BYTES)
    } else {
        read_from(file, &name, MAX_BYTES)
    }
}

/// The path and contents of a delay file.
struct Table<'a> {
    path: &'a Path,
    text: &'a str,
}

impl Table<'_> {
    /// Parses the Seattle format, which has one row per time slice and source machine. Zeros are
    /// skipped, because they mark round trips that were not measured or were too short to measure.
    fn seattle(&self) -> Result<Vec<DelaySeries>, DelayFileError> {
        let mut pairs: BTreeMap<(usize, usize), Vec<u32>> = BTreeMap::new();
        for (line, text) in self.rows() {
            let mut fields = text.split(',').skip(1);
            let source = fields.next().unwrap_or_default();
            let from: usize = source.parse().map_err(|_| self.refuse(line, source))?;
            for (to, field) in fields.enumerate().filter(|(to, _)| *to != from) {
                let rtt_us = self.rtt_us(line, field)?;
                if rtt_us > 0 {
                    pairs.entry((from, to)).or_default().push(rtt_us);
                }
            }
        }

        let series = |samples| DelaySeries::deduplicated(ReplaySource::Seattle, samples);
        Ok(pairs.into_values().filter_map(series).collect())
    }

    fn cities(&self) -> Result<Vec<DelaySeries>, DelayFileError> {
        self.summaries(ReplaySource::Cities, 3, |label, stats| match *stats {
            [mean, low, high, ..] => generate_from_mean(label, mean, low, high),
            _ => Vec::new(),
        })
    }

    fn aws(&self) -> Result<Vec<DelaySeries>, DelayFileError> {
        self.summaries(ReplaySource::Aws, 2, |label, stats| match *stats {
            [median, ninetieth, ..] => generate_from_quantiles(label, median, ninetieth),
            _ => Vec::new(),
        })
    }

    /// Parses rows of summary statistics. Each row starts with two endpoint names, and the
    /// statistics start at column `skip`.
    fn summaries(
        &self,
        source: ReplaySource,
        skip: usize,
        draw: impl Fn(u64, &[u32]) -> Vec<u32>,
    ) -> Result<Vec<DelaySeries>, DelayFileError> {
        let mut series = Vec::new();
        for (line, text) in self.rows() {
            let fields: Vec<&str> = text.split(',').collect();
            let [from, to, ..] = fields.as_slice() else {
                return Err(self.refuse(line, text));
            };
            let stats = self.numbers(line, fields.iter().skip(skip).copied())?;
            let drawn = draw(line as u64, &stats);
            if from != to && drawn.is_empty() {
                return Err(self.refuse(line, text));
            }
            if from != to || source == ReplaySource::Aws {
                series.push(DelaySeries {
                    source,
                    rtt_us: drawn.into(),
                });
            }
        }
        Ok(series)
    }

    /// Parses mesh30k's own format: an id, a kind, then either samples or summary statistics.
    /// `first` is the header of the first data column, and determines which of the two the rows
    /// contain.
    fn own(&self, first: &str) -> Result<Vec<DelaySeries>, DelayFileError> {
        let mut series = Vec::new();
        for (line, text) in self.rows() {
            let mut fields = text.split(',');
            let id = fields.next().unwrap_or_default();
            let stats = self.numbers(line, fields.skip(1))?;

            match (first, stats.as_slice()) {
                ("avg_ms", [mean, low, high, ..]) => {
                    let rtt_us = generate_from_mean(line as u64, *mean, *low, *high).into();
                    series.push(DelaySeries {
                        source: ReplaySource::Cities,
                        rtt_us,
                    });
                }
                ("p50_ms", [median, ninetieth, ..]) => {
                    let rtt_us = generate_from_quantiles(line as u64, *median, *ninetieth).into();
                    series.push(DelaySeries {
                        source: ReplaySource::Aws,
                        rtt_us,
                    });
                }
                (_, []) | ("avg_ms" | "p50_ms", _) => return Err(self.refuse(line, text)),
                _ if id.starts_with("planetlab") => {
                    series.push(DelaySeries {
                        source: ReplaySource::PlanetLab,
                        rtt_us: stats.into(),
                    });
                }
                _ => series.extend(DelaySeries::deduplicated(ReplaySource::Seattle, stats)),
            }
        }
        Ok(series)
    }

    /// Parses an upper triangular matrix. Each pair has a single sample, so its series has no
    /// jitter.
    fn planetlab(&self) -> Result<Vec<DelaySeries>, DelayFileError> {
        let mut series = Vec::new();
        for (index, text) in self.text.lines().enumerate() {
            for rtt_us in self.numbers(index + 1, text.split(','))? {
                series.push(DelaySeries {
                    source: ReplaySource::PlanetLab,
                    rtt_us: Arc::from([rtt_us]),
                });
            }
        }
        Ok(series)
    }

    /// Returns the lines after the header, with 1-based line numbers.
    fn rows(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .skip(1)
            .map(|(index, text)| (index + 1, text))
    }

    fn numbers<'f>(
        &self,
        line: usize,
        fields: impl Iterator<Item = &'f str>,
    ) -> Result<Vec<u32>, DelayFileError> {
        fields.map(|field| self.rtt_us(line, field)).collect()
    }

    fn rtt_us(&self, line: usize, field: &str) -> Result<u32, DelayFileError> {
        match field.trim().parse::<f64>() {
            Ok(ms) if (0.0..=MAX_MS).contains(&ms) => Ok((ms * 1_000.0).round() as u32),
            _ => Err(self.refuse(line, field)),
        }
    }

    fn refuse(&self, line: usize, field: &str) -> DelayFileError {
        DelayFileError::Field {
            path: self.path.to_owned(),
            line,
            field: field.chars().take(40).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> Table<'_> {
        Table {
            path: Path::new("given.csv"),
            text,
        }
    }

    #[test]
    fn parses_every_published_format() {
        let slices: String = (0..10)
            .map(|k| format!("{k},0,0,{},0\n", 100 + 10 * (k % 3)))
            .collect();
        let seattle = table(&format!("slice,src,d0,d1,d2\n{slices}"))
            .seattle()
            .unwrap();
        // The pair 0 -> 2 has only zeros, so it yields no series.
        assert_eq!(seattle.len(), 1);
        assert_eq!(seattle[0].rtt_us[..3], [100_000, 110_000, 120_000]);
        let cities = table("src,dst,km,avg_ms,min_ms,max_ms,mdev_ms\nA,B,5,12.5,10,20,1\n")
            .cities()
            .unwrap();
        assert!(
            cities[0]
                .rtt_us
                .iter()
                .all(|us| (10_000..=20_000).contains(us))
        );
        let aws = table("src,dst,p50_ms,p90_ms\na,a,2.0,4.0\n").aws().unwrap();
        let mut drawn = aws[0].rtt_us.to_vec();
        drawn.sort_unstable();
        assert!(
            (1_500..2_800).contains(&drawn[drawn.len() / 2]),
            "{drawn:?}"
        );
        assert_eq!(table("1.5,2.5\n3.5\n").planetlab().unwrap().len(), 3);
    }

    #[test]
    fn error_names_invalid_field_and_line() {
        let error = table("src,dst,p50_ms,p90_ms\na,b,2,x\n").aws().unwrap_err();
        assert_eq!(
            error.to_string(),
            "given.csv, line 2: \"x\" is not a round-trip time between 0 and 100000 ms"
        );
        assert!(table("src,dst,p50_ms,p90_ms\na,b,2,-1\n").aws().is_err());
        assert!(
            table("series_id,kind,avg_ms\nx,rtt_ms_stats,1\n")
                .own("avg_ms")
                .is_err()
        );
    }
}
