//! Releasing the payment for one part of a task.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::close::{close, refund};
use super::own::managed_open_escrow;
use super::{Escrow, EscrowStatus, MAX_RECEIPT_RUNS, TaskReceipt, TaskReport, mandate_record};
use crate::defence::Defence;
use crate::features::carbon::report_intensity::MAX_INTENSITY_MG_PER_KWH;
use crate::features::carbon::{Footprint, counted_energy_mj, credits, estimated_energy_mj};
use crate::features::market::revenue::{pay_model_calls, pay_runs};
use crate::features::members::WorkTotals;
use crate::features::pricing::{ChargeTerms, Price, PriceInput, price};
use crate::features::topology::{AgentRecord, NodeRecord};
use crate::movement::Reason;
use crate::parameters::Parameter;
use crate::records::Regions;
use crate::rejection::{Field, Rejection, within};
use crate::state::StateError;
use crate::types::{
    AccountId, Capabilities, CarbonMass, ClusterId, EscrowId, Hash, Purpose, Scope, Uftns,
};
use crate::working::{Call, ExecError, WorkingState};

/// Accepts one part of a task. The sender must be the escrow's opener or manager. Pays the
/// receipt's price and the charges at once, and refunds the rest of the part's funds.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct EscrowRelease {
    pub escrow: EscrowId,
    /// The signed report of the work.
    pub receipt: TaskReceipt,
    /// How much the task must still save before it earns credits, in micrograms of CO2e. It covers
    /// what the ledger cannot see: verification runs, retries and hedged parts. It can only lower
    /// the credits.
    pub deficit_ug: u64,
    /// The emissions of the task's verification runs, retries and hedged parts that no earlier
    /// payment has stated, in micrograms of CO2e. Only the carbon report uses it.
    pub extra_ug: u64,
}

/// A part was paid.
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
#[error(
    "paid {} to {worker}, {} for an estimated {} of CO2e, {} in total, {returned} returned",
    price.base, price.carbon, CarbonMass(footprint.carbon_ug), price.total
)]
pub struct PartReleased {
    pub escrow: EscrowId,
    pub part: u32,
    /// The account that paid.
    pub opener: AccountId,
    /// The account that was paid.
    pub worker: AccountId,
    /// The purpose that the escrow declared.
    pub purpose: Purpose,
    /// The price breakdown.
    pub price: Price,
    /// The footprint for bills and reports. A model's scales with its size, but its charge and its
    /// credits do not.
    pub footprint: Footprint,
    /// The part of the charged footprint that the opener's retired credits offset, in micrograms.
    pub offset_ug: u64,
    /// The carbon credits that the opener earned, in micrograms.
    pub credits_ug: u64,
    /// The amount refunded to the opener.
    pub returned: Uftns,
}

impl EscrowRelease {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<PartReleased, ExecError> {
        let id = self.escrow;
        let report = &self.receipt.report;
        let mut escrow = managed_open_escrow(working, call, &id)?;
        check_part(working, &escrow, report)?;
        let host = check_receipt(working, escrow.capability, &self.receipt)?;

        let mut released = assess(working, (id, &escrow), (report, self.deficit_ug), &host)?;
        pay(working, &escrow, report, &released)?;
        if released.credits_ug > 0 {
            released.credits_ug = credits::issue(working, &escrow.opener, released.credits_ug)?;
        }
        working.count_usage(
            &escrow.opener,
            &host.account,
            &WorkTotals::of_part(report, &released.footprint),
        )?;

        let spent = released.price.total.saturating_add(released.returned);
        escrow.locked = escrow
            .locked
            .checked_sub(spent)
            .ok_or(Rejection::AmountOverflow)?;
        escrow.mark_released(report.part);
        escrow.last_release = Some(call.id);
        if escrow.released_parts == escrow.parts {
            close(working, &id, escrow, EscrowStatus::Settled)?;
        } else {
            working.write(Escrow::key(&id), &escrow);
        }
        Ok(released)
    }
}

/// What a report costs its payer.
pub(crate) struct Cost {
    pub(crate) price: Price,
    /// The footprint on which the carbon charge and the credits are based.
    charged: Footprint,
    /// The part of that footprint that the payer's retired credits offset, in micrograms.
    offset_ug: u64,
}

