//! One event at a coordinator or the orchestrator: the children's reports, retransmissions and the
//! minimum.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, Scope};
use mesh30k_types::time::MeshTimeUs;
use tracing::debug;

use super::super::aggregate::{AggregatedAck, Tally};
use super::super::direct::{Decision, DirectLines, DirectOrder};
use super::super::host_paths::PathSample;
use super::super::lead::AgentLink;
use super::super::message::{DownMessage, Prepare};
use super::super::milestone::Milestone;
use super::super::minimum::{MINIMUM_CHECK_US, Shortfall};
use super::super::outcome::fit_frame;
use super::super::resend::{LATE_ENROLMENT_US, ResendTimer};
use super::super::schedule::{DueReport, ReportSchedule, RunStatus};
use super::super::spec::{Reach, SignedEvent};
use super::{Enrolment, ParentAction};
use crate::quorum::TrinaryCounts;

#[derive(Debug)]
pub(super) struct ChildRun {
    enrolled: [u32; 6],
    deadline: MeshTimeUs,
    /// Set for an action that selects attached agents below this child.
    resend: Option<ResendTimer>,
    pub(super) summary: Option<AggregatedAck>,
    pub(super) progress: Option<AggregatedAck>,
}

impl ChildRun {
    /// Returns the latest counts. A child sends no progress report after its summary.
    fn tally(&self) -> Option<&Tally> {
        self.summary
            .as_ref()
            .or(self.progress.as_ref())
            .map(|report| &report.tally)
    }

    /// Returns, per class, the number of enrolled agents that the child has not mentioned.
    fn missing(&self) -> [u32; 6] {
        self.tally()
            .map_or(self.enrolled, |tally| tally.missing(&self.enrolled))
    }

    /// Returns the number of ready agents. It is capped at the enrolment, so that a child cannot
    /// meet the minimum with invented agents.
    fn ready(&self) -> u32 {
        let enrolled = self.enrolled.into_iter().fold(0, u32::saturating_add);
        self.tally().map_or(0, |tally| tally.ready.min(enrolled))
    }

    fn has_confirmed(&self) -> bool {
        self.missing() == [0; 6]
    }

    fn is_final(&self) -> bool {
        self.summary
            .as_ref()
            .is_some_and(|summary| summary.is_final)
    }

    /// Returns whether the child will get the event again unless it confirms.
    pub(super) fn will_retry(&self) -> bool {
        self.resend.is_some_and(|timer| timer.due(false).is_some())
    }
}

#[derive(Debug)]
pub(super) struct ParentRun {
    scope: Scope,
    signed: SignedEvent,
    received: MeshTimeUs,
    pub(super) children: BTreeMap<Scope, ChildRun>,
    pub(super) direct: DirectLines,
    pub(super) schedule: ReportSchedule,
    /// When the orchestrator checks the minimum. `None` once it has done so.
    minimum_check: Option<MeshTimeUs>,
    /// The last milestone that the orchestrator has announced.
    milestone: Option<Milestone>,
    is_cancelled: bool,
    is_below_minimum: bool,
}

impl ParentRun {
    pub(super) fn new(scope: Scope, prepare: &Prepare, now: MeshTimeUs) -> Self {
        let event = &prepare.event.event;
        let checks_minimum =
            scope == Scope::Global && event.minimum > 0 && event.reach == Reach::Agents;
        Self {
            scope,
            signed: prepare.event.clone(),
            received: now,
            children: BTreeMap::new(),
            direct: DirectLines::new(now, event, &[]),
            schedule: ReportSchedule::new(scope, prepare, event.target, now),
            minimum_check: checks_minimum.then(|| event.target.minus_us(MINIMUM_CHECK_US)),
            milestone: None,
            is_cancelled: false,
            is_below_minimum: false,
        }
    }

    /// Returns whether a repeated event may still add agents.
    pub(super) fn is_enrolling(&self, now: MeshTimeUs) -> bool {
        let event = &self.signed.event;
        event.is_action()
            && !self.is_cancelled
            && now < event.target.min(self.received.plus_us(LATE_ENROLMENT_US))
    }

