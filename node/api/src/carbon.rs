//! `/v1/carbon`: carbon footprints, grid intensities, carbon credits and emergencies.

use mesh30k_ledger::features::accounts::DeclarationRecord;
use mesh30k_ledger::features::carbon::{CreditTotals, RetirementRecord, SavingRecord};
use mesh30k_ledger::features::quota::QuotaDraw;
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::operation::HardwareRecord;
use mesh30k_ledger::query::{IntensityInForce, IntensityPoint, UseRow};
use mesh30k_ledger::records::Totals;
use mesh30k_ledger::types::{AccountId, EscrowId, Height, NodeId, Region, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/carbon/report`: totals over a range of final blocks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CarbonPage {
    /// First block of the range.
    pub from: Height,
    /// First block after the range. Equals `from` if the range is empty.
    pub next: Height,
    /// Height of the node's last final block. The range includes that block if `next` is greater than `tip`.
    pub tip: Height,
    /// Block time of `tip`.
    pub time: TimeMs,
    /// Number of blocks in the range that are missing on this node. The totals exclude their payments.
    pub missing_blocks: u64,
    /// Usage and payment totals.
    pub uses: Vec<UseRow>,
    /// Carbon intensities set by oracles, per hour.
    pub intensities: Vec<IntensityPoint>,
    /// Balances of the treasury, the access fund and the carbon pool at genesis.
    pub opening: GenesisPools,
    /// Breakdown of the FTNS supply after block `tip`.
    pub totals: Totals,
}

/// Response of `GET /v1/carbon/intensity`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IntensityAnswer {
    /// Block time at which the values apply.
    pub time: TimeMs,
    /// Effective carbon intensity per region.
    pub regions: Vec<IntensityInForce>,
    /// Countries that have at least one node.
    pub hosts: Vec<Region>,
    /// Source of the default intensity table.
    pub table_source: String,
    /// State of this node's local carbon intensity source. Absent if none is configured.
    pub local: Option<LocalIntensity>,
}

/// The state of a node's local carbon intensity source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LocalIntensity {
    /// File path or URL of the source.
    pub source: String,
    /// Grid zone to read.
    pub zone: String,
    /// Carbon intensity in milligrams of CO2e per kilowatt-hour. Absent if there is no fresh reading.
    pub mg_per_kwh: Option<u64>,
    /// Timestamp of the last reading.
    pub measured_at: Option<TimeMs>,
    /// True if the source marks the reading as an estimate.
    pub is_estimated: bool,
    /// Reason for falling back to the ledger's value. Absent while this source is in use.
    pub fallback: Option<String>,
    /// Number of failed reads since the node started.
    pub failures: u64,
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
    /// Median of the oracle reports for each region, including stale medians.
    pub medians: Vec<MedianRow>,
}

/// Carbon credits of one account.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CreditRow {
    pub account: AccountId,
    /// Transferable credits, in micrograms of CO2e.
    pub held_ug: u64,
    /// Permanently retired credits, in micrograms of CO2e.
    pub retired_ug: u64,
}

/// Oracle reports of one region's carbon intensity.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MedianRow {
    pub region: Region,
    /// Latest median, in milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    /// Time at which the median was computed. Absent until enough oracles have reported.
    pub updated_at: Option<TimeMs>,
    /// True if the median is recent enough to be used.
    pub is_fresh: bool,
    /// Latest report of each oracle, in milligrams of CO2e per kilowatt-hour.
    pub reports: Vec<u64>,
}

/// Response of `GET /v1/carbon/workers/{node}`: a node's hardware and its owner's obligation to retire credits.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkerAnswer {
    pub node: NodeId,
    /// Account that owns the node and must retire the credits.
    pub account: AccountId,
    /// Region of the node's electricity grid.
    pub region: Region,
    /// Attested renewable share, in parts per million.
    pub renewable_ppm: u32,
    /// Target renewable share, in parts per million. A node that meets it owes no credits.
    pub target_ppm: u64,
    /// Declared hardware.
    pub hardware: Option<HardwareRecord>,
    /// The owner's obligation to retire carbon credits, as of the last block's time.
    pub obligation: RetirementRecord,
    /// End of the current period. Credits owed for the period become due at this time.
    pub period_ends: TimeMs,
    /// Price of uncovered emissions, in uFTNS per gram. Emissions are covered by retired credits or renewable energy.
    pub uftns_per_g: u64,
    /// Credits that the owner holds, in micrograms of CO2e.
    pub held_ug: u64,
    /// Total credits that the owner has retired, in micrograms of CO2e.
    pub retired_ug: u64,
}

/// One row of `GET /v1/carbon/emergencies`: one kind of emergency in one region.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EmergencyRow {
    pub region: Region,
    /// Kind of emergency, such as `flood`.
    pub kind: String,
    /// End of the emergency. Absent if the emergency is not active.
    pub until: Option<TimeMs>,
    /// Number of pending signals.
    pub signals: u64,
    /// Number of signals required.
    pub needed: u64,
    /// Pending signals, sorted by account id.
    #[serde(default)]
    pub waiting: Vec<SignalRow>,
    /// Outstanding compute quota borrowed by tasks in this region for the emergency.
    #[serde(default)]
    pub draws: Vec<DrawRow>,
}

/// A pending emergency signal from an oracle or guardian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignalRow {
    pub account: AccountId,
    /// Requested end of the emergency. Absent if the signal asks to lift the emergency.
    pub until: Option<TimeMs>,
    /// Time at which the signal was sent.
    pub at: TimeMs,
}

/// Compute quota borrowed by one task from less urgent tasks during an emergency.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrawRow {
    /// The task's escrow.
    pub escrow: EscrowId,
    /// The lenders and the amount borrowed from each.
    pub draw: QuotaDraw,
}

/// Response of `GET /v1/carbon/declarations/{account}`: an account's attested and pending declarations.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeclarationsAnswer {
    pub account: AccountId,
    /// The account's attested region.
    pub region: Option<Region>,
    /// True if that region is on the access list.
    pub has_access: bool,
    /// The account's node, if it has one.
    pub node: Option<NodeId>,
    /// The node's effective renewable share, in parts per million.
    pub renewable_ppm: Option<u32>,
    /// Declarations that are still waiting for attestations.
    pub waiting: Vec<DeclarationRecord>,
    /// Number of attestations required.
    pub needed: u64,
}

/// Response of `GET /v1/carbon/savings`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SavingsAnswer {
    /// Number of reviewer attestations required.
    pub needed: u64,
    /// Claimed savings, sorted by evidence hash.
    pub savings: Vec<SavingRecord>,
    /// True if `savings` may be truncated.
    pub is_truncated: bool,
}
