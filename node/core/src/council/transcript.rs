//! Who said what in a council, and the proof that it was fixed before anybody could know another's answer.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{self, PublicKey, SecretKey, Signature};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{AgentId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::motion::MAX_ANSWER_BYTES;
use crate::event::Event;
use crate::time::MeshTimeUs;

/// Longest name of an agent.
const MAX_NAME_BYTES: usize = 64;

/// An answer that is fixed and not yet shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AnswerCommitment")]
pub struct Commitment {
    pub agent: AgentId,
    pub hash: Hash,
}

impl Commitment {
    /// The salt hides an answer that could be guessed; the agent's number makes a copied commitment one that can't be opened.
    pub(super) fn to(event: Hash, agent: AgentId, salt: Hash, answer: &str) -> Self {
        let parts = [&encode(&(event, agent, salt)), answer.as_bytes()];
        Self { agent, hash: Hash::derive("mesh30k council commitment v1", &parts) }
    }
}

pub(super) fn event_digest(event: &Event) -> Hash {
    Hash::derive("mesh30k council event v1", &[&encode(event)])
}

pub(super) fn list_digest(event: Hash, commitments: &[Commitment]) -> Hash {
    Hash::derive("mesh30k council list v1", &[&encode(&(event, commitments))])
}

/// What a host says at T for one of its agents.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Statement {
    pub agent: AgentId,
    /// What its owner calls it.
    pub name: String,
    pub answer: String,
    pub salt: Hash,
    /// Digest of the event and of the closed list of commitments, which the host had before the answer left it.
    pub list: Hash,
    /// By the host's own word, as is `revealed`.
    pub ready: MeshTimeUs,
    pub revealed: MeshTimeUs,
}

impl Statement {
    /// Signs it with the host's key.
    #[must_use]
    pub fn sign(self, chain: &ChainContext, key: &SecretKey) -> Reveal {
        Reveal { signature: key.sign(self.signing_hash(chain).as_bytes()), statement: self }
    }

    fn signing_hash(&self, chain: &ChainContext) -> Hash {
        signing_hash(Domain::CouncilAnswer, chain, &encode(self))
    }
}

/// A statement with its host's signature.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Reveal {
    pub statement: Statement,
    pub signature: Signature,
}

/// Why an answer is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forgery {
    #[error("agent {0} was not asked, or did not commit to an answer in time")]
    NotCommitted(AgentId),
    #[error("agent {0} is heard twice")]
    Twice(AgentId),
    #[error("the answer or the name of agent {0} is longer than a council takes")]
    TooLong(AgentId),
    #[error("the answer of agent {0} is not the one it committed to")]
    Changed(AgentId),
    #[error("agent {0} answered another question, or saw another list of commitments")]
    OtherList(AgentId),
    #[error("the answer of agent {0} is not signed with the key that the ledger has for its host")]
    Signature(AgentId),
}

/// A council as it can be shown to somebody who was not there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transcript {
    pub event: Event,
    pub commitments: Vec<Commitment>,
    pub reveals: Vec<Reveal>,
}

impl Transcript {
    /// Checks every answer; `host_key` is that of an agent's host on the ledger.
    ///
    /// # Errors
    /// The first answer that does not hold.
    pub fn verify(&self, chain: &ChainContext, host_key: impl Fn(AgentId) -> Option<PublicKey>) -> Result<(), Forgery> {
        // Who commits to two answers could choose between them at T.
        once_each(self.commitments.iter().map(|commitment| commitment.agent))?;
        once_each(self.reveals.iter().map(|reveal| reveal.statement.agent))?;
        self.reveals.iter().try_for_each(|reveal| self.check(chain, reveal, host_key(reveal.statement.agent)))
    }

    pub(super) fn check(&self, chain: &ChainContext, reveal: &Reveal, key: Option<PublicKey>) -> Result<(), Forgery> {
        let (said, agent) = (&reveal.statement, reveal.statement.agent);
        let committed = self.commitments.iter().find(|commitment| commitment.agent == agent);
        let committed = committed.filter(|_| self.event.agents.contains(&agent)).ok_or(Forgery::NotCommitted(agent))?;
        if said.answer.len() > MAX_ANSWER_BYTES || said.name.len() > MAX_NAME_BYTES {
            return Err(Forgery::TooLong(agent));
        }
        let event = event_digest(&self.event);
        if said.list != list_digest(event, &self.commitments) {
            return Err(Forgery::OtherList(agent));
        }
        if *committed != Commitment::to(event, agent, said.salt, &said.answer) {
            return Err(Forgery::Changed(agent));
        }
        let is_signed =
            key.is_some_and(|key| keys::verify(&key, said.signing_hash(chain).as_bytes(), &reveal.signature));
        if is_signed { Ok(()) } else { Err(Forgery::Signature(agent)) }
    }

    /// Answers that differ only in case, spacing and a final full stop, with who gave them; the largest group first. Each is
    /// written as its lowest agent wrote it.
    #[must_use]
    pub fn groups(&self) -> Vec<(String, Vec<AgentId>)> {
        let mut statements: Vec<&Statement> = self.reveals.iter().map(|reveal| &reveal.statement).collect();
        statements.sort_by_key(|said| said.agent);
        let mut groups: BTreeMap<String, (String, Vec<AgentId>)> = BTreeMap::new();
        for said in statements {
            let words: Vec<&str> = said.answer.split_whitespace().collect();
            let plain = words.join(" ").trim_end_matches('.').to_lowercase();
            groups.entry(plain).or_insert_with(|| (said.answer.trim().to_owned(), Vec::new())).1.push(said.agent);
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|(_, agents)| std::cmp::Reverse(agents.len()));
        groups
    }
}

fn once_each(mut agents: impl Iterator<Item = AgentId>) -> Result<(), Forgery> {
    let mut seen = BTreeSet::new();
    agents.find(|agent| !seen.insert(*agent)).map_or(Ok(()), |agent| Err(Forgery::Twice(agent)))
}
