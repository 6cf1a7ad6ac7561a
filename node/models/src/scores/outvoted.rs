//! Collects the servers that councils often outvote, for the [scheduler](super::schedule).

use mesh30k_api::sources::{Outcome, Sources};
use mesh30k_ledger::types::{AgentId, TimeMs};
use mesh30k_models_core::council::{Dissent, Outlier};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks::now;

use super::Scores;

/// Maximum number of alarms that wait while the scheduler runs a check.
const ALARMS_MAX: usize = 256;

/// The votes so far, and the alarms that the scheduler has not taken yet.
#[derive(Default)]
pub(super) struct Outvoted {
    dissent: Dissent,
    alarms: Vec<Alarm>,
}

/// A server has become an outlier.
pub(super) struct Alarm {
    pub(super) outlier: Outlier,
    /// The model as the council has called it, which may include `@` and its owners.
    model: String,
    pub(super) at: TimeMs,
}

impl Alarm {
    /// Returns whether the server has the model with this name.
    pub(super) fn is_about(&self, model: &str) -> bool {
        let owners = self.model.strip_prefix(model);
        owners.is_some_and(|owners| owners.is_empty() || owners.starts_with('@'))
    }
}

impl Scores {
    /// Counts the votes of a council that has ended.
    pub(crate) fn count_votes(&self, sources: &Sources) {
        let (Outcome::Agreed | Outcome::Escalated, Some(winner)) =
            (sources.outcome, sources.winner)
        else {
            return;
        };
        let server_of = |call: &usize| Some(sources.calls.get(*call)?.bill?.agent);

        let mut winners: Vec<AgentId> = Vec::new();
        let mut losers: Vec<AgentId> = Vec::new();
        for vote in &sources.votes {
            let side = if vote.calls.contains(&winner) {
                &mut winners
            } else {
                &mut losers
            };
            side.extend(vote.calls.iter().filter_map(server_of));
        }

        let mut outvoted = self.0.outvoted.lock();
        for outlier in outvoted.dissent.count(&winners, &losers, monotonic()) {
            tracing::debug!(?outlier, "a model's server is often outvoted");
            let mut calls = sources.calls.iter();
            let call = calls.find(|call| call.bill.is_some_and(|it| it.agent == outlier.agent));
            if let Some(call) = call
                && outvoted.alarms.len() < ALARMS_MAX
            {
                outvoted.alarms.push(Alarm {
                    outlier,
                    model: call.model.clone(),
                    at: now(),
                });
            }
        }
    }

    pub(super) fn take_alarms(&self) -> Vec<Alarm> {
        std::mem::take(&mut self.0.outvoted.lock().alarms)
    }
}
