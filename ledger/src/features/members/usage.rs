//! Work and carbon per member. Tasks are free in a private mesh, so these totals replace the bills.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::carbon::Footprint;
use crate::features::escrow::TaskReport;
use crate::state::keyspace::key;
use crate::types::AccountId;
use crate::working::{ExecError, WorkingState};

/// The work of one member since it joined. A part that a member runs for itself counts on both
/// sides.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(rename = "MemberUsage")]
pub struct Usage {
    /// The parts that ran on this member's machine.
    pub hosted: WorkTotals,
    /// The parts of this member's tasks.
    pub requested: WorkTotals,
    /// The number of the last batch of free work that this member recorded, or 0.
    pub last_batch: u64,
}

/// Totals over task parts. Sums saturate instead of overflowing.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct WorkTotals {
    pub parts: u64,
    pub fuel: u64,
    /// CPU time of free parts in microseconds, where the host measured it.
    pub cpu_us: u64,
    /// Energy in millijoules, estimated from fuel or tokens, or reported for native jobs.
    pub energy_mj: u64,
    /// Footprint in micrograms of CO2e.
    pub carbon_ug: u64,
}

impl Usage {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cI";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

impl WorkTotals {
    pub(crate) const fn of_part(report: &TaskReport, footprint: &Footprint) -> Self {
        Self {
            parts: report.runs as u64,
            fuel: report.fuel,
            cpu_us: 0,
            energy_mj: footprint.energy_mj,
            carbon_ug: footprint.carbon_ug,
        }
    }

    /// Adds `other` to these totals.
    pub const fn add(&mut self, other: &Self) {
        self.parts = self.parts.saturating_add(other.parts);
        self.fuel = self.fuel.saturating_add(other.fuel);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.energy_mj = self.energy_mj.saturating_add(other.energy_mj);
        self.carbon_ug = self.carbon_ug.saturating_add(other.carbon_ug);
    }
}

impl WorkingState<'_> {
    /// Adds work to the usage of its requester and its host. Does nothing on a public network.
    pub(crate) fn count_usage(
        &mut self,
        requester: &AccountId,
        host: &AccountId,
        work: &WorkTotals,
    ) -> Result<(), ExecError> {
        if !self.kind().is_membership_closed() {
            return Ok(());
        }
        for (account, is_host) in [(requester, false), (host, true)] {
            let mut usage: Usage = self.read(&Usage::key(account))?.unwrap_or_default();
            let totals = if is_host {
                &mut usage.hosted
            } else {
                &mut usage.requested
            };
            totals.add(work);
            self.write(Usage::key(account), &usage);
        }
        Ok(())
    }
}
