//! Embedded round-trip time datasets, and their assignment to agent classes.

use std::io::Read;
use std::sync::Arc;

use flate2::read::GzDecoder;
use mesh30k_arrival_core::hosted::noise;
use mesh30k_ledger::types::AgentClass;
use thiserror::Error;

use crate::random::{normal, unit};

/// The dataset that a series comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaySource {
    /// Personal devices (Seattle testbed): high jitter, with spikes of several seconds.
    Seattle,
    /// Universities (PlanetLab): low jitter.
    PlanetLab,
    /// Servers in different cities (WonderNetwork). The series is generated from the published
    /// minimum, mean and maximum.
    Cities,
    /// Regions of one cloud provider (AWS). The series is generated from the published median and
    /// 0.9 quantile.
    Aws,
}

/// The round-trip times between one pair of machines, in measurement order.
#[derive(Clone, Debug)]
pub struct DelaySeries {
    /// The dataset that the series comes from.
    pub source: ReplaySource,
    /// Round-trip times in microseconds. Never empty.
    pub rtt_us: Arc<[u32]>,
}

/// All delay series, indexed by agent class.
#[derive(Clone, Debug)]
pub struct Replay {
    series: Vec<DelaySeries>,
    by_class: [Vec<usize>; 6],
}

/// Error returned when the embedded datasets cannot be loaded.
#[derive(Debug, Error)]
pub enum ReplayError {
    #[error("{file}: invalid gzip data")]
    Gzip {
        file: &'static str,
        /// The decoder's error.
        #[source]
        source: std::io::Error,
    },
    /// A field is not a valid non-negative number.
    #[error("{file}, line {line}: {field:?} is not a round-trip time in milliseconds")]
    Field {
        file: &'static str,
        /// One-based line number.
        line: usize,
        field: String,
    },
    /// No series falls in the latency range of a class.
    #[error("no series fits class {0}")]
    NoSeries(AgentClass),
}

const SEATTLE: (&str, &[u8]) = ("seattle.csv.gz", include_bytes!("../data/seattle.csv.gz"));
const PLANETLAB: (&str, &[u8]) = (
    "planetlab.csv.gz",
    include_bytes!("../data/planetlab.csv.gz"),
);
const CITIES: (&str, &[u8]) = ("cities.csv.gz", include_bytes!("../data/cities.csv.gz"));
const AWS: (&str, &[u8]) = ("aws.csv.gz", include_bytes!("../data/aws.csv.gz"));
/// Minimum number of distinct samples in a Seattle series. A series with fewer is effectively a
/// single repeated measurement.
const MIN_SAMPLES: usize = 8;
/// Number of samples in a generated series. Series are generated for datasets that have only
/// summary statistics.
const DRAWN_SAMPLES: u64 = 64;

impl DelaySeries {
    /// Builds a series after removing consecutive duplicates, because the dataset repeats each
    /// value until the next measurement. Returns `None` if too few samples remain.
    pub fn deduplicated(source: ReplaySource, mut samples: Vec<u32>) -> Option<Self> {
        samples.dedup();
        (samples.len() >= MIN_SAMPLES).then(|| Self {
            source,
            rtt_us: samples.into(),
        })
    }
}

impl Replay {
    /// Loads the embedded datasets.
    ///
    /// # Errors
    /// Returns a [`ReplayError`] if a file is malformed. The tests check that none is.
    pub fn embedded() -> Result<Self, ReplayError> {
        Self::from_series(Self::embedded_series()?)
    }

    /// Parses the series in the embedded datasets.
    ///
    /// # Errors
    /// See [`Self::embedded`].
    pub fn embedded_series() -> Result<Vec<DelaySeries>, ReplayError> {
        let mut series = Vec::new();
        for (line, _, fields) in rows(SEATTLE)? {
            let samples = numbers(SEATTLE.0, line, &fields)?;
            series.extend(DelaySeries::deduplicated(ReplaySource::Seattle, samples));
        }

        for (line, _, fields) in rows(PLANETLAB)? {
            let rtt_us = numbers(PLANETLAB.0, line, &fields)?;
            series.push(DelaySeries {
                source: ReplaySource::PlanetLab,
                rtt_us: rtt_us.into(),
            });
        }

        for (line, id, fields) in rows(CITIES)? {
            let &[mean, low, high, ..] = numbers(CITIES.0, line, &fields)?.as_slice() else {
                return Err(ReplayError::Field {
                    file: CITIES.0,
                    line,
                    field: id,
                });
            };
            let rtt_us = generate_from_mean(line as u64, mean, low, high).into();
            series.push(DelaySeries {
                source: ReplaySource::Cities,
                rtt_us,
            });
        }

        for (line, id, fields) in rows(AWS)? {
            let &[median, ninetieth, ..] = numbers(AWS.0, line, &fields)?.as_slice() else {
                return Err(ReplayError::Field {
                    file: AWS.0,
                    line,
                    field: id,
                });
            };
            let rtt_us = generate_from_quantiles(line as u64, median, ninetieth).into();
            series.push(DelaySeries {
                source: ReplaySource::Aws,
                rtt_us,
            });
        }

        Ok(series)
    }

    /// Assigns each series to agent classes. A series fits a class if its minimum round-trip time
    /// lies in the class's latency range.
    ///
    /// # Errors
    /// Returns [`ReplayError::NoSeries`] if a class would get no series.
    pub fn from_series(series: Vec<DelaySeries>) -> Result<Self, ReplayError> {
        let mut by_class: [Vec<usize>; 6] = Default::default();
        for (class, list) in AgentClass::ALL.into_iter().zip(&mut by_class) {
            let fits = |s: &DelaySeries| {
                range_of(class, s.source).is_some_and(|r| r.contains(&floor_us(s)))
            };
            *list = series
                .iter()
                .enumerate()
                .filter(|(_, s)| fits(s))
                .map(|(index, _)| index)
                .collect();

            if list.is_empty() {
                return Err(ReplayError::NoSeries(class));
            }
        }
        Ok(Self { series, by_class })
    }

