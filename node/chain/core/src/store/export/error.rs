//! Errors of state export and import.

use std::io;

use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::export::ImportError;
use mesh30k_ledger::finality_proof::FinalityProofError;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;

use super::FORMAT;

/// An error from exporting or importing the ledger.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The ledger contains only the genesis.
    #[error("nothing to export: no block is final on this node yet; use the genesis file instead")]
    NothingFinal,
    /// The last final block is not stored, because the state was imported. The state therefore has
    /// no finality proof.
    #[error(
        "block {0} is not stored because this node started from a snapshot or an export; export \
         again after the next block"
    )]
    NoProof(Height),
    /// No certificate covers the current state yet.
    #[error(
        "the chain was restarted after block {0} and has produced no block since; export again \
         after the next block certifies the new state"
    )]
    JustRestarted(Height),
    #[error(
        "the file has the format {0:?}, but this program reads `{FORMAT}`; use the mesh30k that \
         wrote it"
    )]
    Format(String),
    #[error("the first line is not a valid `{FORMAT}` header: {0}")]
    Head(String),
    /// The state section is invalid.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The export belongs to another chain.
    #[error(
        "the export is from chain {found} but this node follows {expected}; if the names match, \
         the genesis files differ"
    )]
    OtherChain { found: String, expected: String },
    /// The finality proof is invalid.
    #[error(
        "the export's last block is not certified by a validator set that can be verified from the \
         genesis"
    )]
    NotFinal(#[from] FinalityProofError),
    /// The export is truncated.
    #[error("the export is truncated: it ends after its header")]
    Truncated,
    #[error("cannot read line {line}")]
    Unread {
        /// Line number, starting at 1.
        line: u64,
        #[source]
        source: io::Error,
    },
    /// Part of the export does not match its certificate.
    #[error("the export's {0} does not match its certificate")]
    NotCertified(&'static str),
    /// The node already has final blocks.
    #[error(
        "this node's ledger is already at block {0}; an export can only be imported into a node \
         that has no blocks"
    )]
    NotNew(Height),
    /// The stored history does not reach back to genesis.
    #[error(
        "block {0} is not stored because this node pruned it or started from a snapshot or an \
         export; a journal export needs every block, so run it on a founding validator or an \
         archive node"
    )]
    NoBlock(Height),
    /// A stored block fails to execute.
    #[error("cannot re-execute block {height}")]
    Block {
        height: Height,
        #[source]
        source: BlockError,
    },
    /// Re-executing a stored block did not reproduce its certified result.
    #[error("re-executing block {0} produced a state that differs from the certified state")]
    Differs(Height),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("ledger storage failed")]
    Storage(#[from] StoreError),
}
