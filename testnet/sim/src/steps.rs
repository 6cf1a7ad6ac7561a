//! The latency of an event for programs: when 95 % of them pass each step on the way down the tree
//! and back.
//!
//! The two steps at the sender are the orchestrator's own milestones, which an event's report shows.
//! For the other steps, and as a check on those two, the simulator counts what it delivers.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::{AggregatedAck, Milestone};
use mesh30k_ledger::types::Scope;
use serde::Serialize;

/// A step of an event. It is reached when 95 % of the enrolled agents have passed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    AtCoordinator,
    AtLead,
    AtHost,
    Ready,
    LeadKnowsReady,
    CoordinatorKnowsReady,
    /// When the sender would know, if cluster leads and coordinators forwarded each answer at once
    /// over the shortest recorded delays.
    UnbatchedReady,
    SenderKnowsReady,
    /// The target time T.
    Target,
    SenderKnowsActed,
}

impl Step {
    /// All steps, in their usual order.
    pub const ALL: [Self; 10] = [
        Self::AtCoordinator,
        Self::AtLead,
        Self::AtHost,
        Self::Ready,
        Self::LeadKnowsReady,
        Self::CoordinatorKnowsReady,
        Self::UnbatchedReady,
        Self::SenderKnowsReady,
        Self::Target,
        Self::SenderKnowsActed,
    ];

    /// Describes the step for a table.
    pub const fn description(self) -> &'static str {
        match self {
            Self::AtCoordinator => "their coordinators have the event",
            Self::AtLead => "their cluster leads have it",
            Self::AtHost => "their hosts have it",
            Self::Ready => "they are ready",
            Self::LeadKnowsReady => "their cluster leads know",
            Self::CoordinatorKnowsReady => "their coordinators know",
            Self::UnbatchedReady => "the sender would know without batching or jitter",
            Self::SenderKnowsReady => "the sender knows that they are ready",
            Self::Target => "T",
            Self::SenderKnowsActed => "the sender knows that they have acted",
        }
    }
}

/// The steps of one event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct EventTimes {
    /// The sender's city.
    pub sender: String,
    /// The time from dispatch to each step that was reached, in microseconds.
    pub reached_us: BTreeMap<Step, i64>,
    /// For the two steps at the sender, when the simulator had delivered enough reports to it.
    pub delivered_us: BTreeMap<Step, i64>,
}

/// Records one event at a time, because events for programs never overlap.
#[derive(Debug, Default)]
pub(crate) struct StepRecorder {
    sender: String,
    sent_us: i64,
    /// For each step, the first time at which each agent passed it.
    agents: BTreeMap<Step, BTreeMap<u32, i64>>,
    /// For each step, the times at which the counts of subtrees grew, and by how much.
    increases: BTreeMap<Step, Vec<(i64, u32)>>,
    /// The highest count of each subtree at each step.
    counts: BTreeMap<(Step, Scope), u32>,
    announced_us: BTreeMap<Step, i64>,
    pub(crate) events: Vec<EventTimes>,
}

impl StepRecorder {
    /// Prepares for an event from a sender in `city`.
    pub(crate) fn begin(&mut self, city: &str) {
        city.clone_into(&mut self.sender);
    }

    /// Records that the orchestrator dispatched the event.
    pub(crate) const fn sent(&mut self, now_us: i64) {
        self.sent_us = now_us;
    }

    /// Records that an agent passed a step. Repetitions are ignored.
    pub(crate) fn note_agent(&mut self, step: Step, agent: u32, at_us: i64) {
        let agents = self.agents.entry(step).or_default();
        agents.entry(agent).or_insert(at_us);
    }

    /// Records that `count` agents of a subtree have passed a step so far.
    pub(crate) fn note_count(&mut self, step: Step, of: Scope, count: u32, at_us: i64) {
        let highest = self.counts.entry((step, of)).or_default();
        if count > *highest {
            let increases = self.increases.entry(step).or_default();
            increases.push((at_us, count - *highest));
            *highest = count;
        }
    }

    /// Records that the report of a cluster or sector reached its parent.
    pub(crate) fn note_report(&mut self, report: &AggregatedAck, at_us: i64) {
        let from = report.from;
        let ready = report.tally.ready;
        if matches!(from, Scope::Cluster(_)) {
            return self.note_count(Step::CoordinatorKnowsReady, from, ready, at_us);
        }
        let acted = report.tally.sum(|counts| counts.released);
        self.note_count(Step::SenderKnowsReady, from, ready, at_us);
        self.note_count(Step::SenderKnowsActed, from, acted, at_us);
    }

    /// Records that the orchestrator announced a milestone.
    pub(crate) fn note_announced(&mut self, milestone: Milestone, at_us: i64) {
        let step = match milestone {
            Milestone::Ready => Step::SenderKnowsReady,
            Milestone::Acted => Step::SenderKnowsActed,
        };
        self.announced_us.insert(step, at_us - self.sent_us);
    }

    /// Finishes the event.
    pub(crate) fn close(&mut self, enrolled: u32, target_us: i64) {
        let mut increases = std::mem::take(&mut self.increases);
        for (step, agents) in std::mem::take(&mut self.agents) {
            increases.insert(step, agents.into_values().map(|at| (at, 1)).collect());
        }
        self.counts.clear();

        let mut reached_us = BTreeMap::from([(Step::Target, target_us - self.sent_us)]);
        for (step, increases) in increases {
            if let Some(at_us) = quorum_at_us(increases, enrolled) {
                reached_us.insert(step, at_us - self.sent_us);
            }
        }

        let at_sender = [Step::SenderKnowsReady, Step::SenderKnowsActed];
        let delivered_us = reached_us
            .extract_if(.., |step, _| at_sender.contains(step))
            .collect();
        reached_us.append(&mut self.announced_us);

        self.events.push(EventTimes {
            sender: std::mem::take(&mut self.sender),
            reached_us,
            delivered_us,
        });
    }
}

/// Returns the time at which a count first covers 95 % of `enrolled`, as in an event's report.
fn quorum_at_us(mut increases: Vec<(i64, u32)>, enrolled: u32) -> Option<i64> {
    increases.sort_unstable();
    let mut count = 0;
    for (at_us, more) in increases {
        count += u64::from(more);
        if Milestone::is_reached_by(count, enrolled.into()) {
            return Some(at_us);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::SectorId;

    use super::*;

    #[test]
    fn step_needs_95_percent_and_ignores_repetitions() {
        let mut recorder = StepRecorder::default();
        recorder.sent(1_000);
        for agent in 0..19 {
            recorder.note_agent(Step::Ready, agent, 1_100 - i64::from(agent));
            recorder.note_agent(Step::Ready, agent, 9_000);
        }
        for agent in 0..18 {
            recorder.note_agent(Step::AtHost, agent, 1_010);
            recorder.note_agent(Step::AtHost, agent, 1_020);
        }
        for (sector, count, at_us) in [(0, 10, 1_200), (0, 10, 1_210), (1, 8, 1_220), (1, 9, 1_230)]
        {
            let sector = Scope::Sector(SectorId(sector));
            recorder.note_count(Step::SenderKnowsReady, sector, count, at_us);
        }
        recorder.note_announced(Milestone::Ready, 1_240);
        recorder.close(20, 1_500);

        let expected = [
            (Step::Ready, 100),
            (Step::SenderKnowsReady, 240),
            (Step::Target, 500),
        ];
        assert_eq!(recorder.events[0].reached_us, BTreeMap::from(expected));
        let delivered_us = &recorder.events[0].delivered_us;
        assert_eq!(delivered_us[&Step::SenderKnowsReady], 230);
    }
}