    /// Returns the delay series of `agent`. `seed` selects one of the series of its class.
    pub fn series_of(&self, seed: u64, agent: u64, class: AgentClass) -> Option<&DelaySeries> {
        let list = self
            .by_class
            .get(mesh30k_arrival_core::event::class_index(class))?;
        let pick = noise(seed, agent, 0x5E1E, 0).checked_rem(list.len() as u64)?;
        self.series.get(*list.get(usize::try_from(pick).ok()?)?)
    }

    /// Returns the number of series available to a class.
    pub fn choices(&self, class: AgentClass) -> usize {
        self.by_class
            .get(mesh30k_arrival_core::event::class_index(class))
            .map_or(0, Vec::len)
    }
}

/// Returns the plausible range of the minimum round-trip time between a cluster lead and an agent
/// of this class, in microseconds.
///
/// Class A agents are edge functions near their cluster lead (under 16 ms). Classes B, C and D run
/// in data centres and universities, at regional to continental distances. Class E agents are
/// personal devices and use every Seattle series. Class F agents are humans behind any link.
fn range_of(class: AgentClass, source: ReplaySource) -> Option<std::ops::Range<u32>> {
    match (class, source) {
        (AgentClass::A, ReplaySource::Cities | ReplaySource::PlanetLab | ReplaySource::Aws) => {
            Some(100..16_000)
        }
        (AgentClass::B, ReplaySource::Cities | ReplaySource::PlanetLab | ReplaySource::Aws) => {
            Some(8_000..70_000)
        }
        (
            AgentClass::C | AgentClass::D,
            ReplaySource::Cities | ReplaySource::PlanetLab | ReplaySource::Aws,
        ) => Some(15_000..110_000),
        (AgentClass::E, ReplaySource::Seattle) => Some(0..u32::MAX),
        (AgentClass::F, ReplaySource::Cities | ReplaySource::Seattle) => Some(0..400_000),
        _ => None,
    }
}

fn floor_us(series: &DelaySeries) -> u32 {
    series.rtt_us.iter().copied().min().unwrap_or(u32::MAX)
}

/// Generates a series from a published minimum, mean and maximum. Each sample is the minimum plus
/// an exponential queueing delay, capped at the maximum. `label` identifies the pair of machines.
pub fn generate_from_mean(label: u64, mean_us: u32, low_us: u32, high_us: u32) -> Vec<u32> {
    drawn(
        label,
        low_us,
        f64::from(mean_us.saturating_sub(low_us)),
        high_us,
    )
}

/// Generates a series from a published median and 0.9 quantile. Each sample is a minimum plus an
/// exponential queueing delay. `label` identifies the pair of machines.
pub fn generate_from_quantiles(label: u64, median_us: u32, ninetieth_us: u32) -> Vec<u32> {
    // An exponential distribution with mean q has median q ln 2 and 0.9 quantile q ln 10.
    let queue_us = f64::from(ninetieth_us.saturating_sub(median_us)) / 5.0_f64.ln();
    let floor_us = (f64::from(median_us) - queue_us * std::f64::consts::LN_2).max(100.0);
    drawn(label, floor_us as u32, queue_us, u32::MAX)
}

fn drawn(label: u64, low_us: u32, queue_us: f64, high_us: u32) -> Vec<u32> {
    let draw = |turn| {
        let rtt_us =
            f64::from(low_us) - queue_us * (1.0 - unit(noise(0xC171E5, label, turn, 0))).ln();
        rtt_us.clamp(f64::from(low_us), f64::from(high_us.max(low_us))) as u32
    };
    (0..DRAWN_SAMPLES).map(draw).collect()
}

type Row = (usize, String, Vec<String>);

fn rows((file, bytes): (&'static str, &'static [u8])) -> Result<Vec<Row>, ReplayError> {
    let mut text = String::new();
    GzDecoder::new(bytes)
        .read_to_string(&mut text)
        .map_err(|source| ReplayError::Gzip { file, source })?;

    let parse = |(index, line): (usize, &str)| {
        let mut fields = line.split(',');
        let id = fields.next()?.to_owned();
        Some((
            index.saturating_add(1),
            id,
            fields.skip(1).map(str::to_owned).collect(),
        ))
    };
    Ok(text.lines().enumerate().skip(1).filter_map(parse).collect())
}

fn numbers(file: &'static str, line: usize, fields: &[String]) -> Result<Vec<u32>, ReplayError> {
    fields
        .iter()
        .map(|field| match field.trim().parse::<f64>() {
            Ok(ms) if (0.0..=100_000.0).contains(&ms) => Ok((ms * 1_000.0).round() as u32),
            _ => Err(ReplayError::Field {
                file,
                line,
                field: field.clone(),
            }),
        })
        .collect()
}

/// Samples a path's asymmetry, defined as (forward delay - return delay) / round-trip time.
///
/// The value is normally distributed with a standard deviation of 0.1 / 1.598. Its magnitude
/// therefore exceeds 0.1 on 11 % of paths (Liu, GLOBECOM'22).
pub(super) fn asymmetry(seed: u64, agent: u64) -> f64 {
    (0.062_6 * normal(noise(seed, agent, 0xA5F3, 0))).clamp(-0.3, 0.3)
}
