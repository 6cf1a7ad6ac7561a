//! A host's table of free runs, and its retention policy.
//!
//! A free run and its result stay until the requester cancels it, because the requester may be asleep. A cancellation
//! can be lost, so the table also removes *orphans*: runs that the requester ignores while it asks about others. The
//! numbers of runs are limited per requester, so an absent requester locks nobody out.

use std::collections::BTreeMap;

use hashlink::LinkedHashMap;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::failure::Failure;

use crate::order::RunId;
use crate::person::Person;

/// Maximum number of one requester's runs in progress.
const NODE_IN_PROGRESS_MAX: usize = 256;
/// A person may have this many runs in progress for each place that the node has left. So the people of one node
/// converge to equal numbers (dynamic thresholds; Choudhury and Hahne, 1998).
const RUNS_PER_FREE_PLACE: usize = 7;
/// A run in progress takes one place for each started amount of this size that its arguments take in memory.
const PLACE_BYTES: usize = 256 << 10;
/// Maximum number of one person's runs in progress.
pub const IN_PROGRESS_MAX: usize = NODE_IN_PROGRESS_MAX * RUNS_PER_FREE_PLACE / (RUNS_PER_FREE_PLACE + 1);
/// Maximum number of one requester's runs, including those that have ended.
const RUNS_MAX: usize = 1_024;
/// How long a run or its result waits for a silent requester.
const KEEP_MS: u64 = 7 * 24 * 3_600_000;
/// A run is an orphan after a present requester has ignored it for this long.
const ORPHAN_MS: u64 = 600_000;
/// A drain does not wait for a result that a present requester has ignored for this long. A requester polls a result
/// that it wants at least once a minute.
const UNWANTED_MS: u64 = 150_000;
/// A requester counts as present while its requests are at most this far apart.
const PRESENCE_GAP_MS: u64 = 60_000;
/// Outputs that nobody has asked for recently stay pinned in the blob store up to this total size.
const PINNED_BYTES_MAX: u64 = 1 << 30;
/// How long the id of a removed run is refused. This is far longer than a request can be under way.
const TOMBSTONE_MS: u64 = 300_000;
const TOMBSTONES_MAX: usize = 16_384;

/// The free runs of a host. The table stops a run by dropping its `T`.
#[derive(Debug)]
pub struct FreeRuns<T> {
    requesters: BTreeMap<NodeId, Requester<T>>,
    /// When each run was cancelled, oldest first. A cancellation may overtake its order.
    tombstones: LinkedHashMap<(NodeId, RunId), TimeMs>,
}

#[derive(Debug)]
struct Requester<T> {
    runs: BTreeMap<RunId, Entry<T>>,
    presence: Presence,
}

/// The latest period in which a requester sent requests without a long gap.
#[derive(Clone, Copy, Debug)]
struct Presence {
    since: TimeMs,
    until: TimeMs,
}

#[derive(Debug)]
struct Entry<T> {
    run: T,
    person: Person,
    stage: Stage,
    /// The places that the run takes while it is in progress.
    places: usize,
    /// When the requester last asked about this run.
    heard: TimeMs,
    pinned_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    InProgress,
    Ended,
    Delivered,
}

impl<T> Entry<T> {
    fn ignored_ms(&self, presence: Presence) -> u64 {
        presence.until.since_ms(self.heard.max(presence.since))
    }

    fn is_orphan(&self, presence: Presence) -> bool {
        self.ignored_ms(presence) >= ORPHAN_MS
    }
}

impl<T> Default for FreeRuns<T> {
    fn default() -> Self {
        Self { requesters: BTreeMap::new(), tombstones: LinkedHashMap::new() }
    }
}

impl<T> FreeRuns<T> {
    /// Returns a run.
    #[must_use]
    pub fn get(&self, node: NodeId, id: &RunId) -> Option<&T> {
        Some(&self.requesters.get(&node)?.runs.get(id)?.run)
    }

