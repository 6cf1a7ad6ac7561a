//! Imports an export of layout 1a: a head, one line for each block, and then the state.
//!
//! The state is verified by today's import, which hashes records without decoding them. The blocks
//! only feed the archive, and are not verified.

use std::io::{self, BufRead};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use borsh::BorshSerialize;
use mesh30k_chain::database::export::{self, ExportLines};
use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk};
use mesh30k_home::config::Config;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::types::Height;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::block::OldBlock;
use super::converter::{Archiver, convert_state};
use super::records::{OldEscrow, OldFaucetPeriod, OldGlobals, Schedule};

/// The first bytes of such an export.
pub(in crate::data_format) const EXPORT_START: &[u8] = br#"{"format":"mesh30k ledger archive v2""#;

/// The first line. Without `first_block`, it is the head of today's export.
#[derive(Serialize, Deserialize)]
struct Head {
    format: String,
    #[serde(skip_serializing)]
    first_block: Option<Height>,
    header: Header,
    commitment: Commitment,
    certificate: Certificate,
    validator_set_changes: Box<RawValue>,
}

/// A block, as JSON or else in hexadecimal.
#[derive(Deserialize)]
struct BlockLine {
    record: Option<OldBlock>,
    bytes: Option<String>,
}

/// A record of the state. The header line of the state has none of these fields.
#[derive(Deserialize)]
struct StateLine {
    key: Option<String>,
    kind: Option<String>,
    record: Option<Value>,
}

/// Imports an export into a node whose ledger is still at genesis. Returns the new height, and
/// sentences for the owner about the settled funds. An error leaves the ledger unchanged.
pub(in crate::data_format) fn import(
    config: &Config,
    file: impl BufRead,
) -> Result<(Height, Vec<String>)> {
    let mut lines = ExportLines(file);
    let mut next_line = || lines.next().context("the export is truncated");
    let mut head: Head = serde_json::from_str(&next_line()??).context("line 1 is invalid")?;

    let height = head.header.height;
    let mut blocks = Vec::new();
    for number in head.first_block.unwrap_or(height.next()).0..=height.0 {
        let block = read_block(&next_line()??);
        blocks.push(block.with_context(|| format!("the line of block {number} is invalid"))?);
    }

    // Convert in memory, so that the node's database changes in one write.
    let kv: Arc<dyn KvStore> = Arc::new(MemDisk::new(FlushMode::Immediate).open());
    let store = LedgerStore::new(Arc::clone(&kv));
    head.format = "mesh30k certified state v1".to_owned();
    let head_line = serde_json::to_string(&head).map_err(io::Error::from);
    let state_lines = lines.map(|line| with_old_record_as_bytes(line?));
    store.import_state(
        &config.genesis()?,
        [head_line].into_iter().chain(state_lines),
    )?;

    let notices = convert_state(&store, Some((&head.certificate, head.commitment)))?;
    let mut archiver = Archiver::new(&store);
    for block in blocks {
        archiver.add(block)?;
    }
    archiver.flush()?;

    export::install(config, &store)?;
    Ok((height, notices))
}

fn read_block(line: &str) -> Result<OldBlock> {
    let BlockLine { record, bytes } = serde_json::from_str(line)?;
    if let Some(block) = record {
        return Ok(block);
    }
    let bytes = hex::decode(bytes.context("it has no block")?)?;
    Ok(OldBlock::decode(&bytes)?)
}

/// Rewrites the line of a record whose type has changed, because today's import knows no JSON form
/// for it.
fn with_old_record_as_bytes(line: String) -> io::Result<String> {
    let StateLine {
        key: Some(key),
        kind: Some(kind),
        record: Some(record),
    } = serde_json::from_str(&line)?
    else {
        return Ok(line);
    };

    let bytes = match kind.as_str() {
        "globals" => encoding_of::<OldGlobals>(record)?,
        "escrow" => encoding_of::<OldEscrow>(record)?,
        "schedule" => encoding_of::<Schedule>(record)?,
        "faucet_period" => encoding_of::<OldFaucetPeriod>(record)?,
        _ => return Ok(line),
    };
    Ok(format!(
        r#"{{"key":{},"bytes":"{}"}}"#,
        Value::String(key),
        hex::encode(bytes)
    ))
}

fn encoding_of<T: BorshSerialize + DeserializeOwned>(record: Value) -> io::Result<Vec<u8>> {
    Ok(encode(&serde_json::from_value::<T>(record)?))
}
