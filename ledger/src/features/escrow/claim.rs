//! Payment without the requester: a worker claims a part; what is not disputed in the window is paid, what is disputed is ruled on
//! by three reviewers drawn by lot.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::own::own_escrow;
use super::release::{check_part, check_receipt, settle_part};
use super::{ClaimRecord, ClaimStatus, Claimed, Escrow, EscrowStatus, TaskReceipt};
use crate::features::governance::ElectedRole;
use crate::features::market::order::settle_delivery;
use crate::features::pricing::Price;
use crate::features::reputation;
use crate::features::staking::slash::penalize;
use crate::features::staking::{BondRecord, StakeRole};
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Missing, Owned, Rejection};
use crate::state::decode_record;
use crate::types::{AccountId, EscrowId, Hash, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Reviewers of a panel.
pub const PANEL: usize = 3;
/// Rulings that decide.
pub const MAJORITY: usize = 2;
/// While everything is frozen, what is due is looked at again after so long.
const FROZEN_RETRY_MS: u64 = 1_000;
/// Claims of one escrow looked at when its deadline comes: as many as it can have parts.
const MAX_CLAIMS: usize = crate::features::escrow::MAX_PARTS as usize;

/// Claims payment for a finished task part. The sender must be its host, with a host bond of at least the part's price
/// / audit rate.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ClaimPart {
    pub escrow: EscrowId,
    /// The receipt, which records the work, the agent and host, and the energy and carbon used.
    pub receipt: TaskReceipt,
}

/// Disputes a claim within its challenge window. The sender must be the escrow's opener, and posts a bond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DisputeClaim {
    pub escrow: EscrowId,
    pub part: u32,
}

/// Submits a panel member's ruling on a disputed claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RuleClaim {
    pub escrow: EscrowId,
    pub part: u32,
    /// Whether to pay the worker.
    pub pay: bool,
}

/// Payment for a task part was claimed.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("part {part} of escrow {escrow} claimed, paid at {ends} unless disputed")]
pub struct PartClaimed {
    pub escrow: EscrowId,
    pub part: u32,
    /// End of the challenge window.
    pub ends: TimeMs,
}

/// A claim was disputed.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("claim on part {part} of escrow {escrow} disputed with a bond of {bond}")]
pub struct ClaimDisputed {
    pub escrow: EscrowId,
    pub part: u32,
    /// The bond that the opener posted.
    pub bond: Uftns,
}

/// A panel member ruled on a claim.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "ruled on part {part} of escrow {escrow} for the {}{}",
    if *pay { "worker" } else { "opener" },
    if *decided { ", which decides it" } else { "" }
)]
pub struct ClaimRuled {
    pub escrow: EscrowId,
    pub part: u32,
    /// Whether the ruling favours the worker.
    pub pay: bool,
    /// Whether this ruling decided the dispute.
    pub decided: bool,
    /// The price breakdown, if this ruling triggered the payment.
    pub price: Option<Price>,
}

impl ClaimPart {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<PartClaimed, ExecError> {
        let report = &self.receipt.report;
        let escrow: Escrow = working.read(&Escrow::key(&self.escrow))?.ok_or(Rejection::UnknownEscrow(self.escrow))?;
        check_part(working, &escrow, self.escrow, report)?;
        if working.get(&ClaimRecord::key(&self.escrow, report.part))?.is_some() {
            return Err(Rejection::AlreadyDone(Done::PartClaimed).into());
        }
        let host = check_receipt(working, &self.escrow, escrow.capability, &self.receipt)?;
        if host.account != call.account {
            return Err(Rejection::NotOwner { what: Owned::ReceiptHost, owner: host.account }.into());
        }
        let ends = file_claim(working, &self.escrow, &escrow, &call.account, Claimed::Part(*report))?;
        Ok(PartClaimed { escrow: self.escrow, part: report.part, ends })
    }
}