    /// Notes that the requester has sent an order, and returns its run if that exists.
    pub fn poll(&mut self, node: NodeId, id: &RunId, now: TimeMs) -> Option<&T> {
        self.on_present(node, now);
        let entry = self.entry_mut(node, id)?;
        entry.heard = now;
        Some(&entry.run)
    }

    /// Notes that a requester is online, and could ask about its runs.
    pub fn on_present(&mut self, node: NodeId, now: TimeMs) {
        let Some(Requester { presence, .. }) = self.requesters.get_mut(&node) else { return };
        if now.since_ms(presence.until) > PRESENCE_GAP_MS {
            presence.since = now;
        }
        presence.until = now;
    }

    /// Returns the runs that their requesters may still ask for. The others' cancellations were probably lost.
    pub fn wanted(&self) -> impl Iterator<Item = &T> {
        self.requesters.values().flat_map(|Requester { runs, presence }| {
            runs.values().filter(|entry| entry.ignored_ms(*presence) < UNWANTED_MS).map(|entry| &entry.run)
        })
    }

    /// Adds a run. If necessary, it replaces the oldest result that was delivered or is an orphan. The run's
    /// arguments and environment take `argument_bytes` of memory.
    ///
    /// # Errors
    /// Fails if the run was cancelled, or if the requester has too many runs.
    pub fn insert(
        &mut self,
        person: Person,
        id: RunId,
        run: T,
        argument_bytes: usize,
        now: TimeMs,
    ) -> Result<(), Failure> {
        let node = person.node;
        if self.tombstones.contains_key(&(node, id)) {
            return Err(Failure::unavailable("the run was cancelled"));
        }
        let newcomer = || Requester { runs: BTreeMap::new(), presence: Presence { since: now, until: now } };
        let Requester { runs, presence } = self.requesters.entry(node).or_insert_with(newcomer);
        let in_progress = || runs.values().filter(|entry| entry.stage == Stage::InProgress);
        let free_places = NODE_IN_PROGRESS_MAX.saturating_sub(in_progress().map(|entry| entry.places).sum());
        let own: usize = in_progress().filter(|entry| entry.person == person).map(|entry| entry.places).sum();
        if own >= free_places.saturating_mul(RUNS_PER_FREE_PLACE) {
            return Err(Failure::busy(format!(
                "your parts in progress take {own} places on the host, your share of this node's {NODE_IN_PROGRESS_MAX}"
            )));
        }
        if runs.len() >= RUNS_MAX {
            let unwanted = runs.iter().filter(|(_, it)| it.stage == Stage::Delivered || it.is_orphan(*presence));
            let Some((&oldest, _)) = unwanted.min_by_key(|(_, entry)| entry.heard) else {
                return Err(Failure::busy(format!("the host keeps {RUNS_MAX} parts that this node has not collected")));
            };
            runs.remove(&oldest);
        }
        let places = argument_bytes.div_ceil(PLACE_BYTES).max(1);
        runs.insert(id, Entry { run, person, stage: Stage::InProgress, places, heard: now, pinned_bytes: 0 });
        Ok(())
    }

    /// Notes that a run has ended with an output of this size.
    pub fn on_ended(&mut self, node: NodeId, id: &RunId, output_bytes: u64) {
        if let Some(entry) = self.entry_mut(node, id) {
            entry.stage = Stage::Ended;
            entry.pinned_bytes = output_bytes;
        }
    }

    /// Notes that a run's outcome was sent to the requester, which pins its output again. Returns `true` the first time.
    pub fn on_delivered(&mut self, node: NodeId, id: &RunId, output_bytes: u64) -> bool {
        let Some(entry) = self.entry_mut(node, id) else { return false };
        entry.pinned_bytes = output_bytes;
        std::mem::replace(&mut entry.stage, Stage::Delivered) == Stage::Ended
    }