    /// Adds a child, or updates its enrolment. Returns the message for a child that is new.
    pub(super) fn enrol(
        &mut self,
        now: MeshTimeUs,
        enrolment: &Enrolment,
        deadline: MeshTimeUs,
    ) -> Option<ParentAction> {
        let event = &self.signed.event;
        let resend = (enrolment.has_attached && event.is_action())
            .then(|| ResendTimer::new(now, event.target));

        if let Some(existing) = self.children.get_mut(&enrolment.child) {
            existing.enrolled = enrolment.agents;
            existing.resend = existing.resend.or(resend);
            return None;
        }

        let child = ChildRun {
            enrolled: enrolment.agents,
            deadline,
            resend,
            summary: None,
            progress: None,
        };
        self.children.insert(enrolment.child, child);

        let message = DownMessage::Prepare(Prepare {
            event: self.signed.clone(),
            deadline,
            sent_at: now,
        });
        Some(ParentAction::ToChild {
            child: enrolment.child,
            message,
        })
    }

    pub(super) fn open_direct(
        &mut self,
        now: MeshTimeUs,
        programs: &[AgentLink],
    ) -> Vec<ParentAction> {
        self.direct = DirectLines::new(now, &self.signed.event, programs);
        self.decide(Decision::Prepare)
    }

    fn decide(&mut self, decision: Decision) -> Vec<ParentAction> {
        to_hosts(self.direct.decide(&self.signed, decision))
    }

    const fn cancellation(&self) -> DownMessage {
        let event = self.signed.event.id;
        if self.is_below_minimum {
            DownMessage::BelowMinimum(event)
        } else {
            DownMessage::Cancel(event)
        }
    }

    pub(super) fn cancel(&mut self) -> Vec<ParentAction> {
        self.is_cancelled = true;
        self.minimum_check = None;
        let message = self.cancellation();

        let mut actions = self.decide(Decision::Cancel);
        for &child in self.children.keys() {
            actions.push(ParentAction::ToChild {
                child,
                message: message.clone(),
            });
        }
        actions
    }

    /// If the check is due, lets the programs go, or cancels the event because too few agents are
    /// ready.
    pub(super) fn check_minimum(
        &mut self,
        now: MeshTimeUs,
        status: &RunStatus,
    ) -> Vec<ParentAction> {
        let is_due = self
            .minimum_check
            .take_if(|due| *due <= now || status.is_closed)
            .is_some();
        let event = &self.signed.event;
        if !is_due || now >= event.target {
            return Vec::new();
        }

        let _span = event.id.span().entered();
        if status.ready >= event.minimum {
            debug!(ready = status.ready, minimum = event.minimum, "minimum met");
            return self.decide(Decision::Go);
        }

        debug!(
            ready = status.ready,
            minimum = event.minimum,
            "event cancelled: too few agents are ready"
        );
        let shortfall = Shortfall {
            ready: status.ready,
            minimum: event.minimum,
        };
        let mut actions = vec![ParentAction::BelowMinimum {
            event: event.id,
            shortfall,
        }];
        self.is_below_minimum = true;
        actions.extend(self.cancel());
        actions
    }

    /// Returns the milestones that the orchestrator has just learned of, through the tree or
    /// directly from the hosts.
    pub(super) fn take_milestones(&mut self, status: &RunStatus) -> Vec<ParentAction> {
        if self.scope != Scope::Global || !self.signed.event.is_action() {
            return Vec::new();
        }

        let acted = status.counts.ready.max(self.direct.started().into());
        let ready = acted.max(status.ready.max(self.ready_by_tree()).into());

        let mut actions = Vec::new();
        for (milestone, count) in [(Milestone::Ready, ready), (Milestone::Acted, acted)] {
            if self.milestone < Some(milestone)
                && Milestone::is_reached_by(count, status.counts.enrolled())
            {
                self.milestone = Some(milestone);
                let event = self.signed.event.id;
                actions.push(ParentAction::Reached { event, milestone });
            }
        }
        actions
    }

    fn ready_by_tree(&self) -> u32 {
        let children = self.children.values();
        children.map(ChildRun::ready).fold(0, u32::saturating_add)
    }

    /// Returns what this action has shown about each host that answered directly.
    pub(super) fn path_samples(&self) -> Vec<PathSample> {
        // A host first waits for a context, and for the time to prepare if T is distant.
        let event = &self.signed.event;
        let notice_us = i64::from(event.prepare_ms).saturating_mul(1_000);
        let is_prompt =
            event.context.is_none() && event.target.since_us(self.received) <= notice_us;
        self.direct
            .path_samples(is_prompt.then_some(self.received), self.is_below_minimum)
    }

