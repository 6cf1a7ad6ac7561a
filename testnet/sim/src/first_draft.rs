//! The naive baseline strategy (`first_draft`).
//!
//! The orchestrator sends each event ahead of its target time, and the agent acts as soon as its
//! work is done. The lead time is half the last round-trip time plus the typical work time of the
//! agent's class. The baseline runs with the same links, faults and events as the other strategies.
//! It builds no statistical model, so it needs no state machine.

use std::sync::Arc;

use mesh30k_arrival_core::delay::kappa;
use mesh30k_arrival_core::hosted::{AgentEnvironment, Environment, HostedAgent};
use mesh30k_ledger::types::AgentClass;

use crate::churn::Churn;
use crate::config::{SimConfig, SimError};
use crate::environment::draw::Draws;
use crate::environment::tree_link::TreeLink;
use crate::environment::{SimAgentEnvironment, SimEnvironment, lead_stall};
use crate::explain::{Cause, Miss, OMEGA_US};
use crate::layout::Layout;
use crate::report::{RunStats, StrategyReport};
use crate::schedule::{self, AHEAD_US};
use crate::strategy::StrategyKind;
use crate::tally::Counts;
use crate::truth::SlotResult;
use crate::world::{Machine, START_US, environment, lead_links, rostered_at, sector_links};

/// Safety margin added to the lead time. Zero gives the baseline its best result. With a margin of
/// 50 ms, almost no agent is within 10 ms of T.
const BUFFER_US: f64 = 0.0;
/// Round-trip time assumed before the first measurement.
const UNKNOWN_RTT_US: i64 = 100_000;

/// Returns a class's typical work time: the midpoint of its specified range, or 100 ms if the class
/// has no fixed range.
const fn base_us(class: AgentClass) -> f64 {
    match class {
        AgentClass::A => 12_500.0,
        AgentClass::B | AgentClass::E => 100_000.0,
        AgentClass::C => 200_000.0,
        AgentClass::D => 350_000.0,
        AgentClass::F => 3_600_000_000.0,
    }
}

/// Runs the baseline strategy on all events.
pub(crate) fn run(config: &SimConfig) -> Result<StrategyReport, SimError> {
    let plans = schedule::waves(config, START_US)?;
    let layout = Arc::new(Layout::new(config)?);
    let environment: SimEnvironment = environment(config, &layout, &plans);
    let sector_links = sector_links(config.seed, &layout, 0);
    let lead_links = lead_links(config.seed, &layout);
    let churn = if config.uses_traces() {
        Some(Churn::embedded()?)
    } else {
        None
    };
    let span_us = plans.last().map_or(0, |plan| plan.target_us - START_US);

    let mut gathered = RunStats {
        per_wave: vec![Counts::default(); plans.len()],
        ..RunStats::default()
    };
    let mut hasher = blake3::Hasher::new();

    for agent in 0..config.agents {
        let link = layout.link(agent);
        let lead = layout.lead_of(agent);
        let spec = HostedAgent {
            agent: link.agent,
            class: link.class,
            capabilities: link.capabilities,
            cluster: layout.cluster(lead),
        };
        let sessions = match churn {
            Some(churn) => churn.sessions_us(config.seed, agent, span_us),
            None => vec![(i64::MIN, i64::MAX)],
        };

        let mut thrown = Thrown {
            agent_env: environment.agent_env(START_US, &spec),
            class: link.class,
            ways: [
                sector_links[layout.sector_of(lead) as usize].clone(),
                lead_links[lead as usize].clone(),
            ],
            lead: Draws::new(config.seed, Machine::Lead(lead).owner()),
            stall_share: (lead_stall::SHARE * config.fault_factor).min(0.9),
            rtt_us: UNKNOWN_RTT_US,
        };

        for (index, plan) in plans.iter().enumerate() {
            let at_us = plan.target_us - AHEAD_US - START_US;
            if !rostered_at(&sessions, at_us) {
                continue;
            }

            let here = sessions
                .iter()
                .any(|(from, to)| *from <= at_us && at_us < *to);
            let outcome = if here {
                thrown.throw(plan.target_us, plan.weight_milli)
            } else {
                None
            };
            let error_us = outcome.map(|outcome| outcome.done_us);

            if let Some((sent_us, heard_us, back_us)) =
                outcome.and_then(|o| Some((o.sent_us, o.heard_us?, o.back_us)))
            {
                gathered.acked += 1;
                gathered
                    .grades
                    .add(sent_us, (heard_us - back_us).max(sent_us), heard_us);
            }

            let armed_by_target = error_us.is_some_and(|e| e <= 0);
            let result = SlotResult {
                class: link.class,
                error_us,
                armed_by_target,
                promise_kept: None,
                hold_us: None,
            };
            gathered.tally.add(&result);
            gathered.per_wave[index].add(&result);
            let dead = thrown.agent_env.is_dead(plan.target_us);
            gathered.alive += u64::from(here && !dead);
            hasher.update(&error_us.unwrap_or(i64::MAX).to_le_bytes());

            if error_us.is_none_or(|e| e.abs() > OMEGA_US) {
                let silent = if here { Cause::Dead } else { Cause::Gone };
                let cause = if error_us.is_some() {
                    Cause::Spread
                } else {
                    silent
                };
                let wave = index as u32;
                let agent = link.agent.0;
                let class = link.class;
                gathered.miss(Miss {
                    wave,
                    agent,
                    class,
                    cause,
                    error_us,
                    lead_us: None,
                    standby_us: None,
                    aim_us: 0,
                });
            }
        }
    }

    let report = gathered.report(StrategyKind::FirstDraft.usual_p());
    let mesh_s = span_us / 1_000_000;
    Ok(StrategyReport {
        trace_hash: hasher.finalize().to_hex().to_string(),
        mesh_s,
        ..report
    })
}

