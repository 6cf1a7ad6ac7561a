//! Disagreements: the public record of a task whose parts gave different outputs.
//!
//! Every member can read the conflict log, and the hash of a short text such as `42` can be guessed.
//! So the record has neither the input nor an output, nor a hash of one. It says who agreed with
//! whom, and the requester's task keeps the rest.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

// With these limits, a page of records fits in one message.
/// Maximum number of sides that a record lists.
pub const SIDES_MAX: usize = 5;
/// Maximum number of members that a record names, over all of its sides.
const MEMBERS_MAX: usize = 8;
/// Maximum number of callers in a record.
const CALLERS_MAX: usize = 8;
/// The length of [`Hash::short`].
const VERSION_BYTES: usize = 8;

/// The hosts or agents that got the same input from one task, grouped by their outputs.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Disagreement {
    /// The task on the reporter's node.
    pub task: Hash,
    /// Number of hosts or agents that were asked.
    pub asked: u16,
    /// Number of them that gave an output.
    pub answered: u16,
    /// Up to five sides, the largest first. Commands count them from 1.
    pub sides: Vec<Side>,
    /// The agents that waited for the task, outermost first.
    pub callers: Vec<AgentId>,
}

/// Those who gave the same output.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(rename = "ConflictSide")]
pub struct Side {
    /// Number of hosts or agents on this side.
    pub size: u16,
    /// The first of them.
    pub members: Vec<SideMember>,
}

/// A host or an agent on one side.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(rename = "ConflictSideMember")]
pub struct SideMember {
    pub host: NodeId,
    /// The attached agent. Absent for a job.
    pub agent: Option<AgentId>,
    /// The first eight digits of the program's fingerprint, if its host has stated one.
    pub version: Option<String>,
}

impl Disagreement {
    /// Creates the record of `sides`, which are in the order of their size. It leaves out the
    /// members, sides and callers that do not fit.
    pub fn new(task: Hash, asked: usize, sides: &[Vec<SideMember>], callers: &[AgentId]) -> Self {
        let narrow = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
        let mut listed: Vec<Side> = sides
            .iter()
            .take(SIDES_MAX)
            .map(|members| Side {
                size: narrow(members.len()),
                members: Vec::new(),
            })
            .collect();

        // The sides take turns, so that a large majority does not hide who dissented.
        let mut room = MEMBERS_MAX;
        for turn in 0..MEMBERS_MAX {
            for (side, members) in listed.iter_mut().zip(sides) {
                if let Some(member) = members.get(turn)
                    && let Some(rest) = room.checked_sub(1)
                {
                    side.members.push(member.clone());
                    room = rest;
                }
            }
        }

        Self {
            task,
            asked: narrow(asked),
            answered: narrow(sides.iter().map(Vec::len).sum()),
            sides: listed,
            callers: callers.iter().copied().take(CALLERS_MAX).collect(),
        }
    }

    /// Returns the named members, those of the largest side last.
    pub fn dissenters_first(&self) -> impl Iterator<Item = &SideMember> {
        let smaller = self.sides.iter().skip(1);
        smaller
            .chain(self.sides.first())
            .flat_map(|side| &side.members)
    }

    /// Returns whether the record is within its limits, and has at least two sides.
    pub(super) fn is_well_formed(&self) -> bool {
        let mut versions = self
            .dissenters_first()
            .filter_map(|member| member.version.as_deref());

        (2..=SIDES_MAX).contains(&self.sides.len())
            && self.sides.iter().all(Side::is_well_formed)
            && self.dissenters_first().count() <= MEMBERS_MAX
            && self.callers.len() <= CALLERS_MAX
            && versions.all(is_version)
    }
}

impl Side {
    fn is_well_formed(&self) -> bool {
        (1..=usize::from(self.size)).contains(&self.members.len())
    }
}

fn is_version(text: &str) -> bool {
    text.len() == VERSION_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
