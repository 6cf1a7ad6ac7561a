//! State export and import as JSON Lines. An imported state has exactly the same state root.
//!
//! The first line gives the format and the tip. Each further line is one entry: its key in
//! hexadecimal and its record as JSON. A record whose JSON form does not round-trip exactly is
//! written in hexadecimal instead. The state tree is not exported; the import rebuilds it from the
//! records.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::codec::encode;
use crate::features::accounts::{DeclarationRecord, PURPOSES};
use crate::features::awards::{Award, AwardPeriod};
use crate::features::carbon::{CreditRecord, CreditTotals, IntensityRecord};
use crate::features::dividends::DividendRecord;
use crate::features::emergency::EmergencyRecord;
use crate::features::escrow::{Escrow, MandateRecord, mandate_record};
use crate::features::faucet::{FaucetPeriod, FaucetRecord};
use crate::features::freeze::{FreezeBar, FreezeRecord};
use crate::features::governance::canary::CanaryRecord;
use crate::features::governance::count::Count;
use crate::features::governance::delegation::Delegations;
use crate::features::governance::emergency::Suspension;
use crate::features::governance::kinds::treasury::Spending;
use crate::features::governance::streams::StreamRecord;
use crate::features::governance::{Constitution, Finding, Proposal, TermRecord, VoteRecord};
use crate::features::grants::{GrantPeriod, GrantRecord};
use crate::features::market::{Listing, Purchase};
use crate::features::members::{InvitationRecord, MemberRecord, Usage};
use crate::features::policy::Denial;
use crate::features::staking::{BondRecord, JailRecord};
use crate::features::topology::{
    AgentRecord, ClusterRecord, LostSectorRecord, NodeRecord, RetiredHostKeys,
    SectorAttestationRecord, SectorRecord, Sponsorship, index,
};
use crate::features::upgrades::ProtocolRecord;
use crate::features::validators::{EpochRecord, PendingSeats, Standbys};
use crate::fees::BaseFee;
use crate::finality::ValidatorSet;
use crate::operators::Operators;
use crate::parameters::Parameters;
use crate::query;
use crate::records::{Account, Globals, LeapTotal, Regions, Tip};
use crate::signing::ChainContext;
use crate::state::{ChangeSet, Entry, StateError, StateRead, decode_record, keyspace};
use crate::state_fee::StateExcess;
use crate::types::{Epoch, Hardware, Hash, NetworkKind, Zone};

mod importer;

pub use importer::Importer;

/// Format name in the header line.
const FORMAT: &str = "mesh30k ledger export v1";
/// Error text for a line that parses but is not in canonical form.
const NOT_CANONICAL: &str = "not in canonical form";
/// Number of entries read per scan.
const PAGE: usize = 1_024;
/// Maximum line length in bytes: twice the size of the largest record in hexadecimal.
const MAX_LINE_BYTES: usize = 1 << 24;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Head {
    format: String,
    tip: Tip,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes: Option<String>,
}

/// Error importing a state export.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum ImportError {
    #[error("line {line} is not a valid `{FORMAT}` header: {reason}")]
    Head { line: u64, reason: String },
    #[error("line {line} is invalid: {reason}")]
    Line { line: u64, reason: LineError },
    #[error("line {line} is out of order; keys must be unique and ascending")]
    Order { line: u64 },
    #[error("the records have state root {found}, but the export header says {expected}")]
    Root { found: Hash, expected: Hash },
    #[error("cannot rebuild the state")]
    State(#[from] StateError),
}

/// The reason why a record line of an export is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum LineError {
    #[error("the line is {bytes} bytes, the limit is {MAX_LINE_BYTES}")]
    TooLong { bytes: usize },
    #[error("{reason}")]
    Json { reason: String },
    #[error("invalid key: {reason}")]
    Key { reason: String },
    #[error("the key is outside the exported key ranges")]
    KeyOutOfRange,
    #[error("invalid `bytes` field: {reason}")]
    Bytes { reason: String },
    #[error("records under this key have no JSON form")]
    NoJsonForm,
    #[error("the key requires a record of kind {expected}")]
    WrongKind { expected: &'static str },
    #[error("invalid record: {reason}")]
    Record { reason: String },
    #[error("both `record` and `bytes` are set")]
    RecordAndBytes,
    #[error("{NOT_CANONICAL}")]
    NotCanonical,
}

/// The exported key prefixes, in order. They cover the records under the state root and the peaks
/// of the block MMR.
const DOMAINS: [&[u8]; 6] = [
    &[keyspace::ACCOUNTS],
    &[keyspace::CHAIN],
    &[keyspace::ESCROWS],
    &[keyspace::GOVERNANCE],
    keyspace::BLOCK_PEAKS,
    &[keyspace::TOPOLOGY],
];

