//! Daily pay for hubs, from the treasury.
//!
//! The ledger cannot tell a sector of Sybil nodes from a real one, and voters can agree on any attestation. The pay
//! therefore depends on neither seats nor sectors. It is a fixed amount per day for an account whose region the
//! reviewers have attested, like the access allowance. The ledger cannot verify service: attestations are public, so
//! a single hub can copy those of the other voters.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{NodeRecord, SectorAttestationRecord};
use crate::defence::Defence;
use crate::parameters::Parameter;
use crate::state::keyspace::key;
use crate::types::{AccountId, SectorId, Uftns};
use crate::working::{ExecError, WorkingState};

/// What an account has received for serving as a hub.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct HubPayRecord {
    /// The lifetime total.
    pub total: Uftns,
    /// The first day that can still be paid, in days since 1970.
    pub next_period: u64,
}

impl HubPayRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cH";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// Pays a volunteer for the day before the period `attested`, if its attestation of that day matches the final one.
/// The volunteer must be reachable and online. Returns the amount paid.
pub(super) fn pay(
    working: &mut WorkingState<'_>,
    node: &NodeRecord,
    sector: SectorId,
    attested: u64,
) -> Result<Uftns, ExecError> {
    let Some(period) = attested.checked_sub(1) else { return Ok(Uftns::ZERO) };
    let day: SectorAttestationRecord = working.read(&SectorAttestationRecord::key(period, sector))?.unwrap_or_default();
    let key = HubPayRecord::key(&node.account);
    let before: HubPayRecord = working.read(&key)?.unwrap_or_default();
    let is_due = node.service.is_volunteer
        && node.service.is_reachable
        && !node.service.is_away()
        && period >= before.next_period
        && day.anchored.is_some_and(|heads| day.reports.get(&node.id) == Some(&heads))
        && (working.attested_region(&node.account)?.is_some() || !Defence::AttestedHub.is_on())
        && working.jailed_until(&node.account)?.is_none();
    let treasury = working.globals().totals.treasury;
    let amount = Uftns(working.parameter(Parameter::HubPay)).min(treasury);
    if !is_due || amount.is_zero() {
        return Ok(Uftns::ZERO);
    }
    working.globals_mut().totals.treasury = Uftns(treasury.0.saturating_sub(amount.0));
    working.credit(&node.account, amount)?;
    working.write(key, &HubPayRecord { total: before.total.saturating_add(amount), next_period: attested });
    Ok(amount)
}
