//! What travels on the task lane.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::modules::builtin;
use mesh30k_core::attached::{AgentName, Skill, Usage};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, TxId};
use mesh30k_runtime::lanes;

use super::refusal::TaskRefusal;

/// Bytes of a request or an answer, at most: the lane's bound.
pub const REQUEST_BYTES_MAX: usize = lanes::TASK.max_body_bytes();

/// The module of a task.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskModule {
    /// One that ships with the node.
    Builtin(String),
    /// WebAssembly in binary form.
    Bytes(Vec<u8>),
    /// None: an attached agent does the work.
    Skill(SkillCall),
}

/// What is asked of an attached agent.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SkillCall {
    pub skill: Skill,
    /// The agent must be called so.
    pub name: Option<AgentName>,
    /// The agent's price as the requester's node knows it, once it has chosen one.
    pub price_uftns: u64,
}

/// One part of a task, offered to an agent.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TaskRequest {
    /// The escrow that pays.
    pub escrow: EscrowId,
    pub part: u32,
    pub agent: AgentId,
    pub module: TaskModule,
    pub input: Vec<u8>,
    /// Hashes of the inputs of all parts: with the module they make the name of the escrow's task.
    pub inputs: Vec<Hash>,
}

/// What a host is asked for.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskCall {
    Work(TaskRequest),
    /// The key of the answer that this transaction paid for.
    Key {
        release: TxId,
    },
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskAnswer {
    /// Done, with what proves it.
    Done {
        /// Signed by host and agent.
        receipt: Box<TaskReceipt>,
        /// What the module returned; sealed, if an attached agent did.
        output: Vec<u8>,
        /// Tokens that are charged, of a language model.
        usage: Option<Usage>,
    },
    /// Not done.
    Refused(TaskRefusal),
    /// Opens a sealed output.
    Key(Hash),
}

/// Names one piece of work: the same work is done once. The input is part of it, so that nobody can spoil somebody else's
/// part by asking for it with another input first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WorkId {
    pub(super) escrow: EscrowId,
    pub(super) part: u32,
    pub(super) input: Hash,
}

impl TaskModule {
    /// The WebAssembly binary; none if no module of that name ships with the node.
    #[must_use]
    pub fn binary(&self) -> Option<&[u8]> {
        match self {
            Self::Builtin(name) => builtin(name).map(|module| module.wasm),
            Self::Bytes(bytes) => Some(bytes),
            Self::Skill(_) => None,
        }
    }

    /// What escrows call it; none if no module of that name ships with the node.
    #[must_use]
    pub fn hash(&self) -> Option<Hash> {
        if let Self::Skill(call) = self { Some(call.skill.module()) } else { self.binary().map(Hash::of) }
    }
}

impl TaskRequest {
    pub(super) fn work(&self) -> WorkId {
        WorkId { escrow: self.escrow, part: self.part, input: Hash::of(&self.input) }
    }
}

impl TaskAnswer {
    /// Its bytes; a refusal in its place when they are more than the lane takes.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let bytes = encode(self);
        if bytes.len() <= REQUEST_BYTES_MAX {
            return bytes;
        }
        let (bytes, limit) = (bytes.len() as u64, REQUEST_BYTES_MAX as u64);
        encode(&Self::Refused(TaskRefusal::AnswerTooLarge { bytes, limit }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_does_not_fit_the_lane_becomes_a_refusal_that_says_so() {
        let receipt = super::super::book::tests::receipt(1);
        let fits = TaskAnswer::Done { receipt: Box::new(receipt), output: vec![7; 1_000], usage: None };
        assert_eq!(mesh30k_ledger::codec::decode::<TaskAnswer>(&fits.to_bytes(), REQUEST_BYTES_MAX).unwrap(), fits);
        let large = TaskAnswer::Done { receipt: Box::new(receipt), output: vec![7; REQUEST_BYTES_MAX], usage: None };
        let read: TaskAnswer = mesh30k_ledger::codec::decode(&large.to_bytes(), REQUEST_BYTES_MAX).unwrap();
        assert!(matches!(read, TaskAnswer::Refused(TaskRefusal::AnswerTooLarge { .. })), "{read:?}");
    }

    #[test]
    fn the_input_is_part_of_what_names_the_work() {
        let request = |input: &[u8]| TaskRequest {
            escrow: Hash([1; 32]),
            part: 3,
            agent: AgentId(5),
            module: TaskModule::Builtin("hello".to_owned()),
            input: input.to_vec(),
            inputs: Vec::new(),
        };
        assert_ne!(request(b"a").work(), request(b"b").work());
        assert_eq!(request(b"a").work(), request(b"a").work());
    }
}