    /// Removes a run, so that the same order can start it again.
    pub fn remove(&mut self, node: NodeId, id: &RunId) {
        if let Some(requester) = self.requesters.get_mut(&node) {
            requester.runs.remove(id);
        }
    }

    /// Removes a run, and refuses orders for it that are still under way.
    pub fn cancel(&mut self, node: NodeId, id: RunId, now: TimeMs) {
        self.remove(node, &id);
        self.tombstones.insert((node, id), now);
        if self.tombstones.len() > TOMBSTONES_MAX {
            self.tombstones.pop_front();
        }
    }

    /// Returns the nodes that have runs here, or had some since the last [`Self::sweep`].
    #[must_use]
    pub fn requesters(&self) -> Vec<NodeId> {
        self.requesters.keys().copied().collect()
    }

    /// Removes all runs of a node.
    pub fn remove_requester(&mut self, node: NodeId) {
        self.requesters.remove(&node);
    }

    /// Removes expired runs and unfinished orphans. Calls `unpin` for each run whose output may now be evicted.
    pub fn sweep(&mut self, now: TimeMs, mut unpin: impl FnMut(&T)) {
        while self.tombstones.front().is_some_and(|(_, cancelled)| now.since_ms(*cancelled) >= TOMBSTONE_MS) {
            self.tombstones.pop_front();
        }
        self.requesters.retain(|_, Requester { runs, presence }| {
            runs.retain(|_, entry| {
                let is_wasted = entry.stage == Stage::InProgress && entry.is_orphan(*presence);
                !is_wasted && now.since_ms(entry.heard) < KEEP_MS
            });
            !runs.is_empty()
        });
        let entries = self.requesters.values_mut().flat_map(|requester| requester.runs.values_mut());
        let mut idle: Vec<_> =
            entries.filter(|it| it.pinned_bytes > 0 && now.since_ms(it.heard) >= ORPHAN_MS).collect();
        idle.sort_by_key(|entry| (entry.stage == Stage::Delivered, entry.pinned_bytes));
        let mut total_bytes = 0_u64;
        for entry in idle {
            total_bytes = total_bytes.saturating_add(entry.pinned_bytes);
            if total_bytes > PINNED_BYTES_MAX {
                entry.pinned_bytes = 0;
                unpin(&entry.run);
            }
        }
    }

    /// Returns the ended runs that were never delivered and have no pinned output.
    pub fn unpinned(&self) -> impl Iterator<Item = &T> {
        let entries = self.requesters.values().flat_map(|requester| requester.runs.values());
        entries.filter(|entry| entry.stage == Stage::Ended && entry.pinned_bytes == 0).map(|entry| &entry.run)
    }

