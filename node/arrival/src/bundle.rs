//! Message batching between cluster leads and hosts.
//!
//! Simultaneous messages to the same node share one frame. This saves CPU time when many nodes run
//! on one machine, because waking a process costs more than handling a message.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::HostReply;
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

    /// Queues a copy of answers for an orchestrator. It joins an earlier copy if that has room,
    /// because the orchestrator ignores clusters, and a large host has a hundred of them.
    pub(super) fn push_copy(&mut self, to: NodeId, copy: HostReply) {
        let items = self.0.entry(to).or_default();
        for item in items.iter_mut().rev() {
            if let Bundled::DirectAnswers(earlier) = item {
                if earlier.answers.len() + copy.answers.len() > ANSWERS_MAX {
                    break;
                }
                return earlier.answers.extend(copy.answers);
            }
        }
        items.push(Bundled::DirectAnswers(copy));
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
    use mesh30k_arrival_core::event::{AgentAnswer, AnswerBody, EventId};
    use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};

    use super::*;

    #[test]
    fn copies_of_many_clusters_fill_few_frames_in_order() {
        let answer = |id| AgentAnswer {
            agent: AgentId(id),
            slot: AgentId(id),
            body: AnswerBody::Received {
                event: EventId([1; 16]),
            },
        };
        let all: Vec<AgentAnswer> = (0..6_000).map(answer).collect();

        let mut bundles = Bundles::default();
        for (index, answers) in (0..).zip(all.chunks(30)) {
            let sector = SectorId(0);
            let copy = HostReply {
                cluster: ClusterId { sector, index },
                host: NodeId(1),
                answers: answers.to_vec(),
            };
            bundles.push_copy(NodeId(2), copy);
        }

        let frames: Vec<_> = bundles.take_frames().map(|(_, items)| items).collect();
        let [first, second] = frames.as_slice() else {
            panic!("{} frames", frames.len());
        };
        let ([Bundled::DirectAnswers(first)], [Bundled::DirectAnswers(second)]) =
            (first.as_slice(), second.as_slice())
        else {
            panic!("a frame has several items");
        };
        assert!(first.answers.len() <= ANSWERS_MAX);
        assert!(first.answers.iter().chain(&second.answers).eq(&all));
    }

    #[test]
    fn chunks_preserve_all_items() {
        let parts = |n: usize| chunks((0..n).collect(), 3).collect::<Vec<_>>();
        assert_eq!(parts(7), [vec![0, 1, 2], vec![3, 4, 5], vec![6]]);
        assert_eq!((parts(0).len(), parts(3).len()), (0, 1));
    }
}
