//! The event queue of the discrete-event simulation, ordered by time and then by insertion order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A priority queue. The heap holds only times and slab indices, because the items are expensive to
/// move and need not be comparable.
#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    heap: BinaryHeap<Reverse<(i64, u64, u32)>>,
    items: Vec<Option<T>>,
    free: Vec<u32>,
    next: u64,
}

impl<T> EventQueue<T> {
    pub(crate) const fn new() -> Self {
        Self {
            heap: BinaryHeap::new(),
            items: Vec::new(),
            free: Vec::new(),
            next: 0,
        }
    }

    pub(crate) fn push(&mut self, at_us: i64, item: T) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.items[slot as usize] = Some(item);
                slot
            }
            None => {
                self.items.push(Some(item));
                self.items.len() as u32 - 1
            }
        };
        self.heap.push(Reverse((at_us, self.next, slot)));
        self.next += 1;
    }

    /// Removes and returns the next item due at or before `until_us`.
    pub(crate) fn pop(&mut self, until_us: i64) -> Option<(i64, T)> {
        let Reverse((at_us, _, slot)) = *self.heap.peek()?;
        if at_us > until_us {
            return None;
        }
        self.heap.pop();
        self.free.push(slot);
        self.items[slot as usize].take().map(|item| (at_us, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pops_by_time_then_insertion_order() {
        let mut event_queue = EventQueue::new();
        for (at, item) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b')] {
            event_queue.push(at, item);
        }
        assert_eq!(event_queue.pop(1), Some((1, 'a')));
        assert_eq!(event_queue.pop(1), None);
        event_queue.push(5, 'e');
        let rest: String =
            std::iter::from_fn(|| event_queue.pop(9).map(|(_, item)| item)).collect();
        assert_eq!(rest, "bcde");
        assert_eq!(event_queue.items.len(), 4);
    }
}
