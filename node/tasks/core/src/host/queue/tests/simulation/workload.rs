//! Backlogs from production traces. `testnet/data/README.md` gives their source and licence.

use std::collections::VecDeque;
use std::io::read_to_string;

use flate2::read::GzDecoder;

const TRACES: &[u8] = include_bytes!("../../../../../../../../testnet/data/cluster_jobs.csv.gz");
pub(super) const PEOPLE: usize = 3;

/// A job. Its index in the workload is its place in the order of submission.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) person: usize,
    pub(super) cpus: u32,
    pub(super) length_ms: u64,
}

/// How the jobs are divided among the people. Each person gets the same number of core-hours.
#[derive(Clone, Copy, Debug)]
pub(super) enum Split {
    Mixed,
    /// The first person has the narrowest jobs, and the last person the widest.
    BySize,
}

impl Job {
    fn cpu_ms(&self) -> u64 {
        u64::from(self.cpus) * self.length_ms
    }
}

/// Returns a trace's jobs. One that is wider than `cpus_max` becomes a job for such a whole
/// machine.
pub(super) fn trace(name: &str, cpus_max: u32) -> Vec<Job> {
    let text = read_to_string(GzDecoder::new(TRACES)).unwrap();
    let job = |line: &str| {
        let fields: Vec<_> = line.split(',').collect();
        let length_s: u64 = fields[2].parse().unwrap();
        Job {
            person: 0,
            cpus: cpus_max.min(fields[3].parse().unwrap()),
            length_ms: length_s * 1_000,
        }
    };
    text.lines()
        .filter(|line| line.starts_with(name))
        .map(job)
        .collect()
}

/// Returns the first `depth` jobs of each person, and the others. A person submits one more
/// whenever a job starts.
pub(super) fn submissions(jobs: &[Job], depth: usize) -> (Vec<usize>, [VecDeque<usize>; PEOPLE]) {
    let mut later: [VecDeque<_>; PEOPLE] = std::array::from_fn(|person| {
        (0..jobs.len())
            .filter(|job| jobs[*job].person == person)
            .collect()
    });
    let mut initial: Vec<_> = later
        .iter_mut()
        .flat_map(|own| own.drain(..depth.min(own.len())))
        .collect();
    initial.sort_unstable();
    (initial, later)
}

pub(super) fn divide(jobs: &mut [Job], split: Split) {
    let total_cpu_ms: u64 = jobs.iter().map(Job::cpu_ms).sum();
    let mut by_size: Vec<_> = jobs.iter_mut().collect();
    by_size.sort_by_key(|job| job.cpus);
    let mut cpu_ms = [0; PEOPLE];
    for job in by_size {
        let person = match split {
            Split::Mixed => (0..PEOPLE).min_by_key(|person| cpu_ms[*person]),
            Split::BySize => {
                (0..PEOPLE).find(|person| cpu_ms[*person] * (PEOPLE as u64) < total_cpu_ms)
            }
        };
        job.person = person.unwrap();
        cpu_ms[job.person] += job.cpu_ms();
    }
}
