//! Priority queue for tasks that wait for an execution slot and for memory. Payment does not affect priority.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_ledger::features::priority::{SchedulingPriority, priority_milli};

/// Identifies a queued task. Ticket numbers increase in arrival order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The result of submitting a task to the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entered {
    /// The task can run immediately.
    Runs,
    /// The task was queued. If the queue was full, the task with the lowest priority was evicted to make room.
    Waits {
        /// The ticket of the queued task.
        ticket: Ticket,
        /// The ticket of the evicted task, if any.
        displaced: Option<Ticket>,
    },
    /// The queue is full of tasks with equal or higher priority.
    Full,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    /// `None` for a resumed task, which outranks all others.
    standing: Option<SchedulingPriority>,
    since_ms: u64,
    memory_bytes: u64,
}

/// A bounded priority queue. Priorities come from [`priority_milli`] in the ledger crate. A task's priority increases
/// while it waits (ageing), which prevents starvation. A task can still be evicted from a full queue.
#[derive(Debug)]
pub(super) struct Queue {
    parallel: usize,
    waiting_max: usize,
    running: usize,
    free_bytes: u64,
    waiting: BTreeMap<Ticket, Waiting>,
    next: u64,
}

impl Queue {
    /// Creates an empty queue.
    #[must_use]
    pub(super) const fn new(parallel: usize, waiting_max: usize, memory_bytes: u64) -> Self {
        Self { parallel, waiting_max, running: 0, free_bytes: memory_bytes, waiting: BTreeMap::new(), next: 0 }
    }

    /// Submits a task. Any time that the task waited before this call counts towards its priority.
    pub(super) fn enter(&mut self, now_ms: u64, standing: SchedulingPriority, memory_bytes: u64) -> Entered {
        if self.waiting.is_empty() && self.take(memory_bytes) {
            return Entered::Runs;
        }
        let newcomer = Waiting { standing: Some(standing), since_ms: now_ms, memory_bytes };
        let mut displaced = None;
        if self.waiting.len() >= self.waiting_max {
            // Evict the newest of the tasks with the lowest priority.
            let rank = |(ticket, one): &(&Ticket, &Waiting)| (priority(one, now_ms), Reverse(**ticket));
            let least = self.waiting.iter().min_by_key(rank).map(|(ticket, one)| (*ticket, priority(one, now_ms)));
            let Some((ticket, _)) = least.filter(|(_, least)| *least < priority(&newcomer, now_ms)) else {
                return Entered::Full;
            };
            self.waiting.remove(&ticket);
            displaced = Some(ticket);
        }
        Entered::Waits { ticket: self.push(newcomer), displaced }
    }

    /// Submits a task that has started and holds its memory. It runs before all new tasks, and is never refused or
    /// evicted, so the caller must bound the number of such tasks.
    pub(super) fn resume(&mut self, now_ms: u64) -> Entered {
        if self.take(0) {
            return Entered::Runs;
        }
        Entered::Waits {
            ticket: self.push(Waiting { standing: None, since_ms: now_ms, memory_bytes: 0 }),
            displaced: None,
        }
    }

    /// Takes a slot and memory if both are free.
    const fn take(&mut self, memory_bytes: u64) -> bool {
        let fits = self.running < self.parallel && memory_bytes <= self.free_bytes;
        if fits {
            self.running += 1;
            self.free_bytes -= memory_bytes;
        }
        fits
    }

    fn push(&mut self, task: Waiting) -> Ticket {
        let ticket = Ticket(self.next);
        self.next = self.next.wrapping_add(1);
        self.waiting.insert(ticket, task);
        ticket
    }

    /// Takes back slots and memory. Call [`Self::admit`] afterwards.
    pub(super) const fn release(&mut self, slots: usize, memory_bytes: u64) {
        self.running = self.running.saturating_sub(slots);
        self.free_bytes = self.free_bytes.saturating_add(memory_bytes);
    }

    /// Starts the oldest of the tasks with the highest priority if it fits, and returns its ticket and its memory. No
    /// other task overtakes it, so a large task does not starve.
    pub(super) fn admit(&mut self, now_ms: u64) -> Option<(Ticket, u64)> {
        let rank = |(ticket, one): &(&Ticket, &Waiting)| (priority(one, now_ms), Reverse(**ticket));
        let (&ticket, &Waiting { memory_bytes, .. }) = self.waiting.iter().max_by_key(rank)?;
        self.take(memory_bytes).then(|| {
            self.waiting.remove(&ticket);
            (ticket, memory_bytes)
        })
    }

    pub(super) const fn parallel(&self) -> usize {
        self.parallel
    }

    /// Changes the number of slots. Running tasks keep theirs.
    pub(super) const fn set_parallel(&mut self, parallel: usize) {
        self.parallel = parallel;
    }

    /// Returns the numbers of running and queued tasks.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.running, self.waiting.len())
    }

    /// Removes a queued task.
    pub(super) fn withdraw(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket);
    }
}

