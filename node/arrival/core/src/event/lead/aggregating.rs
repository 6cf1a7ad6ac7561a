//! Aggregation at the cluster lead: turns the agents' answers into counts and, for an action, one
//! outcome per agent.

use mesh30k_ledger::types::{AgentId, Scope};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};
use tracing::debug;

use super::super::agent_progress::AgentProgress;
use super::super::aggregate::{AggregatedAck, MAX_CONFLICTS, Slowest, Tally};
use super::super::message::Prepare;
use super::super::outcome::{AgentOutcome, Miss, MissReason};
use super::super::spec::{Strategy, class_index};
use super::dispatch::SlotDispatch;
use super::model::ClusterModel;
use super::run::LeadRun;
use crate::clock::bracketed;

/// The reported times of a primary or standby, relative to the target time.
#[derive(Clone, Copy, Default)]
struct Timing {
    armed_us: Option<i64>,
    released_us: Option<i64>,
    clock_bound_us: Option<f64>,
}

impl Timing {
    fn why_outside_window(self, strategy: Strategy) -> &'static str {
        match (self.released_us, self.armed_us) {
            (None, _) => "start time unknown: its clock is unmeasured or wrong",
            _ if strategy == Strategy::Throw => "its latency differed from the prediction",
            (Some(_), Some(1..)) => "ready after T",
            (Some(..0), _) => "started early",
            (Some(_), _) => "woke late, or its clock was off",
        }
    }
}

/// Computes the current counts. Release errors use the latest clock estimates, so they benefit from
/// measurements made after the target time.
pub(super) fn tally(model: &ClusterModel, now: MeshTimeUs, run: &LeadRun) -> Tally {
    let mut tally = Tally::default();
    for (slot, dispatch) in &run.agents {
        let started = count_slot(model, now, run, *slot, dispatch, &mut tally);
        if run.signed.event.is_action() {
            tally
                .outcomes
                .push(started.unwrap_or_else(|| missed(model, now, run, *slot, dispatch)));
        }
    }
    tally
}

/// Logs each agent that did not start within the window, with what the cluster lead tried. Times
/// are relative to T.
pub(super) fn log_misses(model: &ClusterModel, now: MeshTimeUs, run: &LeadRun) {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }

    let event = &run.signed.event;
    let _span = event.id.span().entered();
    let window_us = model.params.omega_us;
    for (agent, dispatch) in &run.agents {
        let primary = &dispatch.primary;
        let times = timing(model, now, run, *agent, primary);
        let is_in_window = times
            .released_us
            .is_some_and(|us| us.saturating_abs() <= window_us);
        if primary.has_started() && (is_in_window || event.strategy == Strategy::AtOnce) {
            continue;
        }

        let reason = if !primary.has_started() {
            match missed(model, now, run, *agent, dispatch).miss {
                Some(miss) if miss.reason == MissReason::Cancelled => continue,
                _ if primary.miss.is_none() && run.cancelled => continue,
                _ if primary.miss.is_none() && times.armed_us.is_some_and(|us| us > 0) => {
                    "ready after T".to_owned()
                }
                _ if primary.miss.is_none() && primary.dismissed => {
                    "replaced by its standby".to_owned()
                }
                Some(miss) => miss.to_string(),
                None => continue,
            }
        } else {
            times.why_outside_window(event.strategy).to_owned()
        };

        let standby = dispatch.standby.as_ref();
        debug!(
            %agent,
            host = %dispatch.host,
            reason = reason.as_str(),
            stage = %primary.stage,
            start_error_us = times.released_us,
            window_us,
            clock_bound_us = times.clock_bound_us.map(round_us),
            prepare_sent_us = primary.sent_at.map(|at| at.since_us(run.target)),
            resends = dispatch.resends,
            ready_us = times.armed_us,
            standby = standby.map(|s| s.agent.0),
            standby_error_us = standby.and_then(|s| timing(model, now, run, s.agent, &s.party).released_us),
            "agent missed T"
        );
    }
}

/// Returns the outcome of an agent that is not known to have started.
fn missed(
    model: &ClusterModel,
    now: MeshTimeUs,
    run: &LeadRun,
    agent: AgentId,
    dispatch: &SlotDispatch,
) -> AgentOutcome {
    let stage = dispatch.primary.stage;
    let is_down = model.is_down(agent);
    let miss = match (&dispatch.primary.miss, dispatch.withheld) {
        (Some(reported), _) => reported.clone(),
        (None, Some(reason)) if now >= run.target => reason.into(),
        (None, _) if model.frozen.contains(&agent) => {
            Miss::new(MissReason::NoAnswer, "it appears to be frozen")
        }
        (None, _) if is_down => Miss::new(MissReason::NoAnswer, "it appears to be offline"),
        (None, _) => MissReason::NoAnswer.into(),
    };

    AgentOutcome {
        agent,
        stage,
        start_error_us: None,
        miss: Some(miss),
        by_standby: false,
    }
}

fn timing(
    model: &ClusterModel,
    now: MeshTimeUs,
    run: &LeadRun,
    agent: AgentId,
    party: &AgentProgress,
) -> Timing {
    // An attached agent uses its host's mesh time, so its timestamps need no conversion.
    if run
        .agents
        .get(&agent)
        .is_some_and(|dispatch| dispatch.is_attached)
    {
        let target = LocalTimeUs(run.signed.event.target.0);
        return Timing {
            armed_us: party.armed.map(|armed| armed.since_us(target)),
            released_us: party.start_error_us(target),
            clock_bound_us: party.clock_bound_us.map(f64::from),
        };
    }

    let Some((clock, sent_at)) = model.clock_of(agent, now).zip(party.sent_at) else {
        return Timing::default();
    };
    let released = party
        .released
        .map(|(claimed, received_at)| bracketed(&clock, sent_at, claimed, received_at));

    Timing {
        armed_us: party
            .armed
            .map(|armed| clock.to_mesh(armed).since_us(run.target)),
        released_us: released.map(|released| released.since_us(run.target)),
        clock_bound_us: Some(clock.bound_us),
    }
}

