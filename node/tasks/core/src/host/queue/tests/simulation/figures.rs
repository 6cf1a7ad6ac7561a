//! What a schedule achieves, computed only from the jobs and their start times.

use std::collections::BTreeMap;

use super::workload::{Job, PEOPLE};

/// Jobs in the order of submission, with their start times.
pub(super) struct Schedule(Vec<(Job, u64)>);

impl Schedule {
    pub(super) fn new(jobs: &[Job], starts_ms: Vec<u64>) -> Self {
        Self(jobs.iter().copied().zip(starts_ms).collect())
    }

    /// Returns the time for which any job waited.
    pub(super) fn backlog_ms(&self) -> u64 {
        (0..PEOPLE)
            .map(|person| self.last_start_ms(person))
            .max()
            .unwrap()
    }

    /// Returns the share of the cores that ran jobs, over the whole time for which any job waited.
    pub(super) fn utilisation(&self, cpus: &[u32]) -> f64 {
        let until_ms = self.backlog_ms();
        let used_cpu_ms: u64 = self.cpu_ms(until_ms).iter().sum();
        used_cpu_ms as f64 / until_ms as f64 / f64::from(cpus.iter().sum::<u32>())
    }

    /// Returns the largest share divided by the smallest, over the time for which all people had a
    /// backlog.
    pub(super) fn share_ratio(&self) -> f64 {
        let until_ms = (0..PEOPLE)
            .map(|person| self.last_start_ms(person))
            .min()
            .unwrap();
        let cpu_ms = self.cpu_ms(until_ms);
        *cpu_ms.iter().max().unwrap() as f64 / *cpu_ms.iter().min().unwrap() as f64
    }

    /// Returns the longest time for which a job was its person's oldest waiting job.
    pub(super) fn head_wait_ms(&self) -> u64 {
        let mut latest_ms = [0; PEOPLE];
        let waits_ms = self.0.iter().map(|(job, start_ms)| {
            let wait_ms = start_ms.saturating_sub(latest_ms[job.person]);
            latest_ms[job.person] += wait_ms;
            wait_ms
        });
        waits_ms.max().unwrap()
    }

    /// Returns whether each person's jobs of equal size started in the order of submission.
    pub(super) fn is_fifo(&self) -> bool {
        let mut latest_ms = BTreeMap::new();
        self.0.iter().all(|(job, start_ms)| {
            latest_ms.insert((job.person, job.cpus), start_ms) <= Some(start_ms)
        })
    }

    fn last_start_ms(&self, person: usize) -> u64 {
        self.0
            .iter()
            .filter(|(job, _)| job.person == person)
            .map(|(_, start_ms)| *start_ms)
            .max()
            .unwrap()
    }

    fn cpu_ms(&self, until_ms: u64) -> [u64; PEOPLE] {
        let mut cpu_ms = [0; PEOPLE];
        for (job, start_ms) in &self.0 {
            cpu_ms[job.person] +=
                u64::from(job.cpus) * job.length_ms.min(until_ms.saturating_sub(*start_ms));
        }
        cpu_ms
    }
}
