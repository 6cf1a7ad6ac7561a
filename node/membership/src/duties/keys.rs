//! Key rotation for a host and its agents.
//!
//! Compares the newest key generation with the ledger to find the keys that still have to be
//! submitted.

use mesh30k_api::status::{Duty, DutyRow, DutyState};
use mesh30k_home::keys::host_keys::Generation;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::RotateKey;
use mesh30k_ledger::types::{AgentId, TimeMs};

use super::retry::RetryState;

/// Lifetime of a key generation (one version of the host and agent keys): 30 days.
pub const LIFETIME_MS: u64 = 30 * 86_400_000;
/// Maximum number of keys submitted per iteration of the duty loop.
pub(super) const BATCH_MAX: usize = 64;

/// The public keys of a host and its agents, as recorded on the ledger.
#[derive(Clone, Debug)]
pub(super) struct LedgerKeys {
    pub(super) host: PublicKey,
    /// The agents' keys, in registration order.
    pub(super) agents: Vec<(AgentId, PublicKey)>,
}

/// Tracks the rollout of the newest key generation.
#[derive(Debug, Default)]
pub(super) struct KeyRotationScheduler {
    newest: Option<Rollout>,
    /// The ledger's host key, if it is missing from the local key files. Set after a replacement
    /// generation has been created.
    lost_key: Option<PublicKey>,
}

#[derive(Debug)]
struct Rollout {
    number: u32,
    made_at: TimeMs,
    host: PublicKey,
    agents: Vec<PublicKey>,
    missing: usize,
    progress: RetryState,
}

impl Rollout {
    fn of(generation: &Generation, now: TimeMs) -> Self {
        Self {
            number: generation.number(),
            made_at: generation.made_at(),
            host: generation.host().public(),
            agents: Vec::new(),
            missing: 0,
            progress: RetryState::waiting(now),
        }
    }

    /// Returns a rotation for each key that differs on the ledger, starting with the host key.
    fn missing(&self, hosted: &LedgerKeys) -> Vec<RotateKey> {
        let host = (hosted.host != self.host).then_some(RotateKey::Host(self.host));
        let agents = hosted
            .agents
            .iter()
            .zip(&self.agents)
            .filter(|((_, has), key)| has != *key);
        host.into_iter()
            .chain(agents.map(|((agent, _), key)| RotateKey::Agent {
                agent: *agent,
                key: *key,
            }))
            .collect()
    }
}

impl KeyRotationScheduler {
    /// Returns whether to create a new key generation.
    ///
    /// A new generation is needed in two cases: the newest one is fully rolled out and has expired,
    /// or this node has lost its registered host key. An older generation is never reused, because
    /// it may have been compromised. `now` is on the system clock, which dates the key files.
    pub(super) fn needs_new_generation(
        &self,
        now: TimeMs,
        hosted: &LedgerKeys,
        is_known: bool,
    ) -> bool {
        if !is_known {
            return self.lost_key != Some(hosted.host);
        }
        let is_old = |newest: &Rollout| {
            newest.missing == 0 && now.0.abs_diff(newest.made_at.0) >= LIFETIME_MS
        };
        self.newest.as_ref().is_some_and(is_old)
    }

    /// Records that a new generation was created to replace a lost host key.
    pub(super) const fn on_lost_key_replaced(&mut self, hosted: &LedgerKeys) {
        self.lost_key = Some(hosted.host);
    }

    /// Returns the key rotations to submit now.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        generation: &Generation,
        hosted: &LedgerKeys,
        can_pay: impl FnOnce(&RotateKey) -> bool,
    ) -> Vec<RotateKey> {
        let current = self
            .newest
            .take()
            .filter(|newest| newest.number == generation.number());
        let newest = self
            .newest
            .insert(current.unwrap_or_else(|| Rollout::of(generation, now)));

        for index in newest.agents.len()..hosted.agents.len() {
            newest.agents.push(
                generation
                    .agent(u32::try_from(index).unwrap_or(u32::MAX))
                    .public(),
            );
        }

        let mut missing = newest.missing(hosted);
        if missing.len() < newest.missing {
            // Reset the retry count whenever an attempt makes progress.
            newest.progress = RetryState::waiting(now);
        }
        newest.missing = missing.len();

        let Some(first) = missing.first() else {
            newest.progress = RetryState::waiting(now);
            return Vec::new();
        };
        if !newest.progress.begin_attempt_if_due(now, || can_pay(first)) {
            return Vec::new();
        }
        missing.truncate(BATCH_MAX);
        missing
    }

    /// Returns the status row, or `None` before the first check.
    pub(super) fn row(&self) -> Option<DutyRow> {
        let newest = self.newest.as_ref()?;
        let is_done = newest.missing == 0;
        let all = newest.agents.len().saturating_add(1);
        let note = if is_done {
            format!(
                "the keys of the host and {} agents are on the ledger",
                newest.agents.len()
            )
        } else {
            format!("{} of {all} keys are not on the ledger yet", newest.missing)
        };

        Some(DutyRow {
            duty: Duty::Keys,
            subject: format!("generation {}", newest.number),
            state: if is_done {
                DutyState::Done
            } else {
                newest.progress.state
            },
            last_done: (is_done && newest.number > 1).then_some(newest.made_at),
            next_at: if is_done {
                Some(newest.made_at.plus_ms(LIFETIME_MS))
            } else {
                newest.progress.next_at()
            },
            note,
        })
    }
}

#[cfg(test)]
mod tests;
