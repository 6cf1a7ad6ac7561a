//! Everyday cases that the traces lack: short jobs, newcomers, memory and GPUs.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_types::native::Capacity;

use super::{MACHINE, claim, queue};
use crate::host::queue::{Claim, Queue, Ticket};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A host that runs endless backlogs.
pub(super) struct Host {
    queue: Queue,
    now_ms: u64,
    /// Each backlog's claim, and about how long its jobs take.
    backlogs: Vec<(Claim, u64)>,
    waiting: BTreeMap<Ticket, usize>,
    ends: BTreeSet<(u64, Ticket)>,
    /// Each backlog's start times.
    pub(super) starts_ms: Vec<Vec<u64>>,
}

impl Host {
    /// Creates a host on which person 0 has just run one job for `earlier_ms`.
    pub(super) fn after(earlier_ms: u64, backlogs: &[(Claim, u64)]) -> Self {
        let mut queue = queue(64);
        let earlier = queue.enter(claim(0, MACHINE.cpus), 0);
        assert_eq!(queue.admit(0), Some(earlier));
        let waiting = (0..backlogs.len())
            .map(|at| (queue.enter(backlogs[at].0, 0), at))
            .collect();
        let ends = BTreeSet::from([(earlier_ms, earlier)]);
        let starts_ms = vec![Vec::new(); backlogs.len()];
        let mut host = Self {
            queue,
            now_ms: 0,
            backlogs: backlogs.to_vec(),
            waiting,
            ends,
            starts_ms,
        };
        host.end_next();
        host
    }

    pub(super) fn run_for(&mut self, time_ms: u64) {
        let until_ms = self.now_ms + time_ms;
        while self.ends.first().unwrap().0 < until_ms {
            self.end_next();
        }
    }

    /// Adds a single job, and returns how long it waits.
    fn wait_ms(mut self, single: Claim) -> u64 {
        let arrived_ms = self.now_ms;
        let ticket = self.queue.enter(single, arrived_ms);
        let mut started = self.admit();
        while started != Some(ticket) && self.now_ms < arrived_ms + DAY_MS {
            started = self.end_next();
        }
        self.now_ms - arrived_ms
    }

    fn end_next(&mut self) -> Option<Ticket> {
        let (end_ms, ticket) = self.ends.pop_first().unwrap();
        self.now_ms = end_ms;
        self.queue.leave(ticket, end_ms);
        self.admit()
    }

    /// Starts the backlogs' jobs. Returns early if a single job starts.
    fn admit(&mut self) -> Option<Ticket> {
        loop {
            let ticket = self.queue.admit(self.now_ms)?;
            let Some(at) = self.waiting.remove(&ticket) else {
                return Some(ticket);
            };
            let (claim, duration_ms) = self.backlogs[at];
            self.starts_ms[at].push(self.now_ms);
            self.ends
                .insert((self.now_ms + duration_ms - ticket.0 % 7, ticket));
            self.waiting
                .insert(self.queue.enter(claim, self.now_ms), at);
        }
    }
}

fn needing(person: u32, (cpus, memory_bytes, gpus): (u32, u64, u32)) -> Claim {
    Claim {
        needs: Capacity {
            cpus,
            memory_bytes,
            gpus,
        },
        ..claim(person, cpus)
    }
}

#[test]
fn three_people_with_one_second_jobs_get_equal_shares() {
    for earlier_ms in [0, DAY_MS] {
        let mut host = Host::after(
            earlier_ms,
            &[1, 2, 3].map(|person| (claim(person, 1), 1_000)),
        );
        host.run_for(MINUTE_MS);
        let counts: Vec<_> = host.starts_ms.iter().map(Vec::len).collect();
        assert!(
            counts.iter().all(|count| (155..=170).contains(count)),
            "{earlier_ms}: {counts:?}"
        );
    }
}

#[test]
fn day_long_job_does_not_make_a_whole_machine_job_wait_for_days() {
    for (narrow, wide) in [(0, 0), (0, 1), (1, 0), (1, 2)] {
        let host = Host::after(DAY_MS, &[(claim(narrow, 1), MINUTE_MS)]);
        let wait_ms = host.wait_ms(claim(wide, MACHINE.cpus));
        assert!(
            wait_ms <= 70 * MINUTE_MS,
            "{wide} behind {narrow}: {wait_ms}"
        );
    }
}

#[test]
fn newcomer_gets_the_next_free_core() {
    for earlier_ms in [0, DAY_MS] {
        for widths in [&[1][..], &[1, 1], &[2, 2], &[4], &[8], &[8, 8], &[1, 8]] {
            let backlogs: Vec<_> = (1..)
                .zip(widths)
                .map(|(person, cpus)| (claim(person, *cpus), MINUTE_MS))
                .collect();
            let mut host = Host::after(earlier_ms, &backlogs);
            host.run_for(10 * MINUTE_MS);
            let next_end_ms = host.ends.first().unwrap().0 - host.now_ms;
            let wait_ms = host.wait_ms(claim(9, 1));
            assert!(
                wait_ms <= next_end_ms,
                "{earlier_ms}, {widths:?}: {wait_ms}"
            );
        }
    }
}

#[test]
fn memory_and_gpu_jobs_do_not_starve() {
    let sizes = [
        (1, 1, 0),
        (1, 6, 0),
        (1, 16, 0),
        (1, 1, 1),
        (4, 8, 1),
        (8, 16, 1),
    ];
    for (stream, single) in sizes
        .into_iter()
        .flat_map(|stream| sizes.map(|single| (stream, single)))
    {
        for person in [1, 2, 3] {
            let mut host =
                Host::after(0, &[(needing(1, stream), MINUTE_MS), (claim(2, 1), 47_000)]);
            host.run_for(10 * MINUTE_MS);
            let wait_ms = host.wait_ms(needing(person, single));
            assert!(
                wait_ms <= 20 * MINUTE_MS,
                "{single:?} of {person} behind {stream:?}: {wait_ms}"
            );
        }
    }
}
