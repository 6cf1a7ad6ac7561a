//! The host's timer queue, ordered by true time.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use crate::event::{AgentAnswer, EventId, HostReply, SlotRight, Strategy};

/// Capacity of the timer queue. When it is full, new items are dropped and counted.
pub const MAX_DUE: usize = 1 << 16;

/// An action that the host's event loop must perform.
#[derive(Clone, Debug, PartialEq)]
pub enum HostedAction {
    /// Send the reply to the current cluster lead.
    Reply(HostReply),
    /// Ground truth about an agent's finished work. For the test harness only; no state machine may
    /// read it.
    Record(HarnessRecord),
}

/// Ground truth about one agent in one event. Times are the host's wall clock, in microseconds
/// since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HarnessRecord {
    pub agent: AgentId,
    /// The id of the primary. It differs from `agent` only if `agent` was a standby.
    pub slot: AgentId,
    pub class: AgentClass,
    pub event: EventId,
    pub strategy: Strategy,
    /// The target time T.
    pub target: MeshTimeUs,
    /// Time at which the prepare message reached the agent.
    pub received_us: i64,
    /// Time at which the work finished.
    pub armed_us: Option<i64>,
    /// Release time, or `None` if the agent reported a conflict instead.
    pub released_us: Option<i64>,
    /// Interval between the arrival of the event and the arrival of the release acknowledgement,
    /// both at the host. `None` if the acknowledgement was lost.
    pub turnaround_us: Option<i64>,
}

impl HarnessRecord {
    /// Returns the true release time minus the target time, in microseconds.
    pub fn release_error_us(&self) -> Option<i64> {
        self.released_us.map(|at| at.saturating_sub(self.target.0))
    }

    /// Returns the true arming time minus the target time, in microseconds.
    pub fn armed_error_us(&self) -> Option<i64> {
        self.armed_us.map(|at| at.saturating_sub(self.target.0))
    }
}

/// Identifies one agent's work in one event. `slot` is the originally enrolled agent, and differs
/// from `agent` only for a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotKey {
    pub(super) event: EventId,
    pub(super) agent: AgentId,
    pub(super) slot: AgentId,
}

impl SlotKey {
    pub(super) fn stands_by(&self) -> bool {
        self.agent != self.slot
    }
}

/// Returns the range that covers all keys of one event.
pub(super) fn slots_of(event: EventId) -> std::ops::RangeInclusive<SlotKey> {
    let key = |id| SlotKey {
        event,
        agent: AgentId(id),
        slot: AgentId(id),
    };
    key(0)..=key(u64::MAX)
}

/// A step in an agent's work on an event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Prepare {
        key: SlotKey,
        cluster: ClusterId,
        target: LocalTimeUs,
        start: LocalTimeUs,
    },
    Start {
        key: SlotKey,
    },
    WorkDone {
        key: SlotKey,
    },
}

#[derive(Clone, Debug)]
pub(super) enum Item {
    /// A step in an agent's work. It is processed as if the time were `as_of_us`, or at the current
    /// time if that is `None`.
    Step {
        step: Step,
        as_of_us: Option<i64>,
    },
    Probe {
        agent: AgentId,
        cluster: ClusterId,
        seq: u32,
        work: bool,
    },
    ProbeDone {
        agent: AgentId,
        cluster: ClusterId,
        seq: u32,
        received: LocalTimeUs,
        work: bool,
    },
    Right {
        key: SlotKey,
        cluster: ClusterId,
        right: SlotRight,
    },
    Cancel {
        agent: AgentId,
        event: EventId,
    },
    Leave {
        cluster: ClusterId,
        ready_us: i64,
        answer: AgentAnswer,
    },
    Expire {
        event: EventId,
    },
}

#[derive(Debug)]
struct Entry {
    due_us: i64,
    sequence: u64,
    item: Item,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    /// Orders entries so that a max-heap pops the earliest first. Ties keep their insertion order.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.due_us, other.sequence).cmp(&(self.due_us, self.sequence))
    }
}

/// A bounded timer queue, implemented as a binary heap. Push and pop take O(log n) time.
#[derive(Debug, Default)]
pub(super) struct DueQueue {
    heap: BinaryHeap<Entry>,
    sequence: u64,
}

impl DueQueue {
    /// Schedules an item. Returns `false` if the queue is full.
    pub(super) fn push(&mut self, due_us: i64, item: Item) -> bool {
        if self.heap.len() >= MAX_DUE {
            return false;
        }
        self.sequence = self.sequence.wrapping_add(1);
        self.heap.push(Entry {
            due_us,
            sequence: self.sequence,
            item,
        });
        true
    }

    pub(super) fn pop_due(&mut self, now_us: i64) -> Option<Item> {
        let due = self.heap.peek().is_some_and(|e| e.due_us <= now_us);
        if due {
            self.heap.pop().map(|e| e.item)
        } else {
            None
        }
    }

    pub(super) fn next_us(&self) -> Option<i64> {
        self.heap.peek().map(|e| e.due_us)
    }

    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}