/// Computes the cost of a report whose charges are limited to `reserve`, and uses the payer's
/// retired credits. It does not validate the report.
pub(crate) fn cost(
    working: &mut WorkingState<'_>,
    payer: &AccountId,
    (terms, reserve): (ChargeTerms, Uftns),
    (report, host): (&TaskReport, &NodeRecord),
    regions: &Regions,
) -> Result<Cost, StateError> {
    let charged = working.footprint(
        estimated_energy_mj(report.fuel, report.tokens),
        (host, report.intensity_mg_per_kwh),
        payer,
        regions,
    )?;

    // Retired credits replace only a charge that the reserve could pay, so an invented footprint
    // cannot use them up.
    let chargeable_ug = reserve
        .0
        .saturating_mul(1_000_000)
        .checked_div(terms.carbon_price)
        .unwrap_or(0);
    let offset_ug = credits::offset(working, payer, charged.carbon_ug.min(chargeable_ug))?;

    let price = price(&PriceInput {
        base: report.price,
        reserve,
        carbon_ug: charged.carbon_ug.saturating_sub(offset_ug),
        terms,
    });
    Ok(Cost {
        price,
        charged,
        offset_ug,
    })
}

/// Computes a part's footprint, price and credits, and uses the opener's retired credits.
fn assess(
    working: &mut WorkingState<'_>,
    (id, escrow): (EscrowId, &Escrow),
    (report, deficit_ug): (&TaskReport, u64),
    host: &NodeRecord,
) -> Result<PartReleased, ExecError> {
    let opener = &escrow.opener;
    let terms = escrow.terms;
    let reserve = escrow.reserve_per_part;
    let regions = working.regions()?;
    let Cost {
        price,
        charged,
        offset_ug,
    } = cost(working, opener, (terms, reserve), (report, host), &regions)?;

    // A host can claim any size for its model, so only `charged` may move money or credits.
    let counted_mj = counted_energy_mj(
        report.fuel,
        report.tokens,
        0,
        (report.energy_mj, report.energy_method),
    );
    let footprint = if counted_mj == charged.energy_mj {
        charged
    } else {
        let grid = (host, report.intensity_mg_per_kwh);
        working.footprint(counted_mj, grid, opener, &regions)?
    };

    // Work on one's own node earns no credits.
    let is_own = [escrow.opener, escrow.manager].contains(&host.account);
    let uftns_per_g = terms
        .carbon_price
        .max(working.parameter(Parameter::CarbonPrice));
    let credits_ug = if is_own {
        0
    } else {
        credits::earned_ug(&charged, deficit_ug, price.unrecoverable(), uftns_per_g)
    };

    let limit = escrow.amount_per_part.checked_add(reserve);
    let returned = limit
        .and_then(|limit| limit.checked_sub(price.total))
        .ok_or(Rejection::AmountOverflow)?;
    Ok(PartReleased {
        escrow: id,
        part: report.part,
        opener: escrow.opener,
        worker: host.account,
        purpose: escrow.purpose,
        price,
        footprint,
        offset_ug,
        credits_ug,
        returned,
    })
}

/// Moves a part's price to its host, the funds and the sellers of its program or model, and returns
/// the rest of the part's funds to the opener.
fn pay(
    working: &mut WorkingState<'_>,
    escrow: &Escrow,
    report: &TaskReport,
    released: &PartReleased,
) -> Result<(), ExecError> {
    let price = &released.price;
    pay_price(working, escrow, &released.worker, price, report.runs)?;
    if let Some(model) = report.model {
        let payer = if Defence::HostPaysRoyalty.is_on() {
            &released.worker
        } else {
            &escrow.opener
        };
        pay_model_calls(
            working,
            &model.listing,
            model.calls.into(),
            payer,
            price.base,
        )?;
    }

    refund(working, escrow, released.returned)?;
    let offset = escrow.terms.carbon(released.offset_ug);
    if let Some(mandate) = escrow.mandate {
        mandate_record::adjust(working, &mandate, |used| used.saturating_add(offset))?;
    }
    Ok(())
}