/// Files a claim of a worker who answers for it; gives the end of its window.
pub(crate) fn file_claim(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    escrow: &Escrow,
    worker: &AccountId,
    claimed: Claimed,
) -> Result<TimeMs, ExecError> {
    let part = claimed.part();
    let key = ClaimRecord::key(id, part);
    if working.get(&key)?.is_some() {
        return Err(Rejection::AlreadyDone(Done::PartClaimed).into());
    }
    check_bond(working, escrow, worker)?;
    let ends = working.now.plus_ms(working.parameter(Parameter::ChallengeMs));
    // A dispute on the last day must still be ruled on before the escrow closes.
    let (ruled, frozen_ms) =
        (ends.plus_ms(working.parameter(Parameter::RulingMs)), working.globals().frozen_ms_at(working.now));
    let latest = escrow.effective_deadline(frozen_ms);
    if ruled > latest {
        return Err(Rejection::DeadlineTooFar { deadline: ruled, latest }.into());
    }
    let record = ClaimRecord {
        worker: *worker,
        claimed,
        ends,
        frozen_ms,
        status: ClaimStatus::Open,
        bond: Uftns::ZERO,
        panel: Vec::new(),
        for_worker: Vec::new(),
        for_opener: Vec::new(),
    };
    working.write(key, &record);
    working.schedule(ends, &Due::ClaimEnds(*id, part));
    Ok(ends)
}

fn check_bond(working: &WorkingState<'_>, escrow: &Escrow, host: &AccountId) -> Result<(), ExecError> {
    let needed = escrow.claim_bond(working.parameter(Parameter::AuditPpm));
    let record: BondRecord = working.read(&BondRecord::key(host))?.unwrap_or_default();
    let bonded = record.bonded.get(&StakeRole::Host).copied().unwrap_or_default();
    if bonded < needed {
        return Err(Rejection::BondTooSmall { role: StakeRole::Host, needed, bonded }.into());
    }
    Ok(())
}

fn claim(working: &WorkingState<'_>, escrow: &EscrowId, part: u32) -> Result<ClaimRecord, ExecError> {
    let unknown = Rejection::Unknown(Missing::Claim { escrow: *escrow, part });
    Ok(working.read(&ClaimRecord::key(escrow, part))?.ok_or(unknown)?)
}

impl DisputeClaim {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ClaimDisputed, ExecError> {
        let escrow = own_escrow(working, call, &self.escrow)?;
        let mut record = claim(working, &self.escrow, self.part)?;
        if record.status != ClaimStatus::Open {
            return Err(Rejection::AlreadyDone(Done::ClaimDisputed).into());
        }
        let deadline = record.effective_end(working.globals().frozen_ms_at(working.now));
        if deadline < working.now {
            return Err(Rejection::DeadlinePassed { deadline, time: working.now }.into());
        }
        record.bond = Uftns(working.parameter(Parameter::DisputeBond));
        working.lock(&call.account, record.bond)?;
        record.status = ClaimStatus::Disputed;
        record.frozen_ms = working.globals().frozen_ms_at(working.now);
        // A ruling time that was raised meanwhile does not outlast the escrow.
        let ruled = working.now.plus_ms(working.parameter(Parameter::RulingMs));
        record.ends = ruled.min(escrow.effective_deadline(record.frozen_ms));
        // The next block draws the panel from this block's hash, which was unknown when the claim was filed.
        working.schedule(working.now.plus_ms(1), &Due::DrawPanel(self.escrow, self.part));
        working.schedule(record.ends, &Due::ClaimEnds(self.escrow, self.part));
        let bond = record.bond;
        working.write(ClaimRecord::key(&self.escrow, self.part), &record);
        Ok(ClaimDisputed { escrow: self.escrow, part: self.part, bond })
    }
}

impl RuleClaim {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ClaimRuled, ExecError> {
        let mut record = claim(working, &self.escrow, self.part)?;
        if record.status != ClaimStatus::Disputed {
            return Err(Rejection::AlreadyDone(Done::DisputeClosed).into());
        }
        if !record.panel.contains(&call.account) {
            return Err(Rejection::NotDrawn(call.account).into());
        }
        if record.for_worker.contains(&call.account) || record.for_opener.contains(&call.account) {
            return Err(Rejection::AlreadyDone(Done::RulingGiven).into());
        }
        let side = if self.pay { &mut record.for_worker } else { &mut record.for_opener };
        side.push(call.account);
        let decided = side.len() >= MAJORITY;
        let mut price = None;
        if !decided {
            working.write(ClaimRecord::key(&self.escrow, self.part), &record);
        } else if self.pay {
            price = pay(working, &self.escrow, self.part, record)?;
        } else {
            refuse(working, &self.escrow, self.part, record, true)?;
        }
        Ok(ClaimRuled { escrow: self.escrow, part: self.part, pay: self.pay, decided, price })
    }
}

