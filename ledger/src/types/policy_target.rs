//! The target of a safety policy rule.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;
use std::str::FromStr;

use super::{AgentId, Hash, Skill, serde_as_text};

/// Something that the safety policy can deny, written `module:HASH`, `agent:17` or `skill:infer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum PolicyTarget {
    /// A WebAssembly module, named by its hash.
    Module(Hash),
    /// One agent.
    Agent(AgentId),
    /// All calls to attached agents with this skill.
    Skill(Skill),
}

/// Error parsing a policy target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "target `{0}` is not one of module:HASH (64 hex digits), agent:N, skill:run, skill:infer, \
     skill:review"
)]
pub struct PolicyTargetError(pub String);

impl PolicyTarget {
    /// Returns the targets that apply to a task with this module hash. For a call to an attached
    /// agent, the hash is [`Skill::module`], and the skill is a target too.
    pub fn of_module(module: Hash) -> impl Iterator<Item = Self> {
        let skills = Skill::ALL
            .into_iter()
            .filter(move |skill| skill.module() == module);
        skills.map(Self::Skill).chain([Self::Module(module)])
    }
}

impl fmt::Display for PolicyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Module(module) => write!(f, "module:{module}"),
            Self::Agent(agent) => write!(f, "agent:{agent}"),
            Self::Skill(skill) => write!(f, "skill:{skill}"),
        }
    }
}

impl FromStr for PolicyTarget {
    type Err = PolicyTargetError;
    fn from_str(text: &str) -> Result<Self, PolicyTargetError> {
        let target = match text.split_once(':') {
            Some(("module", hash)) => hash.parse().ok().map(Self::Module),
            Some(("agent", id)) => id.parse().ok().map(Self::Agent),
            Some(("skill", name)) => name.parse().ok().map(Self::Skill),
            _ => None,
        };
        target.ok_or_else(|| PolicyTargetError(text.chars().take(80).collect()))
    }
}

serde_as_text!(PolicyTarget, "pattern": "^(module:[0-9a-f]{64}|agent:[0-9]+|skill:(run|infer|review))$");
