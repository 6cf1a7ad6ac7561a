//! The usage report of one node: its share of the pool's resources, and its jobs by person.
//!
//! A job is one part of a task. Its requester counts it until it is sent to a host, and from then
//! on that host does. So the reports of all members add up. A report has no free text, and so
//! cannot reveal what a job does.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::native::Capacity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::users::person::Person;

/// Maximum number of people in a report or a listing. The totals still include the jobs of the
/// others.
pub const PEOPLE_MAX: usize = 256;
/// The largest machine that a peer may claim to have.
const MACHINE_MAX: Capacity = Capacity {
    cpus: 1 << 16,
    memory_bytes: 1 << 50,
    gpus: 1 << 10,
};

/// Numbers of jobs by state.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct JobCounts {
    pub running: u32,
    /// Jobs that have started and are suspended. They hold memory and GPUs, but no cores.
    pub paused: u32,
    /// Jobs in a host's queue or in their requester's backlog.
    pub queued: u32,
}

/// Some jobs, and the resources that they hold.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct JobLoad {
    pub jobs: JobCounts,
    /// What the jobs hold. They may use much less.
    pub reserved: Capacity,
}

/// What all programs on a machine use, as its operating system measures it.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct MeasuredUse {
    /// In thousandths of a core, over the last seconds. Absent if the system does not report it.
    pub millicores: Option<u32>,
    /// Without the caches that the system can reclaim.
    pub memory_bytes: u64,
}

/// A reason why a host takes fewer jobs than it has room for.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum HostCondition {
    Frozen,
    Draining,
    /// `tasks.enabled` is false.
    Disabled,
    DiskFull,
    /// The machine is busy, hot or on battery, and offers fewer cores or none.
    BackingOff,
    /// The owner allows no native jobs from the node that asks. For that node itself: from no other
    /// node.
    NoNativeJobs,
}

/// The resources and the jobs of one machine.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct MachineUsage {
    /// What all jobs together may hold, including the owner's.
    pub total: Capacity,
    /// What other nodes' jobs could get now.
    pub free: Capacity,
    #[serde(flatten)]
    pub load: JobLoad,
    pub used: MeasuredUse,
    pub conditions: BTreeSet<HostCondition>,
}

/// What a node tells the other members of a private mesh.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct UsageReport {
    pub machine: MachineUsage,
    pub people: Vec<(Person, JobLoad)>,
}

impl JobLoad {
    /// Returns the load of one running job.
    pub fn running(needs: Capacity) -> Self {
        Self {
            jobs: JobCounts {
                running: 1,
                ..JobCounts::default()
            },
            reserved: needs,
        }
    }

    /// Returns the load of one paused job.
    pub fn paused(needs: Capacity) -> Self {
        Self {
            jobs: JobCounts {
                paused: 1,
                ..JobCounts::default()
            },
            reserved: Capacity { cpus: 0, ..needs },
        }
    }

    /// Returns the load of jobs that have not started.
    pub fn queued(queued: u32) -> Self {
        Self {
            jobs: JobCounts {
                queued,
                ..JobCounts::default()
            },
            reserved: Capacity::default(),
        }
    }

    /// Adds each count and each resource.
    #[must_use]
    pub const fn saturating_add(self, other: Self) -> Self {
        let jobs = JobCounts {
            running: self.jobs.running.saturating_add(other.jobs.running),
            paused: self.jobs.paused.saturating_add(other.jobs.paused),
            queued: self.jobs.queued.saturating_add(other.jobs.queued),
        };
        Self {
            jobs,
            reserved: self.reserved.saturating_add(other.reserved),
        }
    }
}

impl std::iter::Sum for JobLoad {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), Self::saturating_add)
    }
}

impl HostCondition {
    /// Every condition.
    pub const ALL: [Self; 6] = [
        Self::Frozen,
        Self::Draining,
        Self::Disabled,
        Self::DiskFull,
        Self::BackingOff,
        Self::NoNativeJobs,
    ];

    /// Returns the name in JSON and in the metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Draining => "draining",
            Self::Disabled => "disabled",
            Self::DiskFull => "disk_full",
            Self::BackingOff => "backing_off",
            Self::NoNativeJobs => "no_native_jobs",
        }
    }

    const fn refuses_all_jobs(self) -> bool {
        !matches!(self, Self::BackingOff | Self::NoNativeJobs)
    }
}

impl fmt::Display for HostCondition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.as_str().replace('_', " "))
    }
}