/// Draws the panel: reviewers in office but opener and worker, by lot from the hash of the block before.
pub(crate) fn draw_panel(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    part: u32,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let mut record = claim(working, id, part)?;
    if record.status != ClaimStatus::Disputed || !record.panel.is_empty() {
        return Ok(());
    }
    let escrow: Escrow = working.must_read(&Escrow::key(id))?;
    let mut pool = working.holders(ElectedRole::Reviewer)?;
    pool.retain(|reviewer| *reviewer != escrow.opener && *reviewer != record.worker);
    for seat in 0..PANEL {
        let lot = Hash::derive(
            "mesh30k panel lot v1",
            &[&working.tip.block.0, &id.0, &part.to_le_bytes(), &(seat as u64).to_le_bytes()],
        );
        let (number, _) = lot.0.split_first_chunk::<8>().unwrap_or((&[0; 8], &[]));
        let drawn = u64::from_le_bytes(*number).checked_rem(pool.len() as u64).and_then(|at| usize::try_from(at).ok());
        let Some(drawn) = drawn else { break };
        record.panel.push(pool.swap_remove(drawn));
    }
    events.push(DueEvent::PanelDrawn { escrow: *id, part, panel: record.panel.clone() });
    working.write(ClaimRecord::key(id, part), &record);
    Ok(())
}

/// Ends a claim's current phase. An undisputed claim is paid. An undecided dispute lapses unpaid, and the opener's bond
/// is refunded.
pub(crate) fn end(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    part: u32,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let record = claim(working, id, part)?;
    if !record.is_open() {
        return Ok(());
    }
    let globals = working.globals();
    let ends = record.effective_end(globals.frozen_ms_at(working.now));
    if globals.frozen_since.is_some() {
        working.schedule(working.now.plus_ms(FROZEN_RETRY_MS), &Due::ClaimEnds(*id, part));
        return Ok(());
    }
    if ends > working.now {
        // Put off by a freeze, or the window of a claim that was disputed meanwhile.
        working.schedule(ends, &Due::ClaimEnds(*id, part));
        return Ok(());
    }
    let worker = record.worker;
    if record.status == ClaimStatus::Open {
        let price = pay(working, id, part, record)?;
        events.push(DueEvent::ClaimPaid { escrow: *id, part, worker, price });
    } else {
        refuse(working, id, part, record, false)?;
        events.push(DueEvent::ClaimLapsed { escrow: *id, part });
    }
    Ok(())
}

/// Decides every claim of an escrow whose deadline has come, before the rest goes back.
pub(crate) fn end_all(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let prefix = ClaimRecord::keys_of(id);
    let mut parts = Vec::new();
    for (key, value) in working.scan(&prefix, MAX_CLAIMS)? {
        let record: ClaimRecord = decode_record(&key, &value)?;
        if record.is_open() {
            parts.push(record.claimed.part());
        }
    }
    for part in parts {
        end(working, id, part, events)?;
    }
    Ok(())
}

/// Pays the part, unless the opener did so meanwhile; the bond of a dispute that was lost goes to the worker.
fn pay(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    part: u32,
    mut record: ClaimRecord,
) -> Result<Option<Price>, ExecError> {
    let bond = std::mem::take(&mut record.bond);
    working.unlock(&record.worker, bond)?;
    record.status = ClaimStatus::Paid;
    let escrow: Escrow = working.must_read(&Escrow::key(id))?;
    let mut price = None;
    if escrow.status == EscrowStatus::Open && !escrow.is_released(part) {
        price = Some(match &record.claimed {
            Claimed::Part(report) => settle_part(working, id, escrow, report, &record.worker)?.0,
            Claimed::Delivery(_) => settle_delivery(working, id, escrow)?,
        });
    }
    working.write(ClaimRecord::key(id, part), &record);
    Ok(price)
}

/// Leaves the part to the opener. A claim that reviewers refused was a false receipt: it costs the worker's bond.
fn refuse(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    part: u32,
    mut record: ClaimRecord,
    proven: bool,
) -> Result<(), ExecError> {
    let escrow: Escrow = working.must_read(&Escrow::key(id))?;
    let bond = std::mem::take(&mut record.bond);
    working.unlock(&escrow.opener, bond)?;
    record.status = ClaimStatus::Refused;
    working.write(ClaimRecord::key(id, part), &record);
    if proven {
        working.adjust_reputation(&record.worker, reputation::REFUSED, id)?;
        let share = working.parameter(Parameter::SlashPpm);
        // Nothing when others have slashed it to nothing before.
        penalize(working, &record.worker, StakeRole::Host, share, &escrow.opener)?;
    }
    Ok(())
}
