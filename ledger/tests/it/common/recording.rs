//! Records the geneses and blocks that the current thread executes, for the golden test.

use std::cell::RefCell;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::Hash;

/// One entry of a recording. A block extends any earlier entry, so the entries form trees. Stored
/// recordings need this encoding to stay as it is.
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Entry {
    Genesis(Vec<u8>),
    Block {
        bytes: Vec<u8>,
        /// Whether its signatures are real. The random runs do not sign.
        is_signed: bool,
        /// `None` if the block is invalid.
        result: Option<BlockResult>,
    },
}

#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BlockResult {
    /// Covers the roots of the state, the outcomes and the block history.
    pub commitment: Hash,
    pub weight: u64,
}

impl BlockResult {
    pub fn of(block: &Block, execution: &Execution) -> Self {
        Self {
            commitment: execution.commitment.hash(),
            weight: block.weight(),
        }
    }
}

thread_local! {
    static ENTRIES: RefCell<Option<Vec<Entry>>> = const { RefCell::new(None) };
}

/// Returns what `run` executes.
pub fn record(run: impl FnOnce()) -> Vec<Entry> {
    ENTRIES.set(Some(Vec::new()));
    run();
    ENTRIES.take().unwrap()
}

pub fn on_genesis(genesis: &Genesis) {
    push(|| Entry::Genesis(encode(genesis)));
}

pub fn on_block(block: &Block, is_signed: bool, execution: Option<&Execution>) {
    push(|| {
        let result = execution.map(|execution| BlockResult::of(block, execution));
        Entry::Block {
            bytes: encode(block),
            is_signed,
            result,
        }
    });
}

fn push(entry: impl FnOnce() -> Entry) {
    ENTRIES.with_borrow_mut(|entries| {
        if let Some(entries) = entries {
            entries.push(entry());
        }
    });
}
