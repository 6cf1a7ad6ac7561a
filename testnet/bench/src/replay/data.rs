//! Loads a month of trace data: batch jobs, language model requests and hourly grid intensities.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use flate2::bufread::GzDecoder;
use mesh30k_ledger::types::{Hash, TimeMs, Zone};
use mesh30k_resources::grid::parse_instant;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::ReplayOptions;

const GRIDS: &[u8] = include_bytes!("../../../data/carbon_hourly_us.csv.gz");
const REQUESTS: &[u8] = include_bytes!("../../../data/llm_requests.csv.gz");
const JOBS: &[u8] = include_bytes!("../../../data/cluster_jobs.csv.gz");
/// Maximum uncompressed size of a file.
const FILE_BYTES_MAX: u64 = 64 << 20;
pub(super) const MINUTE_MS: u64 = 60_000;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
/// A job with more CPUs is split into tasks of this size, which may run on different hosts.
const TASK_CORES_MAX: u32 = 16;
const JOB_CPUS_MAX: u32 = 4_096;
/// Maximum length of a job: a week, so that the replay ends within the oracles' first term.
const JOB_SECONDS_MAX: u64 = 604_800;
/// The Electricity Maps zones of the balancing authorities. Each name ends with the authority's
/// code.
const ZONES: [&str; 8] = [
    "US-SW-AZPS",
    "US-NW-BPAT",
    "US-CAL-CISO",
    "US-TEX-ERCO",
    "US-MIDW-MISO",
    "US-NY-NYIS",
    "US-MIDA-PJM",
    "US-SE-SOCO",
];
/// The countries of the requesters. The last six are on the access list.
pub(super) const REQUESTERS: [&str; 12] = [
    "US", "DE", "GB", "FR", "JP", "AU", "IN", "BR", "NG", "KE", "BD", "PH",
];

/// Work that runs on one host without interruption.
#[derive(Debug, Clone, Copy)]
pub(super) struct Task {
    pub(super) id: Hash,
    /// Index into [`REQUESTERS`].
    pub(super) requester: usize,
    /// The arrival time, rounded up to a minute.
    pub(super) submitted: TimeMs,
    pub(super) run_ms: u64,
    pub(super) cores: u32,
    /// The tokens of an hour's language model requests, or 0 for a batch job.
    pub(super) tokens: u64,
}

/// The input of every scenario.
#[derive(Debug)]
pub(super) struct Month {
    pub(super) starts: TimeMs,
    pub(super) days: u64,
    /// The tasks, in order of submission.
    pub(super) tasks: Vec<Task>,
    /// Each host's zone, with the intensity in g/kWh of every reported hour.
    pub(super) grids: Vec<(Zone, BTreeMap<TimeMs, f64>)>,
    pub(super) cores_per_host: u32,
}

#[derive(Deserialize)]
struct RequestRow {
    t_ms: f64,
    context_tokens: u32,
    generated_tokens: u32,
}

#[derive(Deserialize)]
struct JobRow {
    arrival_s: u32,
    length_s: u64,
    cpus: u32,
}

#[derive(Deserialize)]
struct GridRow {
    ts_utc: String,
    ba: String,
    ci_g_per_kwh: Option<f64>,
}

impl Month {
    pub(super) fn load(options: &ReplayOptions) -> Result<Self> {
        let ReplayOptions { month, cores, .. } = options;
        let midnight = |day: u64| parse_instant(&format!("{month}-{day:02}T00:00Z"));
        let starts = midnight(1)
            .with_context(|| format!("`{month}` is not a month; write it like 2022-03"))?;
        let days = (1..=options.days.unwrap_or(31).min(31))
            .filter_map(midnight)
            .count() as u64;

        let mut grids = grids(&options.grids)?;
        grids.retain(|(_, hours)| {
            hours
                .range(starts..starts.plus_ms(days * DAY_MS))
                .next()
                .is_some()
        });
        ensure!(
            !grids.is_empty(),
            "no grid data for {month}; choose 2022-01 to 2022-08, or pass a file with --grids"
        );

        let cores_per_host = cores / u32::try_from(grids.len())?;
        ensure!(
            cores_per_host >= TASK_CORES_MAX,
            "{cores} cores are too few for {} grids; raise --cores to at least {TASK_CORES_MAX} \
             per grid",
            grids.len()
        );

        let mut month = Self {
            starts,
            days,
            tasks: Vec::new(),
            grids,
            cores_per_host,
        };
        month.add_jobs(&rows(&options.jobs, JOBS)?, options.seed)?;
        month.add_requests(&rows(&options.requests, REQUESTS)?, options.seed);
        month.tasks.sort_by_key(|task| task.submitted);
        Ok(month)
    }

