//! Messages on the task lane.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::modules::builtin;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{AgentId, EscrowId, Hash, TxId};
use mesh30k_runtime::lanes;
use mesh30k_tasks_core::attached::Usage;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::Skill;

use super::refusal::TaskRefusal;

/// Maximum size of a request or response on the task lane, in bytes.
pub const REQUEST_BYTES_MAX: usize = lanes::TASK.max_body_bytes();

/// The code that a task runs: a WebAssembly module or an attached agent's skill.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskModule {
    /// A built-in module, identified by name.
    Builtin(String),
    /// A WebAssembly binary.
    Bytes(Vec<u8>),
    /// No module: an attached agent does the work.
    Skill(SkillCall),
}

/// A request for an attached agent's skill.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SkillCall {
    pub skill: Skill,
    /// If set, only an agent with this name may do the work.
    pub name: Option<AgentName>,
    /// The chosen agent's price, as known to the requester's node. It is set after placement.
    pub price_uftns: u64,
}

/// One part of a task, offered to an agent.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TaskRequest {
    /// The escrow that pays for the part.
    pub escrow: EscrowId,
    pub part: u32,
    pub agent: AgentId,
    pub module: TaskModule,
    pub input: Vec<u8>,
    /// The hashes of all parts' inputs. Together with the module they determine the escrow's task id.
    pub inputs: Vec<Hash>,
}

/// A request to a host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskCall {
    Work(TaskRequest),
    /// Requests the decryption key for an answer. `release` is the transaction that paid for the answer.
    Key {
        release: TxId,
    },
}

/// A host's response.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TaskAnswer {
    /// The part was completed.
    Done {
        /// The receipt, signed by the host and the agent.
        receipt: Box<TaskReceipt>,
        /// The output. It is encrypted if an attached agent produced it.
        output: Vec<u8>,
        /// The billed token counts. Set only for language models.
        usage: Option<Usage>,
    },
    /// The request was refused or failed.
    Refused(TaskRefusal),
    /// The key that decrypts an output.
    Key(Hash),
}

/// The idempotency key of a piece of work.
///
/// The key includes the input's hash to prevent cache poisoning. Otherwise an attacker could request a part first with
/// a different input, and the real requester would receive that cached result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash)]
pub(super) struct WorkId {
    pub(super) escrow: EscrowId,
    pub(super) part: u32,
    pub(super) input: Hash,
}

impl TaskModule {
    /// Returns the WebAssembly binary, or `None` for a skill call or an unknown built-in module.
    #[must_use]
    pub fn binary(&self) -> Option<&[u8]> {
        match self {
            Self::Builtin(name) => builtin(name).map(|module| module.wasm),
            Self::Bytes(bytes) => Some(bytes),
            Self::Skill(_) => None,
        }
    }

    /// Returns the hash that identifies the module in an escrow, or `None` for an unknown built-in module.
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
    /// Encodes the response. If it exceeds the lane's size limit, encodes a refusal instead.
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
    fn oversized_answer_becomes_refusal() {
        let receipt = super::super::receipt_cache::tests::receipt(1);
        let fits = TaskAnswer::Done { receipt: Box::new(receipt), output: vec![7; 1_000], usage: None };
        assert_eq!(mesh30k_ledger::codec::decode::<TaskAnswer>(&fits.to_bytes(), REQUEST_BYTES_MAX).unwrap(), fits);
        let large = TaskAnswer::Done { receipt: Box::new(receipt), output: vec![7; REQUEST_BYTES_MAX], usage: None };
        let read: TaskAnswer = mesh30k_ledger::codec::decode(&large.to_bytes(), REQUEST_BYTES_MAX).unwrap();
        assert!(matches!(read, TaskAnswer::Refused(TaskRefusal::AnswerTooLarge { .. })), "{read:?}");
    }

    #[test]
    fn work_id_includes_input() {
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
