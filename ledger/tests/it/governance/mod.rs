//! Governance tests and their shared fixture.
//!
//! In [`World::new`], Alice holds 52 % of the voting power, Bob 26 % and each of the four
//! validators 5 %. Voting takes 5 s, the timelock is 2 s and the quorum is 20 %. The operator is
//! the only guardian.

mod attacks;
mod canary;
mod crowd;
mod daostack;
mod delegation;
mod emergency;
pub mod examples;
mod freezes;
mod history;
mod kinds;
mod lifecycle;
mod model;
mod policy;
mod recovery;
mod scale;
mod terms;

use crate::common::{World, alice, bob};
use mesh30k_ledger::features::governance::{
    Choice, ParameterChange, Proposal, ProposalKind, ProposalStatus,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Effect, Operation, Propose, Vote};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{ProposalId, TimeMs};

pub fn propose(kind: ProposalKind) -> Operation {
    Operation::Propose(Propose::new("a proposal", kind))
}

pub fn vote(proposal: ProposalId, choice: Choice) -> Operation {
    Operation::Vote(Vote::new(proposal, choice))
}

/// Returns a proposal that sets these parameters.
pub fn set(values: &[(Parameter, u64)]) -> ProposalKind {
    ProposalKind::Parameter(
        values
            .iter()
            .map(|&(parameter, value)| ParameterChange { parameter, value })
            .collect(),
    )
}

/// Returns the id of the proposal that a transaction opened.
pub fn opened(outcome: &Outcome) -> ProposalId {
    match outcome {
        Outcome::Executed {
            effect: Effect::Proposed(opened),
            ..
        } => opened.proposal,
        other => panic!("no proposal opened: {other}"),
    }
}

impl World {
    pub fn proposal(&self, id: ProposalId) -> Proposal {
        query::proposal(&self.state, id).unwrap().unwrap()
    }

    pub fn status(&self, id: ProposalId) -> ProposalStatus {
        self.proposal(id).status
    }

    /// Opens a proposal in its own block.
    pub fn open(&mut self, author: &SecretKey, kind: ProposalKind) -> ProposalId {
        opened(&self.one(author, propose(kind)))
    }

    /// Votes in its own block and asserts success.
    pub fn cast(&mut self, voter: &SecretKey, id: ProposalId, choice: Choice) {
        self.must(voter, vote(id, choice));
    }

    /// Executes an operation that must be rejected, and returns the rejection's code.
    pub fn refusal(&mut self, from: &SecretKey, op: Operation) -> &'static str {
        let outcome = self.one(from, op);
        outcome
            .rejection()
            .unwrap_or_else(|| panic!("accepted: {outcome}"))
            .code()
    }

    /// Executes one empty block at `time`, or 1 ms after the tip if that is later.
    pub fn run_at(&mut self, time: TimeMs) {
        self.run(time.since_ms(self.now()).max(1), vec![]);
    }

    /// Executes empty blocks until voting has ended and the votes are counted.
    pub fn end_vote(&mut self, id: ProposalId) -> ProposalStatus {
        for _ in 0..1_000 {
            let proposal = self.proposal(id);
            if proposal.status != ProposalStatus::Active {
                return proposal.status;
            }
            self.run_at(proposal.voting_ends);
        }
        panic!("the count does not finish: {:?}", self.proposal(id));
    }

    /// Ends the vote, then executes empty blocks until the proposal has left the queue.
    pub fn execute(&mut self, id: ProposalId) -> ProposalStatus {
        self.end_vote(id);
        for _ in 0..20 {
            let proposal = self.proposal(id);
            if proposal.status != ProposalStatus::Queued {
                return proposal.status;
            }
            self.run_at(proposal.executes_at.unwrap());
        }
        panic!("the proposal stays queued: {:?}", self.proposal(id));
    }

    /// Alice opens a proposal, and she and Bob vote yes. Voting is still open afterwards.
    pub fn approve(&mut self, kind: ProposalKind) -> ProposalId {
        let id = self.open(&alice(), kind);
        self.cast(&alice(), id, Choice::Yes);
        self.cast(&bob(), id, Choice::Yes);
        id
    }

    /// Approves a proposal and runs it through the vote and the timelock.
    pub fn pass(&mut self, kind: ProposalKind) -> Proposal {
        let id = self.approve(kind);
        self.execute(id);
        self.proposal(id)
    }
}
