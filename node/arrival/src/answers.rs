//! Answer aggregation: groups and counts agents' answers as they move up the event tree. Sans-IO.

use std::collections::{BTreeMap, BTreeSet};

use hashlink::linked_hash_map::{Entry, LinkedHashMap};
use mesh30k_arrival_core::event::{AggregatedAck, EventId};
use mesh30k_ledger::types::{AgentId, Scope};

use super::question::ANSWER_BYTES_MAX;
use super::wire::{AnswerCount, AnswerGroup};

/// Maximum number of events with stored answers, per role (cluster lead, coordinator or
/// orchestrator).
const EVENTS_MAX: usize = 256;
/// Maximum number of distinct answers per event. Further answers are counted in one overflow group.
pub(super) const GROUPS_MAX: usize = 64;
/// Label of the overflow group.
const REST: &str = "(other answers)";

/// Maps each distinct answer to the number of agents that gave it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Groups(BTreeMap<String, u64>);

impl Groups {
    pub(super) fn add(&mut self, answer: &str, count: u64) {
        let has_room = self.0.contains_key(answer) || self.0.len() < GROUPS_MAX;
        let fits = answer.len() <= ANSWER_BYTES_MAX;
        let slot = self
            .0
            .entry(if has_room && fits { answer } else { REST }.to_owned())
            .or_default();
        *slot = slot.saturating_add(count);
    }

    fn merge(&mut self, other: &Self) {
        for (answer, count) in &other.0 {
            self.add(answer, *count);
        }
    }

    pub(super) fn from_wire(groups: &[AnswerCount]) -> Self {
        let mut own = Self::default();
        for group in groups.iter().take(GROUPS_MAX + 1) {
            own.add(&group.answer, u64::from(group.count));
        }
        own
    }

    pub(super) fn to_wire(&self) -> Vec<AnswerCount> {
        let count = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        self.0
            .iter()
            .map(|(answer, n)| AnswerCount {
                answer: answer.clone(),
                count: count(*n),
            })
            .collect()
    }

    pub(super) fn total(&self) -> u64 {
        self.0
            .values()
            .fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns the groups, most frequent answer first.
    pub(super) fn ranked(&self) -> Vec<(String, u64)> {
        let mut rows: Vec<(String, u64)> = self
            .0
            .iter()
            .map(|(answer, count)| (answer.clone(), *count))
            .collect();
        rows.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        rows
    }
}

/// Stores the answers from child nodes, per event and subtree.
///
/// Callers add answers only for events in progress. Otherwise a node could evict all others by
/// inventing events.
#[derive(Debug, Default)]
pub(super) struct AnswerStore {
    reported: LinkedHashMap<(EventId, Scope), BTreeMap<Scope, Groups>>,
    /// Maps each (event, subtree) to the agents already counted. If both an agent and its standby
    /// answer, only the first answer counts.
    answered: BTreeMap<(EventId, Scope), BTreeSet<AgentId>>,
}

impl AnswerStore {
    /// Adds answers from individual agents in subtree `own`. Agents rejected by `is_member` are
    /// ignored. An agent and its standby count only once.
    pub(super) fn add(
        &mut self,
        event: EventId,
        own: Scope,
        answers: &[AnswerGroup],
        is_member: impl Fn(AgentId) -> bool,
    ) {
        let answered = self.answered.entry((event, own)).or_default();
        let mut groups = Groups::default();
        for group in answers.iter().take(GROUPS_MAX + 1) {
            let new_slots = group
                .slots
                .iter()
                .filter(|slot| is_member(**slot) && answered.insert(**slot))
                .count();
            if new_slots > 0 {
                groups.add(&group.answer, new_slots as u64);
            }
        }
        self.child(event, own, own).merge(&groups);
    }