fn priority(one: &Waiting, now_ms: u64) -> u64 {
    let Some(standing) = one.standing else { return u64::MAX };
    let here_ms = now_ms.saturating_sub(one.since_ms);
    priority_milli(&SchedulingPriority { waited_ms: standing.waited_ms.saturating_add(here_ms), ..standing })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_ledger::types::Purpose;
    use proptest::prelude::*;

    fn of(purpose: Purpose) -> SchedulingPriority {
        SchedulingPriority {
            purpose,
            access: false,
            vulnerable: false,
            emergency: false,
            renewable_ppm: 0,
            waited_ms: 0,
        }
    }

    fn leave(queue: &mut Queue, now_ms: u64) -> Option<Ticket> {
        queue.release(1, 0);
        queue.admit(now_ms).map(|(ticket, _)| ticket)
    }

    #[test]
    fn task_waits_for_memory_and_only_resumed_tasks_overtake_it() {
        let mut queue = Queue::new(4, 8, 10);
        assert_eq!(queue.enter(0, of(Purpose::Luxury), 6), Entered::Runs);
        let waiting = [6, 1].map(|bytes| match queue.enter(0, of(Purpose::Luxury), bytes) {
            Entered::Waits { ticket, .. } => Some((ticket, bytes)),
            other => panic!("{other:?}"),
        });
        // A paused task gives up its slot, but not its memory.
        queue.release(1, 0);
        assert_eq!((queue.admit(0), queue.resume(0)), (None, Entered::Runs));
        queue.release(1, 6);
        assert_eq!([queue.admit(0), queue.admit(0)], waiting);
    }

    fn waits(queue: &mut Queue, now_ms: u64, purpose: Purpose) -> Ticket {
        match queue.enter(now_ms, of(purpose), 0) {
            Entered::Waits { ticket, displaced: None } => ticket,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn highest_priority_runs_first_then_fifo() {
        let mut queue = Queue::new(1, 8, 0);
        assert_eq!(queue.enter(0, of(Purpose::ProofOfWork), 0), Entered::Runs);
        let luxury = waits(&mut queue, 1, Purpose::Luxury);
        let research = waits(&mut queue, 2, Purpose::GeneralResearch);
        let also = waits(&mut queue, 2, Purpose::GeneralResearch);
        let adaptation = waits(&mut queue, 3, Purpose::ClimateAdaptation);
        let order: Vec<_> = (0..4).map(|_| leave(&mut queue, 10).unwrap()).collect();
        assert_eq!(order, [adaptation, research, also, luxury]);
        assert_eq!((leave(&mut queue, 10), queue.running), (None, 0));
    }

    #[test]
    fn full_queue_evicts_only_for_higher_priority() {
        let mut queue = Queue::new(1, 2, 0);
        assert_eq!(queue.enter(0, of(Purpose::Education), 0), Entered::Runs);
        waits(&mut queue, 0, Purpose::Luxury);
        let later = waits(&mut queue, 0, Purpose::Luxury);
        assert_eq!(queue.enter(0, of(Purpose::Luxury), 0), Entered::Full);
        assert_eq!(queue.enter(0, of(Purpose::ProofOfWork), 0), Entered::Full);
        let Entered::Waits { displaced, .. } = queue.enter(0, of(Purpose::Education), 0) else { panic!() };
        assert_eq!(displaced, Some(later));
    }

    #[test]
    fn resumed_task_enters_a_full_queue_and_runs_first() {
        let mut queue = Queue::new(1, 1, 0);
        assert_eq!(queue.resume(0), Entered::Runs);
        let new = waits(&mut queue, 0, Purpose::ClimateAdaptation);
        let Entered::Waits { ticket, displaced: None } = queue.resume(0) else { panic!() };
        assert_eq!(queue.enter(0, of(Purpose::ClimateAdaptation), 0), Entered::Full);
        assert_eq!([leave(&mut queue, 0), leave(&mut queue, 0)], [Some(ticket), Some(new)]);
    }

    /// A queued task runs within an hour, even if high-priority tasks keep arriving.
    #[test]
    fn queued_task_never_starves() {
        let mut queue = Queue::new(1, 4, 0);
        assert_eq!(queue.enter(0, of(Purpose::ClimateAdaptation), 0), Entered::Runs);
        let mining = waits(&mut queue, 0, Purpose::ProofOfWork);
        let served = (1..4_000_u64).find(|second| {
            queue.enter(second * 1_000, of(Purpose::ClimateAdaptation), 0);
            leave(&mut queue, second * 1_000) == Some(mining)
        });
        assert!(served.is_some_and(|second| second <= 3_600), "{served:?}");
    }

    proptest! {
        /// For any sequence of operations, the numbers of running and queued tasks stay within their limits, and no
        /// slot is leaked or used twice.
        #[test]
        fn slots_are_neither_leaked_nor_duplicated(steps in proptest::collection::vec((0..3_u8, 0..9_usize), 0..200)) {
            let mut queue = Queue::new(2, 3, 0);
            let mut waiting = Vec::new();
            let mut running = 0_usize;
            for (now_ms, (step, kind)) in (0_u64..).zip(steps) {
                match step {
                    0 => match queue.enter(now_ms, of(Purpose::ALL[kind]), 0) {
                        Entered::Runs => running += 1,
                        Entered::Waits { ticket, displaced } => {
                            waiting.retain(|one| Some(*one) != displaced);
                            waiting.push(ticket);
                        }
                        Entered::Full => prop_assert_eq!(waiting.len(), 3),
                    },
                    1 if running > 0 => match leave(&mut queue, now_ms) {
                        Some(ticket) => waiting.retain(|one| *one != ticket),
                        None => running -= 1,
                    },
                    _ => if let Some(ticket) = waiting.pop() { queue.withdraw(ticket) },
                }
                prop_assert!(running <= 2 && waiting.len() <= 3 && (waiting.is_empty() || running == 2));
                prop_assert_eq!((queue.running, queue.waiting.len()), (running, waiting.len()));
            }
        }
    }
}
