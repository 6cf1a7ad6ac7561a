//! Releasing the payment for one part of a task.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::close::{close, credit_opener};
use super::own::managed_open_escrow;
use super::{Escrow, EscrowStatus, TaskReceipt, TaskReport, carbon_ug, task_units};
use crate::features::auction::calibration;
use crate::features::auction::operations::check_winner;
use crate::features::carbon::report_intensity::{in_force, min_accepted_intensity};
use crate::features::carbon::retirement::withhold;
use crate::features::content::royalty::{royalty_ppm, worked};
use crate::features::emission::count_work;
use crate::features::market::order::{check_seller, fee, part_paid};
use crate::features::market::order_of;
use crate::features::members::WorkTotals;
use crate::features::pricing::{AllowanceRecord, Price, PriceInput, price, quota_capped};
use crate::features::topology::{AgentRecord, NodeRecord};
use crate::features::{quota, reputation};
use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::types::{AccountId, Capabilities, ClusterId, EscrowId, Scope, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Accepts one part of a task. The sender must be the escrow's opener or manager. Pays the receipt's price and
/// the charges, and refunds the rest of the part's funds.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct EscrowRelease {
    pub escrow: EscrowId,
    /// The signed report of the work, including its energy use and footprint.
    pub receipt: TaskReceipt,
}

/// A part was paid.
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
    "part {part} paid: {} to {worker}, {} for carbon, {}{} in total, {returned} returned",
    price.payout(), price.carbon, price.extras(), price.total
)]
pub struct PartReleased {
    pub escrow: EscrowId,
    pub part: u32,
    /// The account that was paid.
    pub worker: AccountId,
    /// The price breakdown.
    pub price: Price,
    /// The amount refunded to the opener.
    pub returned: Uftns,
}

impl EscrowRelease {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<PartReleased, ExecError> {
        let report = &self.receipt.report;
        let escrow = managed_open_escrow(working, call, &self.escrow)?;
        check_part(working, &escrow, report)?;
        let worker = check_receipt(working, &self.escrow, escrow.capability, &self.receipt)?.account;
        let (price, returned) = settle_part(working, &self.escrow, escrow, report, &worker)?;
        Ok(PartReleased { escrow: self.escrow, part: report.part, worker, price, returned })
    }
}

/// Distributes one part's funds to the worker, the pools and the opener.
fn settle_part(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    mut escrow: Escrow,
    report: &TaskReport,
    worker: &AccountId,
) -> Result<(Price, Uftns), ExecError> {
    let order = order_of(working, id)?;
    // A market order costs the listed price and uses no quota.
    let base = if order.is_some() { escrow.amount_per_part } else { base_price(working, id, &escrow, report)? };
    let mut price = price_of(working, &escrow, report, base)?;
    count_discount(working, &escrow.opener, price.discount)?;
    price.fee = order.map_or(Uftns::ZERO, |order| fee(&order, price.base));
    let limit = escrow.amount_per_part.checked_add(escrow.reserve_per_part).ok_or(Rejection::AmountOverflow)?;
    let returned = limit.checked_sub(price.total).ok_or(Rejection::AmountOverflow)?;
    let payout = price.base.checked_sub(price.fee).ok_or(Rejection::AmountOverflow)?;
    price.withheld = withhold(working, worker, report, payout)?;
    settle_pools(working, limit, &price)?;
    working.credit(worker, price.payout())?;
    count_work(working, worker, &price)?;
    working.count_usage(&escrow.opener, worker, &WorkTotals::of_part(report))?;
    credit_opener(working, &escrow, returned)?;
    worked(working, &report.module, &escrow.opener, price.royalty)?;
    working.adjust_reputation(worker, reputation::PAID, id)?;
    escrow.locked = escrow.locked.checked_sub(limit).ok_or(Rejection::AmountOverflow)?;
    escrow.mark_released(report.part);
    if let Some(order) = order {
        part_paid(working, id, order);
    }
    if escrow.released_parts == escrow.parts {
        close(working, id, escrow, EscrowStatus::Settled)?;
        calibration::served(working, id, worker, report)?;
    } else {
        working.write(Escrow::key(id), &escrow);
    }
    Ok((price, returned))
}

/// Validates a receipt against the registered agent, its host and the host's region. Returns the host.
fn check_receipt(
    working: &WorkingState<'_>,
    escrow: &EscrowId,
    capability: Capabilities,
    receipt: &TaskReceipt,
) -> Result<NodeRecord, ExecError> {
    let report = &receipt.report;
    let agent: AgentRecord =
        working.read(&AgentRecord::key(report.agent))?.ok_or(Rejection::UnknownAgent(report.agent))?;
    if agent.node != report.host {
        return Err(Rejection::WrongHost { agent: agent.id, host: agent.node, found: report.host }.into());
    }
    if !agent.capabilities.contains(capability) {
        return Err(Rejection::NotCapable { agent: agent.id }.into());
    }
    let host: NodeRecord = working.must_read(&NodeRecord::key(agent.node))?;
    check_winner(working, escrow, &host.account)?;
    check_seller(working, escrow, &host, agent.id)?;
    check_thawed(working, &agent)?;
    if !receipt.is_signed_by_host(&host.host_key, &working.chain.context) {
        return Err(Rejection::BadHostSignature.into());
    }
    if !receipt.is_signed_by_agent(&agent.key, &working.chain.context) {
        return Err(Rejection::BadAgentSignature.into());
    }
    let min = min_accepted_intensity(in_force(working, host.region)?);
    if report.intensity_mg_per_kwh < min {
        return Err(Rejection::IntensityTooLow { found: report.intensity_mg_per_kwh, min }.into());
    }
    if report.renewable_ppm > host.renewable_ppm {
        let (found, attested) = (report.renewable_ppm, host.renewable_ppm);
        return Err(Rejection::RenewableNotAttested { host: host.id, found, attested }.into());
    }
    let expected = carbon_ug(report.energy_mj, report.intensity_mg_per_kwh, report.renewable_ppm)
        .ok_or(Rejection::AmountOverflow)?;
    if report.carbon_ug != expected {
        return Err(Rejection::CarbonMismatch { found: report.carbon_ug, expected }.into());
    }
    Ok(host)
}

