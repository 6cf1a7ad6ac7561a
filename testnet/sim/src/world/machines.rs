//! State machine ids and their wake-up times.

use crate::layout::Layout;

/// Identifies a state machine by role and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Machine {
    Orchestrator,
    Coordinator(u32),
    Lead(u32),
    Host(u32),
}

impl Machine {
    /// Returns the id that selects this node's random streams. It is distinct from all agent ids.
    pub(crate) const fn owner(self) -> u64 {
        let (kind, index) = match self {
            Self::Orchestrator => (1_u64, 0),
            Self::Coordinator(index) => (2, index),
            Self::Lead(index) => (3, index),
            Self::Host(index) => (4, index),
        };
        kind << 40 | index as u64
    }
}

const NEVER: i64 = i64::MAX;

/// The current wake-up time of each state machine. Any other wake-up in the event queue is stale.
#[derive(Debug)]
pub(crate) struct WakeTimes {
    orchestrator: i64,
    coordinators: Vec<i64>,
    leads: Vec<i64>,
    hosts: Vec<i64>,
}

impl WakeTimes {
    pub(crate) fn new(layout: &Layout) -> Self {
        let none = |count: u32| vec![NEVER; count as usize];
        Self {
            orchestrator: NEVER,
            coordinators: none(layout.sectors.len() as u32),
            leads: none(layout.leads()),
            hosts: none(layout.hosts.len() as u32),
        }
    }

    fn slot(&mut self, machine: Machine) -> &mut i64 {
        match machine {
            Machine::Orchestrator => &mut self.orchestrator,
            Machine::Coordinator(index) => &mut self.coordinators[index as usize],
            Machine::Lead(index) => &mut self.leads[index as usize],
            Machine::Host(index) => &mut self.hosts[index as usize],
        }
    }

    /// Schedules a wake-up. Returns false if one is already scheduled at or before that time.
    pub(crate) fn plan(&mut self, machine: Machine, at_us: i64) -> bool {
        let slot = self.slot(machine);
        let sooner = at_us < *slot;
        if sooner {
            *slot = at_us;
        }
        sooner
    }

    /// Consumes the wake-up scheduled for `now_us`. Returns false if the wake-up is stale.
    pub(crate) fn take_due(&mut self, machine: Machine, now_us: i64) -> bool {
        let slot = self.slot(machine);
        let take_due = *slot == now_us;
        if take_due {
            *slot = NEVER;
        }
        take_due
    }
}
