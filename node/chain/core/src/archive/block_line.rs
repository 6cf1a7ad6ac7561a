//! Lossless, canonical encoding of a final block as one line of JSON.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{BlockId, Height, TxId};
use serde::{Deserialize, Serialize};

use super::MAX_ARCHIVE_LINE_BYTES;
use super::lineage::HistoryError;
use crate::store::{STORED_BLOCK_BYTES_MAX, StoredBlock};

/// One line of an archive file, holding one block. The block is written as a readable record, or as hex if the record
/// would not round-trip exactly.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    block: Height,
    id: BlockId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record: Option<Record>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
}

/// The human-readable form of a block. Each transaction is paired with its outcome.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    header: Header,
    proposer_signature: Signature,
    transactions: Vec<Done>,
    due: Vec<DueEvent>,
    commitment: Commitment,
    certificate: Certificate,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Done {
    id: TxId,
    transaction: SignedTransaction,
    outcome: Outcome,
}

/// Returns the canonical line for a block.
pub(super) fn write(stored: StoredBlock) -> Result<String, serde_json::Error> {
    let block = stored.block.header.height;
    let id = stored.block.id();
    let bytes = encode(&stored);
    let text = as_record(stored)?;
    let back = serde_json::from_str::<Line>(&text).ok().and_then(|line| line.record).map(StoredBlock::from);
    if back.is_some_and(|back| encode(&back) == bytes) {
        return Ok(text);
    }
    serde_json::to_string(&Line { block, id, record: None, bytes: Some(hex::encode(bytes)) })
}

/// Parses a block line, rejecting non-canonical encodings.
pub(super) fn read(text: &str) -> Result<StoredBlock, HistoryError> {
    if text.len() > MAX_ARCHIVE_LINE_BYTES {
        return Err(HistoryError::TooLong { bytes: text.len() });
    }
    let unreadable = |reason: String| HistoryError::Unreadable(reason);
    let line: Line = serde_json::from_str(text).map_err(|error| unreadable(error.to_string()))?;
    let (stored, own) = match (line.record, line.bytes) {
        (Some(record), None) => {
            let stored = StoredBlock::from(record);
            (stored.clone(), as_record(stored))
        }
        (None, Some(bytes)) => {
            let bytes = hex::decode(bytes).map_err(|error| unreadable(format!("invalid `bytes` field: {error}")))?;
            let stored: StoredBlock = decode(&bytes, STORED_BLOCK_BYTES_MAX)
                .map_err(|error| unreadable(format!("invalid `bytes` field: {error}")))?;
            (stored.clone(), write(stored))
        }
        _ => return Err(unreadable("expected exactly one of the fields `record` and `bytes`".into())),
    };
    let bytes = encode(&stored).len();
    if bytes > STORED_BLOCK_BYTES_MAX {
        return Err(HistoryError::TooLarge { bytes });
    }
    // Each block has exactly one valid line. This rejects equivalent encodings and a wrong block id.
    if own.is_ok_and(|own| own == text) { Ok(stored) } else { Err(HistoryError::NotCanonical) }
}

fn as_record(stored: StoredBlock) -> Result<String, serde_json::Error> {
    let block = stored.block.header.height;
    let id = stored.block.id();
    serde_json::to_string(&Line { block, id, record: Some(Record::of(stored)), bytes: None })
}

impl Record {
    fn of(stored: StoredBlock) -> Self {
        let StoredBlock { block, certificate, outcomes, due, commitment } = stored;
        let Block { header, transactions, proposer_signature } = block;
        let done =
            |(transaction, outcome): (SignedTransaction, Outcome)| Done { id: transaction.id(), transaction, outcome };
        let transactions = transactions.into_iter().zip(outcomes).map(done).collect();
        Self { header, proposer_signature, transactions, due, commitment, certificate }
    }
}

impl From<Record> for StoredBlock {
    fn from(record: Record) -> Self {
        let Record { header, proposer_signature, transactions, due, commitment, certificate } = record;
        let (transactions, outcomes) = transactions.into_iter().map(|done| (done.transaction, done.outcome)).unzip();
        let block = Block { header, transactions, proposer_signature };
        Self { block, certificate, outcomes, due, commitment }
    }
}

#[cfg(test)]
mod tests;