/// Moves a locked price to the host, the funds and the sellers of the program, whose listing counts
/// `runs` more runs.
pub(crate) fn pay_price(
    working: &mut WorkingState<'_>,
    escrow: &Escrow,
    worker: &AccountId,
    price: &Price,
    runs: u32,
) -> Result<(), ExecError> {
    let income = if escrow.capability == Capabilities::INFER {
        Reason::ModelIncome
    } else {
        Reason::TaskIncome
    };
    working.uncount_locked(price.total)?;
    working.credit(worker, price.base, income)?;

    working.add_to_treasury(price.premium)?;
    let totals = &mut working.globals_mut().totals;
    totals.carbon_pool = totals
        .carbon_pool
        .checked_add(price.carbon)
        .ok_or(Rejection::AmountOverflow)?;
    if let Some(listing) = &escrow.listing {
        let parties = (&escrow.opener, worker);
        pay_runs(working, listing, parties, price, runs)?;
    }
    Ok(())
}

/// Validates a receipt against the registered agent and its host. Returns the host.
fn check_receipt(
    working: &WorkingState<'_>,
    capability: Capabilities,
    receipt: &TaskReceipt,
) -> Result<NodeRecord, ExecError> {
    let report = &receipt.report;
    let agent: AgentRecord = working
        .read(&AgentRecord::key(report.agent))?
        .ok_or(Rejection::UnknownAgent(report.agent))?;
    if agent.node != report.host {
        return Err(Rejection::WrongHost {
            agent: agent.id,
            host: agent.node,
            found: report.host,
        }
        .into());
    }
    if !agent.capabilities.contains(capability) {
        return Err(Rejection::NotCapable { agent: agent.id }.into());
    }

    let host: NodeRecord = working.must_read(&NodeRecord::key(agent.node))?;
    check_thawed(working, &agent)?;
    if !receipt.is_signed_by_host(&host.host_key, &working.chain.context) {
        return Err(Rejection::BadHostSignature.into());
    }
    if !receipt.is_signed_by_agent(&agent.key, &working.chain.context) {
        return Err(Rejection::BadAgentSignature.into());
    }
    Ok(host)
}

/// Checks that the escrow can still pay for the reported part.
fn check_part(
    working: &WorkingState<'_>,
    escrow: &Escrow,
    report: &TaskReport,
) -> Result<(), Rejection> {
    let deadline = working.time_of(escrow.deadline);
    if deadline < working.now {
        return Err(Rejection::DeadlinePassed {
            deadline,
            time: working.now,
        });
    }

    if report.task != escrow.task {
        return Err(Rejection::WrongTask {
            found: report.task,
            expected: escrow.task,
        });
    }
    if report.module != escrow.module {
        return Err(Rejection::WrongModule {
            found: report.module,
            expected: escrow.module,
        });
    }

    if report.part >= escrow.parts {
        return Err(Rejection::UnknownPart {
            part: report.part,
            parts: escrow.parts,
        });
    }
    if escrow.is_released(report.part) {
        return Err(Rejection::PartReleased(report.part));
    }

    if report.price > escrow.amount_per_part {
        return Err(Rejection::PriceAboveLimit {
            price: report.price,
            limit: escrow.amount_per_part,
        });
    }
    check_runs(report)?;
    within(
        Field::Intensity,
        report.intensity_mg_per_kwh.unwrap_or(0),
        0,
        MAX_INTENSITY_MG_PER_KWH,
    )
}

/// Checks the number of runs. A report that names an input or an output is for a single run.
fn check_runs(report: &TaskReport) -> Result<(), Rejection> {
    let max = if report.input == Hash::ZERO && report.output == Hash::ZERO {
        MAX_RECEIPT_RUNS
    } else {
        1
    };
    within(Field::Runs, report.runs.into(), 1, max.into())
}

/// Rejects the work if the agent, its cluster or its sector is frozen.
fn check_thawed(working: &WorkingState<'_>, agent: &AgentRecord) -> Result<(), ExecError> {
    let ClusterId { sector, .. } = agent.cluster;
    for scope in [
        Scope::Sector(sector),
        Scope::Cluster(agent.cluster),
        Scope::Agent(agent.id),
    ] {
        working.must_not_be_frozen(scope)?;
    }
    Ok(())
}
