//! Message batching between cluster leads and hosts.
//!
//! Simultaneous messages to the same node share one frame. This saves CPU time when many nodes run
//! on one machine, because waking a process costs more than handling a message.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;

use super::wire::Bundled;

/// Maximum items per frame.
pub(super) const ITEMS_MAX: usize = 16;
/// Maximum answers per frame. They take about 640 KiB if each is a miss with the longest text.
const ANSWERS_MAX: usize = 4_096;

/// Maps each destination node to its pending items.
#[derive(Default)]
pub(super) struct Bundles(BTreeMap<NodeId, Vec<Bundled>>);

impl Bundles {
    pub(super) fn push(&mut self, to: NodeId, item: Bundled) {
        self.0.entry(to).or_default().push(item);
    }

    /// Drains all pending items and splits them into frames.
    pub(super) fn take_frames(&mut self) -> impl Iterator<Item = (NodeId, Vec<Bundled>)> + use<> {
        let pending = std::mem::take(&mut self.0).into_iter();
        pending.flat_map(|(to, items)| frames(items).into_iter().map(move |frame| (to, frame)))
    }
}

/// Splits `items` into frames within [`ITEMS_MAX`] and [`ANSWERS_MAX`], preserving their order.
fn frames(items: Vec<Bundled>) -> Vec<Vec<Bundled>> {
    let mut frames: Vec<Vec<Bundled>> = Vec::new();
    for item in items {
        match frames.last_mut() {
            Some(frame) if has_room(frame, &item) => frame.push(item),
            _ => frames.push(vec![item]),
        }
    }
    frames
}

fn has_room(frame: &[Bundled], item: &Bundled) -> bool {
    let answers = frame.iter().chain([item]).map(|item| match item {
        Bundled::Answers(reply) | Bundled::DirectAnswers(reply) => reply.answers.len(),
        Bundled::Probe { .. } | Bundled::Estimates { .. } => 0,
    });
    frame.len() < ITEMS_MAX && answers.sum::<usize>() <= ANSWERS_MAX
}

/// Splits `items` into chunks of at most `most` items, preserving their order.
pub(super) fn chunks<T>(mut items: Vec<T>, most: usize) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let later = items.split_off(items.len().min(most));
        let first = std::mem::replace(&mut items, later);
        (!first.is_empty()).then_some(first)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_preserve_all_items() {
        let parts = |n: usize| chunks((0..n).collect(), 3).collect::<Vec<_>>();
        assert_eq!(parts(7), [vec![0, 1, 2], vec![3, 4, 5], vec![6]]);
        assert_eq!((parts(0).len(), parts(3).len()), (0, 1));
    }
}
