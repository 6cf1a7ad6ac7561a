//! `/v1/carbon`: carbon footprints, declarations and carbon credits.

use mesh30k_ledger::features::accounts::DeclarationRecord;
use mesh30k_ledger::features::carbon::{CreditTotals, Location};
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::query::{ClimateAwards, Use, UseRow};
use mesh30k_ledger::records::Totals;
use mesh30k_ledger::types::{AccountId, Hardware, Height, NodeId, Purpose, Region, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/carbon/report`: totals over a range of final blocks.
///
/// Energy and emissions are estimated from fuel, tokens and hosts' reports of native jobs;
/// uncertain by a factor of 1.5 to 10.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonPage {
    /// First block of the range.
    pub from: Height,
    /// First block after the range. Equals `from` if the range is empty.
    pub next: Height,
    /// Height of the node's last final block. The range includes that block if `next` is greater
    /// than `tip`.
    pub tip: Height,
    /// Block time of `tip`.
    pub time: TimeMs,
    /// Number of blocks in the range that are missing on this node. The totals exclude their
    /// payments.
    pub missing_blocks: u64,
    /// Usage and payment totals.
    pub uses: Vec<UseRow>,
    pub awards: ClimateAwards,
    /// Balances of the treasury and the carbon pool at genesis.
    pub opening: GenesisPools,
    /// Breakdown of the FTNS supply after block `tip`.
    pub totals: Totals,
}

/// The period that a summary covers. It ends now, and is extended to start at a whole hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Period {
    /// The last 24 hours.
    #[default]
    #[serde(rename = "24h")]
    Day,
    /// The last seven days.
    #[serde(rename = "7d")]
    Week,
    /// The time since the genesis.
    #[serde(rename = "all")]
    All,
}

/// Query of `GET /v1/carbon/summary`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SummaryQuery {
    pub period: Period,
    /// Up to 8 accounts, separated by commas. The response lists them first.
    pub accounts: Option<String>,
}

/// Response of `GET /v1/carbon/summary`: what the work of the whole mesh cost and emitted in a
/// period.
///
/// Energy and emissions are estimated from fuel, tokens and hosts' reports of native jobs;
/// uncertain by a factor of 1.5 to 10.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonSummary {
    /// Time of the last final block.
    pub time: TimeMs,
    /// Start of the period, in block time. Absent if it starts at the genesis.
    pub since: Option<TimeMs>,
    /// False while the node is still scanning blocks. Repeat the request to continue the scan.
    pub is_complete: bool,
    /// Number of blocks since the genesis that are missing on this node. The totals exclude their
    /// work.
    pub missing_blocks: u64,
    /// True if there were too many countries, grids or accounts. Their rows then lack some of the
    /// work in `total`.
    pub is_truncated: bool,
    pub total: Use,
    /// Hours with work, oldest first. They go back at most seven days.
    pub hours: Vec<CarbonHour>,
    /// Totals by the requester's country, largest footprint first. An unknown country is `ZZ`.
    pub countries: Vec<CarbonGroup>,
    /// Totals by the task's declared purpose, largest footprint first.
    pub purposes: Vec<CarbonGroup>,
    /// Totals by the host's grid zone, largest footprint first.
    pub grids: Vec<CarbonGroup>,
    /// The accounts that the request names, and then the period's requesters and the accounts of
    /// all nodes, those with the most parts first. At most 100.
    pub accounts: Vec<AccountSummary>,
    /// Number of requesters and nodes that `accounts` omits.
    pub more_accounts: u64,
}

/// The totals of one country, purpose or grid zone.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonGroup {
    pub name: String,
    pub total: Use,
}

/// An account's current funds, and its work in a period.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountSummary {
    pub account: AccountId,
    /// The account's node, if it has one.
    pub node: Option<NodeId>,
    /// Spendable balance.
    pub balance_uftns: Uftns,
    /// Total stake, including stake that is unbonding.
    pub staked_uftns: Uftns,
    /// The parts of the account's tasks. It spent their `total_uftns`.
    pub requested: Use,
    /// The parts that ran on the account's node. It earned their `base_uftns`.
    pub hosted: Use,
}

/// Totals of the whole mesh in one hour.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonHour {
    /// Start of the hour, in block time.
    pub hour: TimeMs,
    pub total: Use,
}

/// Response of `GET /v1/carbon/credits`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CreditsAnswer {
    /// Totals over all credits.
    pub totals: CreditTotals,
    /// Accounts that hold or have retired credits, sorted by account id.
    pub accounts: Vec<CreditRow>,
    /// True if `accounts` is truncated.
    pub is_truncated: bool,
}

/// Carbon credits of one account.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CreditRow {
    pub account: AccountId,
    /// Transferable credits, in micrograms of CO2e.
    pub held_ug: u64,
    /// Permanently retired credits, in micrograms of CO2e.
    pub retired_ug: u64,
    /// The retired credits that have already offset a carbon charge, in micrograms of CO2e.
    pub offset_ug: u64,
}

/// Response of `GET /v1/carbon/accounts/{account}`: an account's declarations and carbon credits.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonAccount {
    /// The account's attested country.
    pub region: Option<Region>,
    /// True if that country is on the access list.
    pub has_access: bool,
    /// Intensity against which the account's savings are computed, in milligrams of CO2e per
    /// kilowatt-hour.
    pub baseline_mg_per_kwh: u64,
    /// The account's node, if it has one.
    pub host: Option<HostDeclarations>,
    /// The purposes that rank above the default.
    pub purposes: Vec<PurposeRow>,
    /// Declarations that are still waiting for attestations.
    pub pending: Vec<DeclarationRecord>,
    /// Number of reviewers that must attest a declaration.
    pub needed: u64,
    pub credits: CreditRow,
}

/// One row of `GET /v1/carbon/declarations`: a declaration that waits for the reviewers. The list has
/// at most 10,000 rows, the newest first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeclarationRow {
    pub account: AccountId,
    pub record: DeclarationRecord,
}

/// The declarations that are in effect for a node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HostDeclarations {
    pub node: NodeId,
    pub location: Location,
    /// Attested share of on-site or contracted renewable energy, in parts per million.
    pub renewable_ppm: u32,
    pub hardware: Option<Hardware>,
}

/// Whether a purpose raises the priority of an account's tasks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PurposeRow {
    pub purpose: Purpose,
    /// True if it does. A private mesh needs no attestation, nor does disaster response in an
    /// emergency.
    pub raises_priority: bool,
    /// Time at which the last attestation expires or expired.
    pub attested_until: Option<TimeMs>,
}

/// Query parameters of `GET /v1/carbon/report`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PageQuery {
    /// Height of the first block.
    pub from: Option<u64>,
    /// Keep separate rows for each task.
    pub per_task: Option<bool>,
}