/// Exports the state by calling `each` for every line, without a line terminator.
pub fn export(state: &dyn StateRead, mut each: impl FnMut(String)) -> Result<(), StateError> {
    each(text(&Head {
        format: FORMAT.into(),
        tip: query::tip(state)?,
    })?);
    for domain in DOMAINS {
        let mut from = Vec::new();
        loop {
            let page = state.scan(domain, &from, PAGE)?;
            for (key, value) in &page {
                each(text(&line(key, value))?);
            }
            match page.into_iter().next_back() {
                Some((last, _)) => {
                    from = last;
                    from.push(0);
                }
                None => break,
            }
        }
    }
    Ok(())
}

/// Rebuilds a state from an export and returns all entries to write. The state root must match the
/// header line. The caller must check that root against a certificate.
///
/// # Errors
/// Fails if the export is malformed or its records have a different root.
pub fn import<'a>(lines: impl IntoIterator<Item = &'a str>) -> Result<ChangeSet, ImportError> {
    let mut lines = lines.into_iter();
    let mut importer = Importer::begin(1, lines.next().unwrap_or_default())?;
    for line in lines {
        importer.take(line)?;
    }
    importer.finish()
}

fn text<T: Serialize>(value: &T) -> Result<String, StateError> {
    serde_json::to_string(value)
        .map_err(|error| StateError::Storage(format!("cannot serialise an export line: {error}")))
}

/// Returns the kind and JSON form of the record under a key, or `None` if it has no JSON form.
pub fn record(key: &[u8], value: &[u8]) -> Option<(&'static str, Value)> {
    let form = form_of(key)?;
    Some((form.kind, (form.to_json)(key, value)?))
}

fn line(key: &[u8], value: &[u8]) -> Line {
    let name = hex::encode(key);
    let bytes = || Line {
        key: name.clone(),
        kind: None,
        record: None,
        bytes: Some(hex::encode(value)),
    };
    let Some(form) = form_of(key) else {
        return bytes();
    };

    // Use JSON only if it round-trips to exactly these bytes.
    match (form.to_json)(key, value)
        .filter(|record| (form.to_bytes)(record.clone()).as_deref() == Ok(value))
    {
        Some(record) => Line {
            key: name,
            kind: Some(form.kind.into()),
            record: Some(record),
            bytes: None,
        },
        None => bytes(),
    }
}

fn entry(line: &str) -> Result<Entry, LineError> {
    if line.len() > MAX_LINE_BYTES {
        return Err(LineError::TooLong { bytes: line.len() });
    }
    let read: Line = serde_json::from_str(line).map_err(|error| LineError::Json {
        reason: error.to_string(),
    })?;

    let key = hex::decode(&read.key).map_err(|error| LineError::Key {
        reason: error.to_string(),
    })?;
    let is_stray_peaks_key = key.starts_with(keyspace::BLOCK_PEAKS) && key != keyspace::BLOCK_PEAKS;
    if is_stray_peaks_key || !DOMAINS.iter().any(|domain| key.starts_with(domain)) {
        return Err(LineError::KeyOutOfRange);
    }

    let value = match (read.record, read.bytes) {
        (None, Some(bytes)) => hex::decode(bytes).map_err(|error| LineError::Bytes {
            reason: error.to_string(),
        })?,
        (record, None) => {
            let form = form_of(&key).ok_or(LineError::NoJsonForm)?;
            if read.kind.as_deref() != Some(form.kind) {
                return Err(LineError::WrongKind {
                    expected: form.kind,
                });
            }
            (form.to_bytes)(record.unwrap_or(Value::Null))?
        }
        _ => return Err(LineError::RecordAndBytes),
    };

    // Reject non-canonical lines, so that each state has exactly one valid export.
    if text(&self::line(&key, &value)).as_deref() != Ok(line) {
        return Err(LineError::NotCanonical);
    }
    Ok((key, value))
}

/// JSON conversion for the records under one key prefix.
struct Form {
    prefix: &'static [u8],
    kind: &'static str,
    to_json: fn(&[u8], &[u8]) -> Option<Value>,
    to_bytes: fn(Value) -> Result<Vec<u8>, LineError>,
}

fn to_json<T: BorshDeserialize + Serialize>(key: &[u8], value: &[u8]) -> Option<Value> {
    serde_json::to_value(decode_record::<T>(key, value).ok()?).ok()
}

fn to_bytes<T: BorshSerialize + DeserializeOwned>(record: Value) -> Result<Vec<u8>, LineError> {
    let record: T = serde_json::from_value(record).map_err(|error| LineError::Record {
        reason: error.to_string(),
    })?;
    Ok(encode(&record))
}

macro_rules! forms {
    ($($prefix:expr => $kind:literal: $record:ty,)*) => {
        const FORMS: &[Form] = &[$(
            Form { prefix: $prefix, kind: $kind, to_json: to_json::<$record>, to_bytes: to_bytes::<$record> },
        )*];
    };
}