    /// Records the answers attached to a summary.
    ///
    /// If there are more answers than released results, ignores the answers and returns `false`.
    /// The summary itself still counts.
    pub(super) fn note(
        &mut self,
        own: Scope,
        aggregate: &AggregatedAck,
        answers: &[AnswerCount],
    ) -> bool {
        let groups = Groups::from_wire(answers);
        let is_possible = groups.total() <= aggregate.tally.trinary().ready;
        if is_possible && groups.total() > 0 {
            self.replace(aggregate.event, own, aggregate.from, groups);
        }
        is_possible
    }

    /// Replaces the answers previously reported by `child`.
    fn replace(&mut self, event: EventId, own: Scope, child: Scope, groups: Groups) {
        *self.child(event, own, child) = groups;
    }

    /// Returns the combined answers of subtree `own`.
    pub(super) fn sum(&self, event: EventId, own: Scope) -> Groups {
        let mut sum = Groups::default();
        if let Some(children) = self.reported.get(&(event, own)) {
            for groups in children.values() {
                sum.merge(groups);
            }
        }
        sum
    }

    fn child(&mut self, event: EventId, own: Scope, child: Scope) -> &mut Groups {
        let key = (event, own);
        if !self.reported.contains_key(&key)
            && self.reported.len() >= EVENTS_MAX
            && let Some((oldest, _)) = self.reported.pop_front()
        {
            self.answered.remove(&oldest);
        }
        match self.reported.entry(key) {
            Entry::Occupied(entry) => entry.into_mut().entry(child).or_default(),
            Entry::Vacant(entry) => entry.insert(BTreeMap::new()).entry(child).or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{ClusterId, SectorId};
    use mesh30k_types::time::TimeUs;

    use super::*;

    #[test]
    fn slot_counts_once_and_correction_replaces() {
        let event = EventId::new(TimeUs(1), &[1; 32]);
        let sector = Scope::Sector(SectorId(0));
        let cluster = |index| {
            Scope::Cluster(ClusterId {
                sector: SectorId(0),
                index,
            })
        };
        let groups = |count| {
            let mut groups = Groups::default();
            groups.add("A", count);
            groups
        };
        let mut store = AnswerStore::default();
        let said = |slots: &[u64]| {
            let slots = slots.iter().copied().map(AgentId).collect();
            [AnswerGroup {
                answer: "A".to_owned(),
                slots,
            }]
        };
        store.add(event, cluster(0), &said(&[1, 2]), |_| true);
        store.add(event, cluster(0), &said(&[2, 3, 4, 5, 99]), |slot| {
            slot.0 < 50
        });
        assert_eq!(
            store.sum(event, cluster(0)).ranked(),
            vec![("A".to_owned(), 5)]
        );
        store.replace(event, sector, cluster(0), groups(4));
        store.replace(event, sector, cluster(0), groups(5));
        store.replace(event, sector, cluster(1), groups(1));
        assert_eq!(store.sum(event, sector).total(), 6);
    }

    #[test]
    fn excess_and_oversized_answers_join_overflow_group() {
        let mut groups = Groups::default();
        for n in 0..(GROUPS_MAX as u64 * 2) {
            groups.add(&format!("answer {n}"), 1);
        }
        groups.add(&"x".repeat(ANSWER_BYTES_MAX + 1), 7);
        assert_eq!(groups.total(), GROUPS_MAX as u64 * 2 + 7);
        assert!(groups.ranked().len() <= GROUPS_MAX + 1);
        assert_eq!(Groups::from_wire(&groups.to_wire()).total(), groups.total());
    }

    #[test]
    fn oldest_event_is_evicted() {
        let mut store = AnswerStore::default();
        let one = [AnswerGroup {
            answer: "A".to_owned(),
            slots: vec![AgentId(1)],
        }];
        for n in 0..=EVENTS_MAX {
            let nonce = [u8::try_from(n % 251).unwrap(); 32];
            store.add(
                EventId::new(TimeUs(i64::try_from(n).unwrap() * 1_000), &nonce),
                Scope::Global,
                &one,
                |_| true,
            );
        }
        assert_eq!(store.reported.len(), EVENTS_MAX);
    }
}