    fn entry_mut(&mut self, node: NodeId, id: &RunId) -> Option<&mut Entry<T>> {
        self.requesters.get_mut(&node)?.runs.get_mut(id)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const START: TimeMs = TimeMs(0);

    fn id(part: usize) -> RunId {
        RunId { task: Hash::ZERO, part: part.try_into().unwrap(), attempt: 0, work: Hash::ZERO }
    }

    fn table(parts: usize) -> FreeRuns<usize> {
        let mut runs = FreeRuns::default();
        (0..parts).for_each(|part| runs.insert(NODE.into(), id(part), part, 0, START).unwrap());
        runs
    }

    #[test]
    fn cancellation_that_overtakes_its_order_stops_only_that_attempt() {
        let mut runs = table(0);
        runs.cancel(NODE, id(0), START);
        assert!(runs.insert(NODE.into(), id(0), 0, 0, START).is_err());
        runs.insert(NODE.into(), RunId { attempt: 1, ..id(0) }, 0, 0, START).unwrap();
    }

    #[test]
    fn limits_apply_per_requester() {
        let mut runs = table(IN_PROGRESS_MAX);
        assert!(runs.insert(NODE.into(), id(IN_PROGRESS_MAX), 0, 0, START).is_err());
        runs.insert(NodeId(2).into(), id(0), 0, 0, START).unwrap();
    }

    #[test]
    fn runs_with_many_arguments_take_several_places() {
        let mut runs = table(0);
        let argument_bytes = 4 * PLACE_BYTES;
        let is_accepted = |part: &usize| runs.insert(NODE.into(), id(*part), *part, argument_bytes, START).is_ok();
        assert_eq!((0..IN_PROGRESS_MAX).filter(is_accepted).count(), IN_PROGRESS_MAX / 4);
        runs.on_ended(NODE, &id(0), 0);
        runs.insert(NODE.into(), id(IN_PROGRESS_MAX), 0, argument_bytes, START).unwrap();
    }

    #[test]
    fn people_of_one_node_converge_to_equal_numbers_of_runs() {
        let people = [NODE.into(), Person { node: NODE, token: Some("ben".parse().unwrap()) }];
        let mut runs = table(IN_PROGRESS_MAX);
        let mut next = IN_PROGRESS_MAX;
        for oldest in 0..4 * IN_PROGRESS_MAX {
            runs.remove(NODE, &id(oldest));
            for person in people {
                next += usize::from(runs.insert(person, id(next), 0, 0, START).is_ok());
            }
        }
        let count = |person| runs.requesters[&NODE].runs.values().filter(|entry| entry.person == person).count();
        assert!(count(people[0]).abs_diff(count(people[1])) <= RUNS_PER_FREE_PLACE, "{:?}", people.map(count));
    }

    #[test]
    fn lost_acknowledgements_neither_block_nor_displace_a_result() {
        let mut runs = table(1);
        runs.on_ended(NODE, &id(0), 1);
        for part in 1..RUNS_MAX + 10 {
            runs.insert(NODE.into(), id(part), part, 0, START).unwrap();
            runs.on_ended(NODE, &id(part), 1);
            assert!(runs.on_delivered(NODE, &id(part), 1));
        }
        assert_eq!([0, 1].map(|part| runs.get(NODE, &id(part))), [Some(&0), None]);
    }

    #[test]
    fn run_survives_absence_but_not_neglect() {
        let mut runs = table(2);
        for present_ms in (0..=ORPHAN_MS).step_by(10_000) {
            let now = TimeMs(KEEP_MS / 2 + present_ms);
            assert!(runs.poll(NODE, &id(0), now).is_some());
            runs.sweep(now, |_| ());
            assert_eq!(runs.get(NODE, &id(1)).is_some(), present_ms < ORPHAN_MS);
        }
        runs.sweep(TimeMs(2 * KEEP_MS), |_| ());
        assert!(runs.requesters().is_empty());
    }

    #[test]
    fn result_is_wanted_until_a_present_requester_ignores_it() {
        let mut runs = table(1);
        runs.on_ended(NODE, &id(0), 1);
        for present_ms in (0..=UNWANTED_MS).step_by(10_000) {
            runs.on_present(NODE, TimeMs(KEEP_MS / 2 + present_ms));
            assert_eq!(runs.wanted().next().is_some(), present_ms < UNWANTED_MS);
        }
    }

    #[test]
    fn large_uncollected_output_is_unpinned_but_kept() {
        let mut runs = table(2);
        runs.on_ended(NODE, &id(0), PINNED_BYTES_MAX);
        runs.on_ended(NODE, &id(1), 1);
        let mut unpinned = Vec::new();
        for now_ms in [0, ORPHAN_MS, 2 * ORPHAN_MS] {
            runs.sweep(TimeMs(now_ms), |part| unpinned.push((now_ms, *part)));
        }
        assert_eq!(runs.unpinned().copied().collect::<Vec<_>>(), [0]);
        assert_eq!(unpinned, [(ORPHAN_MS, 0)]);
        assert!(runs.get(NODE, &id(0)).is_some());
    }
}