impl UsageReport {
    /// Sums a node's jobs. `offer_left` is the part of the owner's offer that other nodes' jobs do
    /// not hold. The caller adds the measured use.
    pub fn new(
        total: Capacity,
        offer_left: Capacity,
        conditions: BTreeSet<HostCondition>,
        jobs: &[(Person, JobLoad)],
    ) -> Self {
        let load: JobLoad = jobs.iter().map(|(_, load)| *load).sum();
        let idle = total.saturating_sub(load.reserved);
        let is_closed = conditions
            .iter()
            .any(|condition| condition.refuses_all_jobs());
        let withheld = if is_closed {
            idle
        } else {
            idle.saturating_sub(offer_left)
        };
        let machine = MachineUsage {
            total,
            free: idle.saturating_sub(withheld),
            load,
            used: MeasuredUse::default(),
            conditions,
        };
        Self {
            machine,
            people: by_person(jobs.iter().copied()),
        }
    }

    /// Returns whether a peer's report is within the limits and agrees with itself.
    pub fn is_plausible(&self) -> bool {
        let MachineUsage {
            total, free, load, ..
        } = self.machine;
        let of_people: JobLoad = self.people.iter().map(|(_, load)| *load).sum();
        self.people.len() <= PEOPLE_MAX
            && MACHINE_MAX.contains(total)
            && MACHINE_MAX.contains(load.reserved)
            && total.saturating_sub(load.reserved).contains(free)
            && load.reserved.contains(of_people.reserved)
    }
}

/// Sums the loads of each person. Returns up to [`PEOPLE_MAX`] people who have jobs, the heaviest
/// user first.
pub fn by_person(loads: impl IntoIterator<Item = (Person, JobLoad)>) -> Vec<(Person, JobLoad)> {
    let mut sums: BTreeMap<Person, JobLoad> = BTreeMap::new();
    for (person, load) in loads {
        let sum = sums.entry(person).or_default();
        *sum = sum.saturating_add(load);
    }
    let mut people: Vec<_> = sums
        .into_iter()
        .filter(|(_, load)| load.jobs != JobCounts::default())
        .collect();
    people.sort_by_key(|(_, load)| {
        Reverse((load.reserved.cpus, load.jobs.running, load.jobs.queued))
    });
    people.truncate(PEOPLE_MAX);
    people
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    const ANA: Person = Person {
        node: NodeId(1),
        token: None,
    };

    fn cores(cpus: u32) -> Capacity {
        Capacity {
            cpus,
            memory_bytes: u64::from(cpus) << 30,
            gpus: 0,
        }
    }

    #[test]
    fn free_resources_are_idle_and_offered() {
        let jobs = [
            (ANA, JobLoad::running(cores(2))),
            (ANA, JobLoad::paused(cores(1))),
            (ANA, JobLoad::queued(9)),
        ];
        let free = |offer_left, condition| {
            UsageReport::new(cores(8), offer_left, [condition].into(), &jobs)
                .machine
                .free
        };
        assert_eq!(
            free(cores(8), HostCondition::NoNativeJobs),
            Capacity {
                cpus: 6,
                ..cores(5)
            }
        );
        assert_eq!(free(cores(1), HostCondition::BackingOff), cores(1));
        assert_eq!(free(cores(8), HostCondition::Draining), cores(0));
        assert_eq!(free(cores(8), HostCondition::Frozen), cores(0));
    }

    #[test]
    fn totals_include_people_beyond_the_limit() {
        let jobs: Vec<_> = (0..1_000)
            .map(|node| (NodeId(node).into(), JobLoad::queued(10)))
            .collect();
        let report = UsageReport::new(cores(8), cores(8), BTreeSet::new(), &jobs);
        assert_eq!(
            (report.people.len(), report.machine.load.jobs.queued),
            (PEOPLE_MAX, 10_000)
        );
        assert!(report.is_plausible());
    }

    #[test]
    fn inflated_reports_are_implausible() {
        let lies: [fn(&mut UsageReport); 4] = [
            |report| report.machine.total.cpus = u32::MAX,
            |report| report.machine.free.gpus = 1,
            |report| report.people.push((ANA, JobLoad::running(cores(1)))),
            |report| report.people = vec![(ANA, JobLoad::default()); PEOPLE_MAX + 1],
        ];
        for lie in lies {
            let mut report = UsageReport::new(cores(8), cores(8), BTreeSet::new(), &[]);
            lie(&mut report);
            assert!(!report.is_plausible(), "{report:?}");
        }
    }
}
