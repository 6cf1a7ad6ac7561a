//! One council at the node that convened it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::message::{Absence, ToHost};
use super::motion::{CLOSING_US, GRACE_US, InvalidMotion, MAX_LEAD_US};
use super::transcript::{Commitment, Forgery, Reveal, Transcript};
use crate::event::Event;
use crate::time::MeshTimeUs;

/// Where a member of a council stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// Asked, and not heard.
    Silent,
    Absent(Absence),
    Committed,
    Revealed,
    /// What it revealed does not hold.
    Refused,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("no answer in time"),
            Self::Absent(why) => why.fmt(f),
            Self::Committed => f.write_str("committed, not revealed"),
            Self::Revealed => f.write_str("revealed"),
            Self::Refused => f.write_str("changed: refused"),
        }
    }
}

/// One who was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The only node that speaks for it.
    pub host: NodeId,
    pub state: MemberState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Committing,
    Revealing,
    Complete,
}

/// The machine. Poll it after every message.
#[derive(Clone, Debug)]
pub struct Council {
    transcript: Transcript,
    members: BTreeMap<AgentId, Member>,
    phase: Phase,
}

impl Council {
    /// A council of the agents that `event` names; `host_of` is by the ledger.
    ///
    /// # Errors
    /// A T that is too near or too far.
    pub fn open(
        now: MeshTimeUs,
        event: Event,
        host_of: impl Fn(AgentId) -> Option<NodeId>,
    ) -> Result<Self, InvalidMotion> {
        let lead_us = event.target.since_us(now);
        if lead_us <= CLOSING_US || lead_us > MAX_LEAD_US {
            return Err(InvalidMotion::Lead(lead_us / 1_000));
        }
        let transcript = Transcript { event, commitments: Vec::new(), reveals: Vec::new() };
        Ok(Self { phase: Phase::Committing, ..Self::recorded(transcript, host_of) })
    }

    /// A council that is over, as its transcript has it.
    pub fn recorded(transcript: Transcript, host_of: impl Fn(AgentId) -> Option<NodeId>) -> Self {
        let state_of = |agent| {
            if transcript.reveals.iter().any(|reveal| reveal.statement.agent == agent) {
                MemberState::Revealed
            } else if transcript.commitments.iter().any(|commitment| commitment.agent == agent) {
                MemberState::Committed
            } else {
                MemberState::Silent
            }
        };
        let member = |agent: &AgentId| Some((*agent, Member { host: host_of(*agent)?, state: state_of(*agent) }));
        let members = transcript.event.agents.iter().filter_map(member).collect();
        Self { transcript, members, phase: Phase::Complete }
    }

    /// Takes a member's first commitment until the list is closed; false for any other.
    pub fn on_commit(&mut self, from: NodeId, commitment: Commitment) -> bool {
        let counts = self.phase == Phase::Committing && self.state(from, commitment.agent) == Some(MemberState::Silent);
        if counts {
            self.transcript.commitments.push(commitment);
            self.set(commitment.agent, MemberState::Committed);
        }
        counts
    }

    /// A member is not waited for. False once it has committed: who backs out then stays on the record.
    pub fn on_absent(&mut self, from: NodeId, agent: AgentId, why: Absence) -> bool {
        let counts = self.phase == Phase::Committing && self.state(from, agent) == Some(MemberState::Silent);
        if counts {
            self.set(agent, MemberState::Absent(why));
        }
        counts
    }

    /// An answer from a host, whose key on the ledger is `key`. A member has one try.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn on_reveal(
        &mut self,
        chain: &ChainContext,
        from: NodeId,
        key: Option<PublicKey>,
        reveal: Reveal,
    ) -> Result<(), Forgery> {
        let agent = reveal.statement.agent;
        if self.phase != Phase::Revealing || self.state(from, agent) != Some(MemberState::Committed) {
            return Err(Forgery::NotCommitted(agent));
        }
        self.transcript.check(chain, &reveal, key).inspect_err(|_| self.set(agent, MemberState::Refused))?;
        self.transcript.reveals.push(reveal);
        self.set(agent, MemberState::Revealed);
        Ok(())
    }

    /// Ends a phase when everybody is heard or its time is up; returns what to tell all [hosts](Self::hosts).
    pub fn poll(&mut self, now: MeshTimeUs) -> Option<ToHost> {
        let closes = self.phase == Phase::Committing && !self.waits_for(now, MemberState::Silent);
        if closes {
            self.phase = Phase::Revealing;
        }
        if self.phase == Phase::Revealing && !self.waits_for(now, MemberState::Committed) {
            self.phase = Phase::Complete;
        }
        closes.then(|| ToHost::Close {
            event: self.transcript.event.id,
            commitments: self.transcript.commitments.clone(),
        })
    }

    #[must_use]
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        match self.phase {
            Phase::Committing => Some(self.transcript.event.target.minus_us(CLOSING_US)),
            Phase::Revealing => Some(self.transcript.event.target.plus_us(GRACE_US)),
            Phase::Complete => None,
        }
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.phase == Phase::Complete
    }

    #[must_use]
    pub fn hosts(&self) -> BTreeSet<NodeId> {
        self.members.values().map(|member| member.host).collect()
    }

    #[must_use]
    pub const fn members(&self) -> &BTreeMap<AgentId, Member> {
        &self.members
    }

    #[must_use]
    pub const fn transcript(&self) -> &Transcript {
        &self.transcript
    }

    fn waits_for(&self, now: MeshTimeUs, state: MemberState) -> bool {
        self.next_wakeup().is_some_and(|end| now < end) && self.members.values().any(|member| member.state == state)
    }

    fn state(&self, host: NodeId, agent: AgentId) -> Option<MemberState> {
        self.members.get(&agent).filter(|member| member.host == host).map(|member| member.state)
    }

    fn set(&mut self, agent: AgentId, state: MemberState) {
        self.members.entry(agent).and_modify(|member| member.state = state);
    }
}