/// Adds one enrolled agent to the tally, and returns its outcome if it started. If both the agent
/// and its standby released a result, the earlier release counts.
fn count_slot(
    model: &ClusterModel,
    now: MeshTimeUs,
    run: &LeadRun,
    slot: AgentId,
    dispatch: &SlotDispatch,
    tally: &mut Tally,
) -> Option<AgentOutcome> {
    let counts = tally.classes.get_mut(class_index(dispatch.class))?;
    counts.enrolled = counts.enrolled.saturating_add(1);
    tally.ready = tally.ready.saturating_add(u32::from(dispatch.is_ready()));
    tally.hedged = tally
        .hedged
        .saturating_add(u32::from(dispatch.standby.is_some()));
    tally.unhedged = tally.unhedged.saturating_add(u32::from(dispatch.unhedged));
    tally.timed = tally
        .timed
        .saturating_add(u32::from(dispatch.matched_prediction.is_some()));
    tally.predicted = tally
        .predicted
        .saturating_add(u32::from(dispatch.matched_prediction == Some(true)));
    tally.work_predicted = tally
        .work_predicted
        .saturating_add(u32::from(dispatch.was_work_predicted));

    // From here on, the primary and its standby compete for the slot.
    let primary = (
        slot,
        &dispatch.primary,
        timing(model, now, run, slot, &dispatch.primary),
    );
    let standby = dispatch.standby.as_ref().map(|s| {
        (
            s.agent,
            &s.party,
            timing(model, now, run, s.agent, &s.party),
        )
    });
    let parties = || std::iter::once(primary).chain(standby);
    if parties().any(|(.., timing)| timing.armed_us.is_some_and(|armed_us| armed_us <= 0)) {
        counts.armed_by_target = counts.armed_by_target.saturating_add(1);
    }

    if dispatch.is_conflict() {
        counts.conflict = counts.conflict.saturating_add(1);
        if tally.conflicts.len() < MAX_CONFLICTS {
            tally.conflicts.extend(dispatch.conflict);
        }
        return None;
    }

    let started = || parties().filter(|(_, party, _)| party.has_started());
    let Some((agent, party, timing)) = started().min_by_key(|(.., timing)| timing.released_us)
    else {
        counts.transit = counts.transit.saturating_add(1);
        tally.unattended = tally
            .unattended
            .saturating_add(u32::from(run.is_unattended(now, dispatch)));
        return None;
    };

    counts.released = counts.released.saturating_add(1);
    counts.late = counts.late.saturating_add(u32::from(
        timing.armed_us.is_some_and(|armed_us| armed_us > 0),
    ));
    tally.running = tally
        .running
        .saturating_add(u32::from(dispatch.is_running()));
    tally.duplicates = tally
        .duplicates
        .saturating_add(u32::from(started().count() > 1));

    if let Some(error_us) = timing.released_us {
        tally.errors.record(error_us);
        tally.note_slowest(Slowest { agent, error_us });
        tally.clock_bound_us = tally
            .clock_bound_us
            .max(timing.clock_bound_us.map(|us| us.ceil() as u32));
        grade(
            model,
            tally,
            error_us as f64,
            timing.clock_bound_us.unwrap_or(f64::INFINITY),
        );
    }

    Some(AgentOutcome {
        agent: slot,
        stage: party.stage,
        start_error_us: timing.released_us,
        miss: party.miss.clone(),
        by_standby: agent != slot,
    })
}

/// Counts a release as certainly (`proved`), probably (`estimated`) or possibly (`possible`) within
/// the window, given its estimated error and the clock error bound.
fn grade(model: &ClusterModel, tally: &mut Tally, error_us: f64, bound_us: f64) {
    let omega = model.params.omega_us as f64;
    let grades = [
        (&mut tally.proved, error_us.abs() + bound_us),
        (&mut tally.estimated, error_us.abs()),
        (&mut tally.possible, error_us.abs() - bound_us),
    ];
    for (count, distance_us) in grades {
        if distance_us <= omega {
            *count = count.saturating_add(1);
        }
    }
}

/// Builds the confirmation of an event that stops at the cluster lead. Without contacting any
/// agent, it counts the agents that are measured, not down and not frozen.
pub(super) fn confirm(model: &ClusterModel, now: MeshTimeUs, prepare: &Prepare) -> AggregatedAck {
    let event = &prepare.event.event;
    let mut enrolled = [0_u32; 6];
    let mut confirmed = [0_u32; 6];

    for (member, path) in model.measured() {
        let link = &member.link;
        let id = &link.agent;
        if !event.selects(*id, link.class, link.capabilities, model.cluster) {
            continue;
        }

        let has_clock = link.is_attached() || path.clock.estimate(now).is_some();
        let is_ready = has_clock && !path.is_down() && !model.frozen.contains(id);
        for (counts, counted) in [(&mut enrolled, true), (&mut confirmed, is_ready)] {
            if counted && let Some(count) = counts.get_mut(class_index(link.class)) {
                *count = count.saturating_add(1);
            }
        }
    }

    let tally = Tally::confirmed(&enrolled, &confirmed);
    AggregatedAck::confirming(
        event.id,
        Scope::Cluster(model.cluster),
        now,
        now.since_us(prepare.sent_at),
        tally,
    )
}