/// Checks that the escrow can still pay for the reported part.
fn check_part(working: &WorkingState<'_>, escrow: &Escrow, report: &TaskReport) -> Result<(), Rejection> {
    let deadline = escrow.effective_deadline(working.globals().frozen_ms_at(working.now));
    if deadline < working.now {
        return Err(Rejection::DeadlinePassed { deadline, time: working.now });
    }
    if report.task != escrow.task {
        return Err(Rejection::WrongTask { found: report.task, expected: escrow.task });
    }
    if report.module != escrow.module {
        return Err(Rejection::WrongModule { found: report.module, expected: escrow.module });
    }
    if report.part >= escrow.parts {
        return Err(Rejection::UnknownPart { part: report.part, parts: escrow.parts });
    }
    if escrow.is_released(report.part) {
        return Err(Rejection::PartReleased(report.part));
    }
    if report.price > escrow.amount_per_part {
        return Err(Rejection::PriceAboveLimit { price: report.price, limit: escrow.amount_per_part });
    }
    Ok(())
}

/// Rejects the work if the agent, its cluster or its sector is frozen.
fn check_thawed(working: &WorkingState<'_>, agent: &AgentRecord) -> Result<(), ExecError> {
    let ClusterId { sector, .. } = agent.cluster;
    for scope in [Scope::Sector(sector), Scope::Cluster(agent.cluster), Scope::Agent(agent.id)] {
        working.must_not_be_frozen(scope)?;
    }
    Ok(())
}

/// Returns the receipt's price, capped for the units that the opener's quota covers. Consumes those units.
fn base_price(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    escrow: &Escrow,
    report: &TaskReport,
) -> Result<Uftns, ExecError> {
    // The reference price is per unit of fuel, so it does not apply to unmetered work.
    if report.fuel == 0 {
        return Ok(report.price);
    }
    let units = task_units(report.fuel);
    let covered_units = quota::cover(working, id, escrow, units)?;
    Ok(quota_capped(report.price, units, covered_units, Uftns(working.parameter(Parameter::TaskUnitPrice))))
}

/// Returns the regional discounts that the account has received in this period.
fn discounted(working: &WorkingState<'_>, id: &AccountId) -> Result<Uftns, ExecError> {
    let record: Option<AllowanceRecord> = working.read(&AllowanceRecord::key(id))?;
    Ok(record.filter(|record| record.period == period_of(working.now)).map_or(Uftns::ZERO, |record| record.discounted))
}

fn count_discount(working: &mut WorkingState<'_>, id: &AccountId, discount: Uftns) -> Result<(), ExecError> {
    if discount.is_zero() {
        return Ok(());
    }
    let discounted = discounted(working, id)?.checked_add(discount).ok_or(Rejection::AmountOverflow)?;
    working.write(AllowanceRecord::key(id), &AllowanceRecord { period: period_of(working.now), discounted });
    Ok(())
}

fn price_of(working: &WorkingState<'_>, escrow: &Escrow, report: &TaskReport, base: Uftns) -> Result<Price, ExecError> {
    let totals = working.globals().totals;
    let allowance =
        working.parameter(Parameter::AccessAllowance).saturating_sub(discounted(working, &escrow.opener)?.0);
    let input = PriceInput {
        base,
        reserve: escrow.reserve_per_part,
        carbon_ug: report.carbon_ug,
        renewable_ppm: report.renewable_ppm,
        royalty_ppm: royalty_ppm(working, &report.module)?,
        terms: escrow.terms,
        access: working.has_access(&escrow.opener)?,
        access_fund: totals.access_fund.min(Uftns(allowance)),
        carbon_pool: totals.carbon_pool,
    };
    Ok(price(&input, &working.chain.parameters))
}

/// Updates the running totals of escrows, pools and treasury for one paid part. The caller credits the accounts.
fn settle_pools(working: &mut WorkingState<'_>, limit: Uftns, price: &Price) -> Result<(), Rejection> {
    let totals = &mut working.globals_mut().totals;
    let moved = |pool: Uftns, taken: Uftns, added: Uftns| {
        pool.checked_sub(taken).and_then(|rest| rest.checked_add(added)).ok_or(Rejection::AmountOverflow)
    };
    // The royalty remains in the locked total until the content's owners collect it.
    totals.escrows = moved(totals.escrows, limit, price.royalty)?;
    totals.access_fund = moved(totals.access_fund, price.discount, price.premium)?;
    totals.carbon_pool = moved(totals.carbon_pool, price.green, price.carbon)?;
    totals.carbon_pool = moved(totals.carbon_pool, Uftns::ZERO, price.withheld)?;
    totals.treasury = moved(totals.treasury, Uftns::ZERO, price.fee)?;
    Ok(())
}
