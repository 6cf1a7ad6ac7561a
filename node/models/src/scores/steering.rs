//! Quality-aware routing: calls avoid a server that is significantly worse than another one of its
//! model, while that one is available.

use std::collections::BTreeSet;

use mesh30k_api::scores::{Score, ScoreRow};
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_models_core::calls::agent_name_of;
use mesh30k_types::agent_name::AgentName;

/// A server that a call could use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) name: AgentName,
    pub(crate) host: NodeId,
    /// The `file` of its model, or `None` if its host has not described it in time. Its scores then
    /// count, whatever their file.
    pub(crate) file: Option<Option<Hash>>,
    /// Whether it can take the call in place of a worse server.
    pub(crate) is_available: bool,
}

/// A server with the weights that a check has measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Measured {
    name: AgentName,
    host: NodeId,
    file: Option<Hash>,
}

/// The significant differences between the servers of each model.
pub(super) struct Steering {
    /// Each pair has the worse server first.
    defeats: Vec<(Measured, Measured)>,
}

impl Steering {
    pub(super) fn of(rows: &[ScoreRow]) -> Self {
        let mut defeats = BTreeSet::new();
        for loser in rows.iter().map(|row| &row.score) {
            for winner in rows.iter().map(|row| &row.score) {
                if loser.loses_to_twin(winner) {
                    defeats.extend(Measured::of(loser).zip(Measured::of(winner)));
                }
            }
        }

        // If two servers each win on a different set, neither counts as worse.
        let one_sided = defeats
            .iter()
            .filter(|(loser, winner)| !defeats.contains(&(*winner, *loser)));
        Self {
            defeats: one_sided.copied().collect(),
        }
    }

    /// Removes the servers to avoid. It never removes a model's last available server.
    pub(super) fn apply<T>(&self, servers: &mut Vec<T>, describe: impl Fn(&T) -> Candidate) {
        if self.defeats.is_empty() {
            return;
        }

        let candidates: Vec<Candidate> = servers.iter().map(describe).collect();
        let (beaten, unbeaten): (Vec<Candidate>, Vec<Candidate>) = candidates
            .iter()
            .partition(|candidate| self.is_beaten(candidate, &candidates));

        // Defeats on different sets can form a cycle, so avoid a server only if an unbeaten one is
        // available.
        let mut avoided = BTreeSet::new();
        for loser in beaten {
            if unbeaten
                .iter()
                .any(|other| other.name == loser.name && other.is_available)
            {
                avoided.insert((loser.name, loser.host));
            }
        }

        let mut is_kept = candidates
            .iter()
            .map(|candidate| !avoided.contains(&(candidate.name, candidate.host)));
        servers.retain(|_| is_kept.next() == Some(true));
    }

    fn is_beaten(&self, candidate: &Candidate, candidates: &[Candidate]) -> bool {
        self.defeats.iter().any(|(loser, winner)| {
            loser.is(candidate)
                && candidates
                    .iter()
                    .any(|other| other.is_available && winner.is(other))
        })
    }
}

impl Measured {
    fn of(score: &Score) -> Option<Self> {
        Some(Self {
            name: agent_name_of(&score.model).ok()?,
            host: score.host?,
            file: score.file,
        })
    }

    fn is(&self, candidate: &Candidate) -> bool {
        self.name == candidate.name
            && self.host == candidate.host
            && candidate.file.is_none_or(|file| file == self.file)
    }
}
