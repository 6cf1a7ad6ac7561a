//! Recording the free work of a private mesh, which has no escrow, after it was done.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Usage, WorkTotals};
use crate::features::carbon::report_intensity::MAX_INTENSITY_MG_PER_KWH;
use crate::features::carbon::{Footprint, counted_energy_mj};
use crate::features::escrow::EnergyMethod;
use crate::features::market::revenue::pay_model_calls;
use crate::features::topology::{NodeRecord, index};
use crate::rejection::{Field, Rejection, within};
use crate::types::{AgentId, Hash, NodeId, Purpose, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Adds a batch of parts that one host ran for the sender to the usage of both, and to the carbon
/// report. The ledger cannot check the figures, so only a private mesh accepts them.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct RecordFreeWork {
    /// The number of this batch. It must exceed the sender's last one, so a batch that is sent
    /// again counts once.
    pub batch: u64,
    /// The node that ran the parts. It may be the sender's own, or a temporary member that has
    /// left.
    pub host: NodeId,
    /// The agent that did the work, or 0 if the node hosts none.
    pub agent: AgentId,
    pub purpose: Purpose,
    /// The method used to determine the energy use.
    pub method: EnergyMethod,
    /// Number of parts.
    pub parts: u64,
    /// Total fuel.
    pub fuel: u64,
    /// Total tokens.
    pub tokens: u64,
    /// Total CPU time in microseconds. Only native jobs have it.
    pub cpu_us: u64,
    /// Total wall time in microseconds.
    pub wall_us: u64,
    /// Total energy in millijoules, as the host measured or estimated it. It determines the
    /// emissions of native jobs and models.
    pub energy_mj: u64,
    /// The host's live reading of its grid's intensity in mg/kWh, if it has a feed.
    pub intensity_mg_per_kwh: Option<u64>,
    /// The listing of the model that has answered. Each part counts as one of its runs.
    pub model: Option<Hash>,
    /// The emissions of verification runs, retries and hedged parts, in micrograms of CO2e. Only
    /// the carbon report uses it.
    pub extra_ug: u64,
    /// The member that submitted the work through the sender. The work counts for it instead,
    /// unless it was removed.
    pub submitter: Option<NodeId>,
}

/// A batch of free work was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("free work on node {host} recorded; parts: {parts}")]
pub struct FreeWorkRecorded {
    pub host: NodeId,
    pub parts: u64,
    pub footprint: Footprint,
}

impl RecordFreeWork {
    /// Maximum number of parts in a batch.
    pub const PARTS_MAX: u64 = 1_000_000;
    /// Maximum mean CPU time of a batch's parts, in microseconds: 1,024 cores for 30 days.
    pub const PART_CPU_US_MAX: u64 = 1_024 * 30 * 86_400 * 1_000_000;
    /// Maximum reading of a grid's intensity, in mg/kWh.
    pub const MG_PER_KWH_MAX: u64 = MAX_INTENSITY_MG_PER_KWH;

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<FreeWorkRecorded, ExecError> {
        let sender = working.must_be_member(&call.account)?.account;
        let Self {
            batch,
            parts,
            fuel,
            tokens,
            cpu_us,
            intensity_mg_per_kwh: reading,
            ..
        } = *self;

        let usage: Usage = working.read(&Usage::key(&sender))?.unwrap_or_default();
        within(
            Field::Batch,
            batch,
            usage.last_batch.saturating_add(1),
            u64::MAX - 1,
        )?;
        within(Field::Parts, parts, 1, Self::PARTS_MAX)?;
        within(
            Field::CpuTime,
            cpu_us,
            0,
            parts.saturating_mul(Self::PART_CPU_US_MAX),
        )?;
        within(
            Field::Intensity,
            reading.unwrap_or(0),
            0,
            Self::MG_PER_KWH_MAX,
        )?;

        let host: NodeRecord = match working.read(&NodeRecord::key(self.host))? {
            Some(host) => host,
            None => working
                .read(&index::departed(self.host))?
                .ok_or(Rejection::UnknownNode(self.host))?,
        };
        let submitter: Option<NodeRecord> = match self.submitter {
            Some(node) => working.read(&NodeRecord::key(node))?,
            None => None,
        };
        let requester = submitter.map_or(sender, |node| node.account);

        let energy_mj = counted_energy_mj(fuel, tokens, cpu_us, (self.energy_mj, self.method));
        let footprint =
            working.footprint(energy_mj, (&host, reading), &requester, &working.regions()?)?;
        let work = WorkTotals {
            parts,
            fuel,
            cpu_us,
            energy_mj,
            carbon_ug: footprint.carbon_ug,
        };

        working.write(
            Usage::key(&sender),
            &Usage {
                last_batch: batch,
                ..usage
            },
        );
        working.count_usage(&requester, &host.account, &work)?;
        if let Some(listing) = &self.model {
            pay_model_calls(working, listing, parts, &host.account, Uftns::ZERO)?;
        }

        Ok(FreeWorkRecorded {
            host: host.id,
            parts,
            footprint,
        })
    }
}