    /// Adds the jobs. The first one arrives at the start of the month.
    fn add_jobs(&mut self, jobs: &[JobRow], seed: u64) -> Result<()> {
        let first_s = jobs.iter().map(|job| job.arrival_s).min().unwrap_or(0);
        for &JobRow {
            arrival_s,
            length_s,
            cpus,
        } in jobs
        {
            ensure!(
                (1..=JOB_SECONDS_MAX).contains(&length_s) && (1..=JOB_CPUS_MAX).contains(&cpus),
                "the job at {arrival_s} s runs for {length_s} s on {cpus} CPUs; \
                 the limits are 1 to {JOB_SECONDS_MAX} s and 1 to {JOB_CPUS_MAX} CPUs"
            );

            for assigned in (0..cpus).step_by(TASK_CORES_MAX as usize) {
                let cores = (cpus - assigned).min(TASK_CORES_MAX);
                self.add(
                    seed,
                    u64::from(arrival_s - first_s) * 1_000,
                    length_s * 1_000,
                    cores,
                    0,
                );
            }
        }
        Ok(())
    }

    /// Stretches the request trace over every day, and adds one task for the requests of each hour.
    fn add_requests(&mut self, requests: &[RequestRow], seed: u64) {
        let times = || requests.iter().map(|request| request.t_ms);
        let first_ms = times().fold(f64::MAX, f64::min);
        let last_ms = times().fold(0.0, f64::max);

        let mut hours: BTreeMap<u64, u64> = BTreeMap::new();
        for request in requests {
            let hour = ((request.t_ms - first_ms) / (last_ms - first_ms) * 24.0) as u64;
            *hours.entry(hour.min(23)).or_default() +=
                u64::from(request.context_tokens) + u64::from(request.generated_tokens);
        }

        for day in 0..self.days {
            for (hour, tokens) in hours.iter().filter(|(_, tokens)| **tokens > 0) {
                self.add(seed, day * DAY_MS + hour * HOUR_MS, HOUR_MS, 1, *tokens);
            }
        }
    }

    /// Adds a task of a random requester, unless it arrives after the last day.
    fn add(&mut self, seed: u64, arrival_ms: u64, run_ms: u64, cores: u32, tokens: u64) {
        if arrival_ms < self.days * DAY_MS {
            let index = self.tasks.len() as u64;
            let id = Hash::derive(
                "mesh30k replay task v1",
                &[&seed.to_le_bytes(), &index.to_le_bytes()],
            );
            let requester = usize::from(u16::from_le_bytes([id.0[0], id.0[1]])) % REQUESTERS.len();
            let submitted = self.starts.plus_ms(arrival_ms.next_multiple_of(MINUTE_MS));
            self.tasks.push(Task {
                id,
                requester,
                submitted,
                run_ms,
                cores,
                tokens,
            });
        }
    }
}

/// Reads the intensities. The column `ba` holds the code of a balancing authority in [`ZONES`], or
/// any zone name.
pub(super) fn grids(files: &[PathBuf]) -> Result<Vec<(Zone, BTreeMap<TimeMs, f64>)>> {
    let mut grids: BTreeMap<Zone, BTreeMap<TimeMs, f64>> = BTreeMap::new();
    for GridRow {
        ts_utc,
        ba,
        ci_g_per_kwh,
    } in rows(files, GRIDS)?
    {
        let zone = ZONES
            .into_iter()
            .find(|zone| zone.rsplit('-').next() == Some(&ba))
            .unwrap_or(&ba)
            .parse()?;
        let hour = parse_instant(&ts_utc).filter(|time| time.0.is_multiple_of(HOUR_MS));
        let hour = hour.with_context(|| {
            format!("`{ts_utc}` is not the start of an hour, such as 2022-03-01T08:00Z")
        })?;

        if let Some(grams) = ci_g_per_kwh {
            ensure!(
                (0.0..=2_000.0).contains(&grams),
                "{ba} has {grams} g/kWh at {ts_utc}; the range is 0 to 2,000"
            );
            grids.entry(zone).or_default().insert(hour, grams);
        }
    }
    Ok(grids.into_iter().collect())
}

/// Returns the rows of all files, or those of the bundled file if there are none.
fn rows<T: DeserializeOwned>(files: &[PathBuf], bundled: &[u8]) -> Result<Vec<T>> {
    let mut rows = if files.is_empty() {
        parse(bundled)?
    } else {
        Vec::new()
    };
    for path in files {
        let read = File::open(path)
            .map_err(Into::into)
            .and_then(|file| parse::<T>(BufReader::new(file)));
        rows.extend(read.with_context(|| format!("cannot read {}", path.display()))?);
    }
    Ok(rows)
}

fn parse<T: DeserializeOwned>(mut input: impl BufRead) -> Result<Vec<T>> {
    let is_gzip = input.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let input: Box<dyn Read + '_> = if is_gzip {
        Box::new(GzDecoder::new(input))
    } else {
        Box::new(input)
    };
    let mut text = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)?;
    ensure!(
        text.len() as u64 <= FILE_BYTES_MAX,
        "it is larger than {} MiB; split it",
        FILE_BYTES_MAX >> 20
    );
    Ok(csv::Reader::from_reader(text.as_slice())
        .into_deserialize()
        .collect::<Result<_, _>>()?)
}