struct Thrown {
    agent_env: SimAgentEnvironment,
    class: AgentClass,
    /// The links from the orchestrator to the coordinator, and from there to the cluster lead.
    ways: [TreeLink; 2],
    lead: Draws,
    stall_share: f64,
    rtt_us: i64,
}

/// Timestamps of one event at one agent, in microseconds relative to the target time.
///
/// The orchestrator has only its own clock, so it cannot observe the completion time. That time
/// lies between `sent_us` and `heard_us`. The orchestrator estimates it as `heard_us - back_us`.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    sent_us: i64,
    /// True completion time of the work.
    done_us: i64,
    /// Time at which the orchestrator received the answer; `None` if the agent died first.
    heard_us: Option<i64>,
    /// Half of the last round-trip time.
    back_us: i64,
}

impl Thrown {
    /// Simulates sending one event to the agent. Returns `None` if the agent never completed the
    /// work.
    fn throw(&mut self, target_us: i64, weight_milli: u32) -> Option<Outcome> {
        let ping_us = target_us - AHEAD_US;
        if let (Some(out_us), Some(back_us)) = (
            self.agent_env.forward_us(ping_us),
            self.agent_env.return_us(ping_us),
        ) {
            let tree_us: i64 = self.ways.iter().map(TreeLink::min_rtt_us).sum();
            self.rtt_us = out_us + back_us + tree_us;
        }

        let ahead_us =
            self.rtt_us as f64 / 2.0 + base_us(self.class) * kappa(weight_milli, 0) + BUFFER_US;
        let root_us = target_us - ahead_us as i64;

        let at_lead_us = self
            .ways
            .iter_mut()
            .fold(root_us, |at_us, link| link.down_us(at_us));
        let sent_us =
            lead_stall::end_us(self.lead, self.stall_share, at_lead_us).unwrap_or(at_lead_us);
        let received_us = sent_us + self.agent_env.forward_us(sent_us)?;
        let done_us = received_us
            + self
                .agent_env
                .work_us(received_us, kappa(weight_milli, 0))?;

        let answered_us = self
            .agent_env
            .return_us(done_us)
            .map(|back_us| done_us + back_us);
        let heard_us = answered_us.map(|at_us| {
            self.ways
                .iter_mut()
                .rev()
                .fold(at_us, |at, link| link.up_us(at))
        });

        Some(Outcome {
            sent_us: root_us - target_us,
            done_us: done_us - target_us,
            heard_us: heard_us.map(|at_us| at_us - target_us),
            back_us: self.rtt_us / 2,
        })
    }
}
