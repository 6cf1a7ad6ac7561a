//! The faults of a run, as a pure function of its seed.

use std::fmt;
use std::time::Duration;

use mesh30k_tests::dice::Dice;

/// The nodes of a run. These numbers are also their ids on the ledger.
pub(super) const NODES: [usize; 4] = [1, 2, 3, 4];
/// An outage of this length makes a private mesh replace a validator, and a node accept a step of
/// its clock.
const LONG_OUTAGE: Duration = Duration::from_secs(40);
const LONG_OUTAGE_ONE_IN: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// SIGKILL, and a restart at the end.
    Kill,
    /// The same for all nodes, so that only files survive.
    KillAll,
    /// SIGKILL for the sandbox workers of all nodes.
    KillWorkers,
    Suspend,
    FullDisk,
    /// The victims reach only each other.
    Partition,
    /// Two victims reach all nodes except each other.
    CutLink,
    Delay,
    /// Steps the system clock, and corrects it at the end.
    Clock,
    /// Truncates or deletes one file of the data directory.
    Damage,
}

impl FaultKind {
    pub(super) const ALL: [Self; 10] = [
        Self::Kill,
        Self::KillAll,
        Self::KillWorkers,
        Self::Suspend,
        Self::FullDisk,
        Self::Partition,
        Self::CutLink,
        Self::Delay,
        Self::Clock,
        Self::Damage,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillAll => "kill-all",
            Self::KillWorkers => "kill-workers",
            Self::Suspend => "suspend",
            Self::FullDisk => "disk",
            Self::Partition => "partition",
            Self::CutLink => "cut",
            Self::Delay => "delay",
            Self::Clock => "clock",
            Self::Damage => "damage",
        }
    }

    /// Returns how long after the end of this fault every workload must have completed again.
    pub(super) const fn recovery_max(self) -> Duration {
        Duration::from_secs(if self.is_slow() { 60 } else { 30 })
    }

    /// Returns whether the recovery may take too long for CI.
    pub(super) const fn is_slow(self) -> bool {
        matches!(self, Self::Clock | Self::Damage)
    }

    const fn hits_links(self) -> bool {
        matches!(self, Self::Partition | Self::CutLink | Self::Delay)
    }

    /// Returns the length below which the nodes might not notice this fault.
    const fn length_min(self) -> Duration {
        match self {
            Self::Kill | Self::KillAll | Self::KillWorkers => Duration::ZERO,
            _ => Duration::from_millis(2_500),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) victims: Vec<usize>,
    /// The time since the start of the schedule.
    pub(super) at: Duration,
    pub(super) length: Duration,
    /// Seeds the details, such as the delay of a link.
    pub(super) seed: u64,
}

impl Fault {
    fn choose(dice: &mut Dice, kind: FaultKind, after: Duration, duration: Duration) -> Self {
        let scale_ms = (duration.as_millis() as usize / 15).max(1_000);
        let at = after + dice.millis(0..scale_ms);
        let long_one_in = if kind == FaultKind::Clock {
            3
        } else {
            LONG_OUTAGE_ONE_IN
        };
        let is_long = dice.below(long_one_in) == 0 && at + LONG_OUTAGE < duration;
        let length = if is_long {
            LONG_OUTAGE
        } else {
            kind.length_min() + dice.millis(0..scale_ms)
        };
        let count = match kind {
            FaultKind::KillAll | FaultKind::KillWorkers => NODES.len(),
            FaultKind::CutLink => 2,
            FaultKind::Damage => 1,
            FaultKind::Clock => 1 + dice.below(NODES.len()),
            _ => [1, 1, 2][dice.below(3)],
        };
        let mut victims = dice.shuffled(&NODES);
        victims.truncate(count);
        Self {
            kind,
            victims,
            at,
            length,
            seed: dice.below(usize::MAX) as u64,
        }
    }

    fn end(&self) -> Duration {
        self.at + self.length
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Schedule {
    pub(super) seed: u64,
    /// The faults of machines, and those of links. The faults of one track follow each other, and
    /// the tracks overlap.
    pub(super) tracks: [Vec<Fault>; 2],
}

impl Schedule {
    /// Returns a schedule that has each of `kinds`, and lasts at least `duration`.
    pub(super) fn generate(seed: u64, duration: Duration, kinds: &[FaultKind]) -> Self {
        let (of_links, of_machines): (Vec<FaultKind>, Vec<FaultKind>) =
            kinds.iter().copied().partition(|kind| kind.hits_links());
        let machines = track(Dice::new(seed, "machines"), &of_machines, duration);
        let links = track(Dice::new(seed, "links"), &of_links, duration);
        Self {
            seed,
            tracks: [machines, links],
        }
    }
}

/// Uses every kind once before it repeats any.
fn track(mut dice: Dice, kinds: &[FaultKind], duration: Duration) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut unused = Vec::new();
    let mut end = Duration::ZERO;
    while end < duration || faults.len() < kinds.len() {
        if unused.is_empty() {
            unused = dice.shuffled(kinds);
        }
        let Some(kind) = unused.pop() else { break };
        let fault = Fault::choose(&mut dice, kind, end, duration);
        end = fault.end();
        faults.push(fault);
    }
    faults
}

impl fmt::Display for Schedule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults = self.tracks.concat();
        faults.sort_by_key(|fault| fault.at);
        for Fault {
            kind,
            victims,
            at,
            length,
            ..
        } in faults
        {
            writeln!(
                formatter,
                "{:7.1} s  {} {victims:?} for {length:.1?}",
                at.as_secs_f64(),
                kind.name()
            )?;
        }
        Ok(())
    }
}

#[test]
fn schedule_depends_on_its_seed_and_has_exactly_the_selected_kinds() {
    for seed in 0..100 {
        let duration = Duration::from_secs(2 * seed);
        let mut dice = Dice::new(seed, "kinds");
        let mut kinds = dice.shuffled(&FaultKind::ALL);
        kinds.truncate(1 + dice.below(FaultKind::ALL.len()));
        let schedule = Schedule::generate(seed, duration, &kinds);
        assert_eq!(schedule, Schedule::generate(seed, duration, &kinds));
        assert_ne!(
            schedule.tracks,
            Schedule::generate(seed + 1, duration, &kinds).tracks
        );
        let faults = schedule.tracks.concat();
        for kind in FaultKind::ALL {
            assert_eq!(
                faults.iter().any(|fault| fault.kind == kind),
                kinds.contains(&kind),
                "{schedule}"
            );
        }
        assert!(
            faults.iter().any(|fault| fault.end() >= duration),
            "{schedule}"
        );
        let mut neighbours = schedule.tracks.iter().flat_map(|track| track.windows(2));
        assert!(
            neighbours.all(|pair| pair[0].end() <= pair[1].at),
            "{schedule}"
        );
    }
}
