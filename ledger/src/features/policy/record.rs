//! Denials and lookups of them.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{AgentId, Capabilities, Hash, PolicyTarget, ProposalId, Skill, TimeMs};
use crate::working::{ExecError, WorkingState};

/// Maximum number of denials. Every node keeps all of them in memory.
pub const MAX_DENIALS: usize = 512;

/// One entry of the safety policy.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Denial {
    pub target: PolicyTarget,
    /// The proposal that denied the target.
    pub proposal: ProposalId,
    /// Block time at which the denial took effect.
    pub since: TimeMs,
    /// Whether the guardians enacted the denial and the vote has not ratified it yet.
    pub is_provisional: bool,
}

impl Denial {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gx";

    pub(crate) fn key(target: &PolicyTarget) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(target)])
    }

    /// Returns the error for work that this denial forbids.
    pub const fn rejection(&self) -> Rejection {
        Rejection::Denied {
            target: self.target,
            proposal: self.proposal,
        }
    }
}

/// A snapshot of all denials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy(BTreeMap<PolicyTarget, Denial>);

impl Policy {
    /// Returns the denials, ordered by target.
    pub fn denials(&self) -> impl Iterator<Item = &Denial> {
        self.0.values()
    }

    /// Returns the denial of exactly this target.
    pub fn get(&self, target: &PolicyTarget) -> Option<Denial> {
        self.0.get(target).copied()
    }

    /// Returns the denial of an agent, or of the skill that its registered capabilities include. An
    /// attached agent without a skill only acts on events. It still runs a program, so a denial of
    /// `run` applies to it.
    pub fn of_agent(&self, agent: AgentId, capabilities: Capabilities) -> Option<Denial> {
        let implied = capabilities
            .contains(Capabilities::ATTACHED)
            .then_some(Skill::Run);
        let skill = Skill::of(capabilities).or(implied).map(PolicyTarget::Skill);
        std::iter::once(PolicyTarget::Agent(agent))
            .chain(skill)
            .find_map(|target| self.get(&target))
    }

    /// Returns the denial of a module, or of the skill that the hash stands for (see
    /// [`PolicyTarget::of_module`]).
    pub fn of_module(&self, module: Hash) -> Option<Denial> {
        PolicyTarget::of_module(module).find_map(|target| self.get(&target))
    }
}

impl FromIterator<Denial> for Policy {
    fn from_iter<I: IntoIterator<Item = Denial>>(denials: I) -> Self {
        Self(
            denials
                .into_iter()
                .map(|denial| (denial.target, denial))
                .collect(),
        )
    }
}

impl WorkingState<'_> {
    pub(super) fn denial(&self, target: &PolicyTarget) -> Result<Option<Denial>, StateError> {
        self.read(&Denial::key(target))
    }

    /// Rejects if the safety policy denies one of the targets.
    pub(crate) fn must_be_allowed(
        &self,
        targets: impl IntoIterator<Item = PolicyTarget>,
    ) -> Result<(), ExecError> {
        for target in targets {
            if let Some(denial) = self.denial(&target)? {
                return Err(denial.rejection().into());
            }
        }
        Ok(())
    }
}
