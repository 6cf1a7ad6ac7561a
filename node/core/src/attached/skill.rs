//! What a task asks of an attached agent.

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, Capabilities, Hash, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A kind of work that takes a text and gives one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Skill {
    /// A program does whatever it is made for.
    #[default]
    Run,
    /// A language model answers.
    Infer,
    /// A person answers.
    Review,
}

/// A word that is no skill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the skills are run, infer and review")]
pub struct SkillError;

impl Skill {
    pub(crate) const ALL: [Self; 3] = [Self::Run, Self::Infer, Self::Review];

    /// The skill of an agent with these capabilities, if it is an attached one.
    #[must_use]
    pub fn of(capabilities: Capabilities) -> Option<Self> {
        Self::ALL.into_iter().find(|skill| capabilities.contains(skill.capabilities()))
    }

    /// What its escrows ask for.
    #[must_use]
    pub const fn capability(self) -> Capabilities {
        match self {
            Self::Run => Capabilities::RUN,
            Self::Infer => Capabilities::INFER,
            Self::Review => Capabilities::REVIEW,
        }
    }

    /// What its agents are registered with.
    #[must_use]
    pub const fn capabilities(self) -> Capabilities {
        self.capability().union(Capabilities::ATTACHED)
    }

    #[must_use]
    pub const fn class(self) -> AgentClass {
        match self {
            Self::Run => AgentClass::C,
            Self::Infer => AgentClass::D,
            Self::Review => AgentClass::F,
        }
    }

    /// What escrows and receipts name in the place of a module's hash.
    #[must_use]
    pub fn module(self) -> Hash {
        Hash::derive("mesh30k skill v1", &[self.word().as_bytes()])
    }

    /// What a price is for, in words.
    #[must_use]
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Infer => "1,000 tokens",
            Self::Run | Self::Review => "a task",
        }
    }

    /// How long an agent is taken to need until it has done anything.
    #[must_use]
    pub const fn prior_work_us(self) -> u64 {
        match self {
            Self::Run => 1_000_000,
            Self::Infer => 10_000_000,
            Self::Review => 60_000_000,
        }
    }

    /// Set aside for carbon, which grows with time whatever the price: work whose charge is not covered is lost. At the default price and
    /// 480 g a kWh this is ten minutes of a model, and an hour of the others.
    #[must_use]
    pub const fn carbon_reserve(self) -> Uftns {
        match self {
            Self::Infer => Uftns::ftns(2),
            Self::Run | Self::Review => Uftns::ftns(1),
        }
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Infer => "infer",
            Self::Review => "review",
        }
    }
}

impl FromStr for Skill {
    type Err = SkillError;

    fn from_str(text: &str) -> Result<Self, SkillError> {
        Self::ALL.into_iter().find(|skill| skill.word() == text).ok_or(SkillError)
    }
}

impl fmt::Display for Skill {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.word())
    }
}

/// The name of the task that runs `module` on inputs with these hashes, one a part. An escrow of that name pays for nothing else.
#[must_use]
pub fn task_name(module: &Hash, inputs: &[Hash]) -> Hash {
    let named: Vec<&[u8]> = std::iter::once(module).chain(inputs).map(|hash| hash.as_bytes().as_slice()).collect();
    Hash::derive("mesh30k task name v1", &named)
}
