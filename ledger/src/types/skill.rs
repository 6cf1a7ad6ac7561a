//! Skills: the kinds of work that a task can request from an attached agent.

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AgentClass, Capabilities, Hash};

/// A kind of work with text input and text output.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Skill {
    /// A program processes the input.
    #[default]
    Run,
    /// A language model answers.
    Infer,
    /// A person answers.
    Review,
}

/// The string is not the name of a skill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown skill; expected run, infer or review")]
pub struct SkillError;

impl Skill {
    /// All skills.
    pub const ALL: [Self; 3] = [Self::Run, Self::Infer, Self::Review];

    /// Returns the skill of an agent with these capabilities, or `None` if it is not an attached
    /// agent.
    pub fn of(capabilities: Capabilities) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|skill| capabilities.contains(skill.capabilities()))
    }

    /// Returns the capability required by an escrow for this skill.
    pub const fn capability(self) -> Capabilities {
        match self {
            Self::Run => Capabilities::RUN,
            Self::Infer => Capabilities::INFER,
            Self::Review => Capabilities::REVIEW,
        }
    }

    /// Returns the capabilities to register for an agent with this skill.
    pub const fn capabilities(self) -> Capabilities {
        self.capability().union(Capabilities::ATTACHED)
    }

    pub const fn class(self) -> AgentClass {
        match self {
            Self::Run => AgentClass::C,
            Self::Infer => AgentClass::D,
            Self::Review => AgentClass::F,
        }
    }

    /// Returns a placeholder module hash for this skill. Escrows and receipts use it instead of the
    /// hash of a WebAssembly module.
    pub fn module(self) -> Hash {
        Hash::derive("mesh30k skill v1", &[self.word().as_bytes()])
    }

    /// Returns the pricing unit as display text.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Infer => "1,000 tokens",
            Self::Run | Self::Review => "a task",
        }
    }

    /// Returns the prior estimate of the processing time, used until an agent has completed some
    /// work.
    pub const fn prior_work_us(self) -> u64 {
        match self {
            Self::Run => 1_000_000,
            Self::Infer => 10_000_000,
            Self::Review => 60_000_000,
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
        Self::ALL
            .into_iter()
            .find(|skill| skill.word() == text)
            .ok_or(SkillError)
    }
}

impl fmt::Display for Skill {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.word())
    }
}