forms! {
    &[keyspace::ACCOUNTS] => "account": Account,
    &[keyspace::ESCROWS] => "escrow": Escrow,
    keyspace::GLOBALS => "globals": Globals,
    keyspace::VALIDATORS => "validators": ValidatorSet,
    keyspace::EPOCH => "epoch": Epoch,
    keyspace::NEXT_VALIDATORS => "next_validators": ValidatorSet,
    PendingSeats::KEY => "pending_seats": PendingSeats,
    Standbys::KEY => "standbys": Standbys,
    keyspace::CONTEXT => "context": ChainContext,
    keyspace::REGIONS => "regions": Regions,
    keyspace::BASE_FEE => "base_fee": BaseFee,
    StateExcess::KEY => "state_excess": StateExcess,
    keyspace::LEAP_TOTAL => "leap_total": LeapTotal,
    keyspace::PAUSES => "pause": Hash,
    StreamRecord::PREFIX => "stream": StreamRecord,
    MandateRecord::PREFIX => "mandate": MandateRecord,
    mandate_record::CLOSED_DAY_PREFIX => "closed_mandate_day": (),
    SectorAttestationRecord::PREFIX => "anchor": SectorAttestationRecord,
    EmergencyRecord::PREFIX => "emergency": EmergencyRecord,
    BondRecord::PREFIX => "bond": BondRecord,
    EpochRecord::PREFIX => "epoch_validators": EpochRecord,
    JailRecord::PREFIX => "jail": JailRecord,
    DeclarationRecord::PREFIX => "declaration": DeclarationRecord,
    IntensityRecord::PREFIX => "intensity": IntensityRecord,
    CreditRecord::PREFIX => "credits": CreditRecord,
    CreditTotals::KEY => "credit_totals": CreditTotals,
    keyspace::DUE => "due": (),
    Sponsorship::PREFIX => "sponsorship": Sponsorship,
    DividendRecord::PREFIX => "dividend": DividendRecord,
    Listing::PREFIX => "listing": Listing,
    crate::features::market::model_name::PREFIX => "model_name": crate::types::Hash,
    Purchase::PREFIX => "purchase": Purchase,
    Award::PREFIX => "award": Award,
    AwardPeriod::KEY => "award_period": AwardPeriod,
    PURPOSES => "attested_purpose": crate::types::TimeMs,
    GrantRecord::PREFIX => "grant": GrantRecord,
    GrantPeriod::KEY => "grant_period": GrantPeriod,
    FaucetRecord::PREFIX => "faucet_claim": FaucetRecord,
    FaucetPeriod::KEY => "faucet_period": FaucetPeriod,
    keyspace::KIND => "network_kind": NetworkKind,
    InvitationRecord::PREFIX => "invitation": InvitationRecord,
    MemberRecord::PREFIX => "member": MemberRecord,
    Usage::PREFIX => "usage": Usage,
    b"tT" => "departed_node": NodeRecord,
    b"tR" => "removed_member": crate::types::NodeId,
    ProtocolRecord::KEY => "protocol": ProtocolRecord,
    keyspace::PARAMETERS => "parameters": Parameters,
    keyspace::OPERATORS => "operators": Operators,
    Proposal::PREFIX => "proposal": Proposal,
    VoteRecord::PREFIX => "vote": VoteRecord,
    Proposal::UNSETTLED => "unsettled_proposal": (crate::types::ProposalId, crate::types::Height),
    Count::PREFIX => "count": Count,
    Finding::PREFIX => "finding": Finding,
    Delegations::PREFIX => "delegations": Delegations,
    Delegations::DELEGATORS => "delegator": crate::types::TimeMs,
    TermRecord::ROLES => "role": TermRecord,
    TermRecord::VALIDATORS => "validator_term": TermRecord,
    Constitution::KEY => "constitution": Constitution,
    Spending::KEY => "treasury_spending": Spending,
    CanaryRecord::RUNNING => "running_canary": CanaryRecord,
    CanaryRecord::DECIDED => "decided_canary": CanaryRecord,
    FreezeRecord::PREFIX => "freezes": Vec<FreezeRecord>,
    FreezeBar::PREFIX => "freeze_bar": FreezeBar,
    Suspension::PREFIX => "guardian_suspension": Suspension,
    Denial::PREFIX => "denial": Denial,
    NodeRecord::PREFIX => "node": NodeRecord,
    RetiredHostKeys::PREFIX => "retired_host_keys": RetiredHostKeys,
    index::HARDWARE => "hardware": Hardware,
    index::ZONE => "zone": Zone,
    index::PROFILES => "profile": crate::operation::NodeProfile,
    index::NODE_OF_NAME => "node_name": crate::types::NodeId,
    index::JOIN_TIMES => "join_time": crate::types::TimeMs,
    index::VOLUNTEERS => "volunteer": crate::types::NodeId,
    index::DEMOTIONS => "demotion": (crate::types::NodeId, u64),
    LostSectorRecord::PREFIX => "lost_sector": LostSectorRecord,
    AgentRecord::PREFIX => "agent": AgentRecord,
    SectorRecord::PREFIX => "sector": SectorRecord,
    ClusterRecord::PREFIX => "cluster": ClusterRecord,
}

/// Looks up the conversion by key prefix: one byte for accounts and escrows, two for all other
/// records.
fn form_of(key: &[u8]) -> Option<&'static Form> {
    FORMS.iter().find(|form| key.starts_with(form.prefix))
}
