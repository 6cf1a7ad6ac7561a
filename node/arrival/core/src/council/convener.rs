//! The convener's state machine for one council.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::message::ToHost;
use super::motion::{CLOSING_US, GRACE_US, InvalidCouncil, MAX_LEAD_US};
use super::transcript::{Commitment, Reveal, RevealError, Transcript};
use crate::event::{Event, MissReason};

/// The state of a council member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// The member was asked and has not replied.
    Silent,
    Absent(MissReason),
    Committed,
    Revealed,
    /// The member's revealed answer failed verification.
    Refused,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("no answer in time"),
            Self::Absent(why) => why.fmt(f),
            Self::Committed => f.write_str("committed, not revealed"),
            Self::Revealed => f.write_str("revealed"),
            Self::Refused => f.write_str("rejected: failed verification"),
        }
    }
}

/// A council member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's host. No other node may send messages on the member's behalf.
    pub host: NodeId,
    pub state: MemberState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Committing,
    Revealing,
    Complete,
}

/// Sans-IO state machine for one council at its convener. Call [`Self::poll`] after every message.
#[derive(Clone, Debug)]
pub struct Council {
    transcript: Transcript,
    members: BTreeMap<AgentId, Member>,
    phase: Phase,
}

impl Council {
    /// Opens a council of the agents listed in `event`. `host_of` looks up an agent's host on the ledger.
    ///
    /// # Errors
    /// Fails if the target time is too soon or too far ahead.
    pub fn open(
        now: MeshTimeUs,
        event: Event,
        host_of: impl Fn(AgentId) -> Option<NodeId>,
    ) -> Result<Self, InvalidCouncil> {
        let lead_us = event.target.since_us(now);
        if lead_us <= CLOSING_US || lead_us > MAX_LEAD_US {
            return Err(InvalidCouncil::Lead(lead_us / 1_000));
        }
        let transcript = Transcript { event, commitments: Vec::new(), reveals: Vec::new() };
        Ok(Self { phase: Phase::Committing, ..Self::recorded(transcript, host_of) })
    }

    /// Reconstructs a completed council from its transcript.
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

    /// Records a member's first commitment while the list is open. Returns `false` for any other commitment.
    pub fn on_commit(&mut self, from: NodeId, commitment: Commitment) -> bool {
        let counts = self.phase == Phase::Committing && self.state(from, commitment.agent) == Some(MemberState::Silent);
        if counts {
            self.transcript.commitments.push(commitment);
            self.set(commitment.agent, MemberState::Committed);
        }
        counts
    }

    /// Marks a member as absent so that the council does not wait for it.
    ///
    /// Returns `false` if the member has already committed. In that case the transcript must show that the member
    /// withheld its answer.
    pub fn on_absent(&mut self, from: NodeId, agent: AgentId, why: MissReason) -> bool {
        let counts = self.phase == Phase::Committing && self.state(from, agent) == Some(MemberState::Silent);
        if counts {
            self.set(agent, MemberState::Absent(why));
        }
        counts
    }

    /// Verifies and records a revealed answer. `key` is the host's public key on the ledger. Each member gets one
    /// attempt.
    ///
    /// # Errors
    /// Returns the reason why the answer is rejected.
    pub fn on_reveal(
        &mut self,
        chain: &ChainContext,
        from: NodeId,
        key: Option<PublicKey>,
        reveal: Reveal,
    ) -> Result<(), RevealError> {
        let agent = reveal.statement.agent;
        if self.phase != Phase::Revealing || self.state(from, agent) != Some(MemberState::Committed) {
            return Err(RevealError::NotCommitted(agent));
        }
        self.transcript.check(chain, &reveal, key).inspect_err(|_| self.set(agent, MemberState::Refused))?;
        self.transcript.reveals.push(reveal);
        self.set(agent, MemberState::Revealed);
        Ok(())
    }

    /// Ends the current phase once all members have replied or its deadline has passed. Returns the message, if any, to
    /// send to all [hosts](Self::hosts).
    pub fn poll(&mut self, now: MeshTimeUs) -> Option<ToHost> {
        let closes = self.phase == Phase::Committing && !self.waits_for(now, MemberState::Silent);
        if closes {
            self.phase = Phase::Revealing;
        }
        if self.phase == Phase::Revealing && !self.waits_for(now, MemberState::Committed) {
            self.phase = Phase::Complete;
        }
        if !closes {
            return None;
        }
        Some(ToHost::Close { event: self.transcript.event.id, commitments: self.transcript.commitments.clone() })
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
