//! Priority queue for tasks that wait for an execution slot. Payment does not affect priority.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_ledger::features::purpose::{SchedulingPriority, priority_milli};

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
}

/// A bounded priority queue. Priorities come from [`priority_milli`] in the ledger crate. A task's priority increases
/// while it waits (ageing), which prevents starvation. A task can still be evicted from a full queue.
#[derive(Debug)]
pub(super) struct Queue {
    parallel: usize,
    waiting_max: usize,
    running: usize,
    waiting: BTreeMap<Ticket, Waiting>,
    next: u64,
}

impl Queue {
    /// Creates an empty queue.
    #[must_use]
    pub(super) const fn new(parallel: usize, waiting_max: usize) -> Self {
        Self { parallel, waiting_max, running: 0, waiting: BTreeMap::new(), next: 0 }
    }

    /// Submits a task. Any time that the task waited before this call counts towards its priority.
    pub(super) fn enter(&mut self, now_ms: u64, standing: SchedulingPriority) -> Entered {
        if self.running < self.parallel {
            self.running += 1;
            return Entered::Runs;
        }
        let newcomer = Waiting { standing: Some(standing), since_ms: now_ms };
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

    /// Submits a task that has already started. It runs before all new tasks, and is never refused or evicted, so the
    /// caller must bound the number of such tasks.
    pub(super) fn resume(&mut self, now_ms: u64) -> Entered {
        if self.running < self.parallel {
            self.running += 1;
            return Entered::Runs;
        }
        Entered::Waits { ticket: self.push(Waiting { standing: None, since_ms: now_ms }), displaced: None }
    }

    fn push(&mut self, task: Waiting) -> Ticket {
        let ticket = Ticket(self.next);
        self.next = self.next.wrapping_add(1);
        self.waiting.insert(ticket, task);
        ticket
    }

    /// Releases the execution slot of a finished task. Returns the queued task to run next, if any.
    pub(super) fn leave(&mut self, now_ms: u64) -> Option<Ticket> {
        // Run the oldest of the tasks with the highest priority.
        let rank = |(ticket, one): &(&Ticket, &Waiting)| (priority(one, now_ms), Reverse(**ticket));
        let most = self.waiting.iter().max_by_key(rank).map(|(ticket, _)| *ticket);
        match most {
            Some(ticket) => self.waiting.remove(&ticket).map(|_| ticket),
            None => {
                self.running = self.running.saturating_sub(1);
                None
            }
        }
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
    use mesh30k_ledger::features::purpose::Purpose;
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

    fn waits(queue: &mut Queue, now_ms: u64, purpose: Purpose) -> Ticket {
        match queue.enter(now_ms, of(purpose)) {
            Entered::Waits { ticket, displaced: None } => ticket,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn highest_priority_runs_first_then_fifo() {
        let mut queue = Queue::new(1, 8);
        assert_eq!(queue.enter(0, of(Purpose::ProofOfWork)), Entered::Runs);
        let luxury = waits(&mut queue, 1, Purpose::Luxury);
        let research = waits(&mut queue, 2, Purpose::GeneralResearch);
        let also = waits(&mut queue, 2, Purpose::GeneralResearch);
        let adaptation = waits(&mut queue, 3, Purpose::ClimateAdaptation);
        let order: Vec<_> = (0..4).map(|_| queue.leave(10).unwrap()).collect();
        assert_eq!(order, [adaptation, research, also, luxury]);
        assert_eq!((queue.leave(10), queue.running), (None, 0));
    }

    #[test]
    fn full_queue_evicts_only_for_higher_priority() {
        let mut queue = Queue::new(1, 2);
        assert_eq!(queue.enter(0, of(Purpose::Education)), Entered::Runs);
        waits(&mut queue, 0, Purpose::Luxury);
        let later = waits(&mut queue, 0, Purpose::Luxury);
        assert_eq!(queue.enter(0, of(Purpose::Luxury)), Entered::Full);
        assert_eq!(queue.enter(0, of(Purpose::ProofOfWork)), Entered::Full);
        let Entered::Waits { displaced, .. } = queue.enter(0, of(Purpose::Education)) else { panic!() };
        assert_eq!(displaced, Some(later));
    }

    #[test]
    fn resumed_task_enters_a_full_queue_and_runs_first() {
        let mut queue = Queue::new(1, 1);
        assert_eq!(queue.resume(0), Entered::Runs);
        let new = waits(&mut queue, 0, Purpose::ClimateAdaptation);
        let Entered::Waits { ticket, displaced: None } = queue.resume(0) else { panic!() };
        assert_eq!(queue.enter(0, of(Purpose::ClimateAdaptation)), Entered::Full);
        assert_eq!([queue.leave(0), queue.leave(0)], [Some(ticket), Some(new)]);
    }

    /// A queued task runs within an hour, even if high-priority tasks keep arriving.
    #[test]
    fn queued_task_never_starves() {
        let mut queue = Queue::new(1, 4);
        assert_eq!(queue.enter(0, of(Purpose::ClimateAdaptation)), Entered::Runs);
        let mining = waits(&mut queue, 0, Purpose::ProofOfWork);
        let served = (1..4_000_u64).find(|second| {
            queue.enter(second * 1_000, of(Purpose::ClimateAdaptation));
            queue.leave(second * 1_000) == Some(mining)
        });
        assert!(served.is_some_and(|second| second <= 3_600), "{served:?}");
    }

    proptest! {
        /// For any sequence of operations, the numbers of running and queued tasks stay within their limits, and no
        /// slot is leaked or used twice.
        #[test]
        fn slots_are_neither_leaked_nor_duplicated(steps in proptest::collection::vec((0..3_u8, 0..9_usize), 0..200)) {
            let (mut queue, mut waiting, mut running) = (Queue::new(2, 3), Vec::new(), 0_usize);
            for (now_ms, (step, kind)) in (0_u64..).zip(steps) {
                match step {
                    0 => match queue.enter(now_ms, of(Purpose::ALL[kind])) {
                        Entered::Runs => running += 1,
                        Entered::Waits { ticket, displaced } => {
                            waiting.retain(|one| Some(*one) != displaced);
                            waiting.push(ticket);
                        }
                        Entered::Full => prop_assert_eq!(waiting.len(), 3),
                    },
                    1 if running > 0 => match queue.leave(now_ms) {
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