    /// Returns the retransmissions that are due.
    pub(super) fn resend(&mut self, now: MeshTimeUs) -> Vec<ParentAction> {
        let mut actions = to_hosts(self.direct.resend(now, &self.signed));
        let cancellation = self.cancellation();

        for (scope, child) in self
            .children
            .iter_mut()
            .filter(|(_, child)| !child.is_final())
        {
            let is_confirmed = child.has_confirmed() && !self.is_cancelled;
            if !child
                .resend
                .as_mut()
                .is_some_and(|timer| timer.take_if_due(now, is_confirmed))
            {
                continue;
            }

            if !child.has_confirmed() {
                let _span = self.signed.event.id.span().entered();
                debug!(child = %scope, "no confirmation from the subtree; sending again");
            }

            let message = if self.is_cancelled {
                cancellation.clone()
            } else {
                DownMessage::Prepare(Prepare {
                    event: self.signed.clone(),
                    deadline: child.deadline,
                    sent_at: now,
                })
            };
            actions.push(ParentAction::ToChild {
                child: *scope,
                message,
            });
        }
        actions
    }

    pub(super) fn status(&self) -> RunStatus {
        let mut counts = TrinaryCounts::default();
        for child in self.children.values() {
            let reported = child.tally().map(Tally::trinary).unwrap_or_default();
            let missing: u64 = child.missing().into_iter().map(u64::from).sum();
            counts.ready = counts.ready.saturating_add(reported.ready);
            counts.conflict = counts.conflict.saturating_add(reported.conflict);
            counts.transit = counts
                .transit
                .saturating_add(reported.transit)
                .saturating_add(missing);
        }

        RunStatus {
            counts,
            ready: self.direct.ready(counts.enrolled(), self.ready_by_tree()),
            must_confirm: self.children.values().any(|child| child.resend.is_some()),
            is_complete: self.children.values().all(|child| child.summary.is_some())
                && !self.direct.is_busy(),
            is_closed: self.children.values().all(ChildRun::is_final) && !self.direct.is_open(),
        }
    }

    pub(super) fn next_wakeup(&self) -> MeshTimeUs {
        let open = self.children.values().filter(|child| !child.is_final());
        let resends = open.filter_map(|child| {
            child
                .resend?
                .due(child.has_confirmed() && !self.is_cancelled)
        });
        let timers = resends
            .chain(self.minimum_check)
            .chain(self.direct.next_wakeup());
        timers.fold(self.schedule.next_wakeup(&self.status()), Ord::min)
    }

    pub(super) fn log_missing_summaries(&self) {
        let _span = self.signed.event.id.span().entered();
        for (scope, child) in &self.children {
            if child.summary.is_none() {
                debug!(child = %scope, confirmed = child.has_confirmed(), "no summary by the deadline");
            }
        }
    }

    /// Merges the children's latest counts into a report.
    pub(super) fn report(
        &self,
        now: MeshTimeUs,
        report: DueReport,
        is_final: bool,
    ) -> ParentAction {
        let is_root = self.scope == Scope::Global;
        // Below the root, progress reports carry outcomes too, because their sender may stop before
        // its summary.
        let merge = if is_root && report == DueReport::Progress {
            Tally::merge_counts
        } else {
            Tally::merge
        };

        let mut tally = Tally::default();
        for child in self.children.values() {
            if let Some(reported) = child.tally() {
                merge(&mut tally, reported);
            }
            if !child.has_confirmed() {
                // Agents that a child has not mentioned count as in transit, so the total stays
                // fixed.
                tally.merge(&Tally::all_transit(&child.missing()));
            }
        }

        // Two clusters can both report an agent that has moved. Keep the outcome with the later
        // stage.
        tally
            .outcomes
            .sort_by_key(|outcome| (outcome.agent, std::cmp::Reverse(outcome.stage)));
        tally.outcomes.dedup_by_key(|outcome| outcome.agent);

        if !is_root {
            fit_frame(&mut tally.outcomes);
        } else if report != DueReport::Progress {
            self.direct.complete(&mut tally);
        }

        ParentAction::ToParent(self.schedule.message(now, report, is_final, tally))
    }
}

fn to_hosts(orders: Vec<(NodeId, DirectOrder)>) -> Vec<ParentAction> {
    orders
        .into_iter()
        .map(|(host, order)| ParentAction::ToHost {
            host,
            order: Box::new(order),
        })
        .collect()
}
