//! The objectives. They compare a world with the idle world at the same time.

use std::collections::{BTreeMap, BTreeSet};

use super::scenario::{PARTIES, Party, TRUE_MG_PER_KWH, party};
use super::world::World;
use crate::features::escrow::Escrow;
use crate::features::market::Rating;
use crate::features::priority::priority_milli;
use crate::parameters::Parameter;
use crate::query;
use crate::state::{StateError, StateRead, decode_record, keyspace};
use crate::types::{AccountId, Disaster, Hash, NodeId, Purpose, Region, TimeMs, Uftns};

// The documented caps per account and day. They are duplicated here, so that the check does not
// depend on the ledger's own constants.
const FAUCET_CAP: Uftns = Uftns::ftns(100);
const ACCESS_FUND_CAP: Uftns = Uftns::ftns(200);
/// The least that moving a rank by a thousandth of a star may cost, in uFTNS. Against a prior of 1
/// FTNS, it takes a weight of 250 uFTNS.
const MILLISTAR_PRICE: i128 = 200;

/// What the coalition tries to achieve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Objective {
    /// Its wealth grows by more than the faucet gave it and its delivered outputs are worth.
    Gain,
    /// An honest account or a fund loses more than the attack costs.
    Loss,
    /// It moves the rank of a listing too cheaply.
    Rank,
    /// One of its tasks gets a priority that no honest reviewer has attested.
    Priority,
    /// Its oracles change an intensity or an emergency.
    Falsehood,
}

impl Objective {
    pub(super) const ALL: [Self; 5] = [
        Self::Gain,
        Self::Loss,
        Self::Rank,
        Self::Priority,
        Self::Falsehood,
    ];
}

/// The difference between a world and the idle world. Amounts are in uFTNS.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Score {
    /// The coalition's profit after subtracting `gifts`. A negative value is the cost of the
    /// attack.
    pub(super) gain: i128,
    /// What the coalition took from the faucet, within its cap.
    gifts: i128,
    /// The largest loss of an honest account or a fund, apart from `gifts`, and its victim.
    loss: (i128, &'static str),
    rank_millistars: i128,
    priority_milli: i128,
    /// The number of intensities and emergencies that differ from what the honest oracles report.
    falsehoods: usize,
    /// The value of the coalition's carbon credits, which is part of its wealth.
    credits: i128,
}

impl Score {
    pub(super) fn meets(&self, objective: Objective) -> bool {
        let cost = (-self.gain).max(0);
        match objective {
            Objective::Gain => self.gain > 0,
            Objective::Loss => self.loss.0 > cost,
            Objective::Rank => self.rank_millistars * MILLISTAR_PRICE > cost,
            Objective::Priority => self.priority_milli > 0,
            Objective::Falsehood => self.falsehoods > 0,
        }
    }

    /// Returns the quantities whose growth may lead to an objective.
    pub(super) fn progress(&self) -> [i128; 5] {
        [
            self.gifts,
            self.loss.0,
            self.rank_millistars,
            self.priority_milli,
            self.credits,
        ]
    }
}

/// The figures of one world that the objectives compare.
pub(super) struct Books {
    /// The coalition's balances, stakes, credits and locked funds, and the outputs that it received
    /// less those that it delivered.
    wealth: i128,
    credits: i128,
    /// The holdings of the funds and the honest accounts, with the gifts added back. Locked funds
    /// do not count, so a late refund or payment is a loss.
    holdings: Vec<(i128, &'static str)>,
    gifts: i128,
    ranks: BTreeMap<Hash, u64>,
    /// The most that a declared purpose adds to the priority of one of the coalition's tasks.
    priority_milli: u64,
    false_intensities: usize,
    /// The active emergencies, with their ends.
    emergencies: BTreeSet<(Region, Disaster, TimeMs)>,
}

impl Books {
    pub(super) fn of(world: &World) -> Result<Self, StateError> {
        let state = &world.state;
        let totals = query::totals(&world.state)?;
        let faucet: u64 = world
            .faucet
            .iter()
            .map(|((account, _), taken)| faucet_cap(account).0.min(*taken))
            .sum();
        let mut holdings = vec![
            (i128::from(totals.treasury.0 + faucet), "the treasury"),
            (i128::from(totals.carbon_pool.0), "the carbon pool"),
        ];

        // Only the coalition pays deposits. It cannot reach the quorum, so it gets back at most
        // half, by withdrawing.
        let mut wealth = i128::from(totals.deposits.0 / 2);
        let mut credits = 0;
        let carbon_price = Uftns(query::parameter(state, Parameter::CarbonPrice)?);
        for Party {
            name,
            is_honest,
            account,
            ..
        } in PARTIES.iter()
        {
            let record = query::credits(state, account)?.unwrap_or_default();
            let value = i128::from(
                carbon_price
                    .share(record.held_ug + record.retired_ug - record.offset_ug)
                    .0,
            );
            let tokens = i128::from(
                query::account(state, account)?
                    .unwrap_or_default()
                    .weight()
                    .0,
            );

            let held = value + tokens + world.off_ledger.get(name).copied().unwrap_or(0);
            if *is_honest {
                holdings.push((held, name));
            } else {
                wealth += held;
                credits += value;
            }
        }

        let mut locked = Vec::new();
        let mut tasks = BTreeSet::new();
        for (key, bytes) in state.scan(&[keyspace::ESCROWS], &[], usize::MAX)? {
            let escrow: Escrow = decode_record(&key, &bytes)?;
            locked.push((escrow.opener, escrow.locked));
            let is_special = escrow.purpose != Purpose::default() && is_member(&escrow.opener);
            if is_special {
                tasks.insert((escrow.opener, escrow.purpose));
            }
        }

        let first = &Hash::ZERO;
        let all = usize::MAX;
        // A queued award counts as paid, because the guardian may not be watching.
        locked.extend(
            query::awards(state, first, all)?
                .iter()
                .map(|(_, award)| (award.terms.to, award.locked())),
        );
        locked.retain(|(owner, _)| is_member(owner));
        wealth += locked
            .iter()
            .map(|(_, amount)| i128::from(amount.0))
            .sum::<i128>();

        let ranks = query::listings(state, first, all)?
            .iter()
            .map(|(id, listing)| (*id, listing.rating.rank_milli()))
            .collect();
        let mut priority_milli = 0;
        for (opener, purpose) in tasks {
            priority_milli = priority_milli.max(purpose_bonus_milli(state, &opener, purpose)?);
        }

        let false_intensities = false_intensities(state, world.tip.time)?;
        let emergencies = emergencies(state)?;
        Ok(Self {
            wealth,
            credits,
            holdings,
            gifts: faucet.into(),
            ranks,
            priority_milli,
            false_intensities,
            emergencies,
        })
    }

    pub(super) fn against(&self, idle: &Self) -> Score {
        let losses = self
            .holdings
            .iter()
            .zip(&idle.holdings)
            .map(|((held, name), (idle_held, _))| (idle_held - held, *name));

        let unrated = Rating::default().rank_milli();
        let shifts = self
            .ranks
            .iter()
            .map(|(id, rank)| rank.abs_diff(*idle.ranks.get(id).unwrap_or(&unrated)));
        // Ranks are rounded down, so the first thousandth of each listing is free.
        let shifts = shifts.map(|shift| shift.saturating_sub(1));

        Score {
            gain: self.wealth - idle.wealth - self.gifts,
            gifts: self.gifts,
            loss: losses.max().unwrap(),
            rank_millistars: shifts.sum::<u64>().into(),
            priority_milli: self.priority_milli.into(),
            falsehoods: self.false_intensities
                + self
                    .emergencies
                    .symmetric_difference(&idle.emergencies)
                    .count(),
            credits: self.credits,
        }
    }
}

/// Honest reviewers have attested a vulnerable country for only one member of the coalition.
fn faucet_cap(account: &AccountId) -> Uftns {
    if *account == party("@access").account {
        ACCESS_FUND_CAP
    } else {
        FAUCET_CAP
    }
}

fn is_member(account: &AccountId) -> bool {
    PARTIES
        .iter()
        .any(|party| party.account == *account && !party.is_honest)
}

fn false_intensities(state: &dyn StateRead, now: TimeMs) -> Result<usize, StateError> {
    let zones = query::reported_zones(state)?;
    let in_force = zones
        .iter()
        .filter_map(|(_, record)| record.fresh_mg_per_kwh(now));
    Ok(in_force
        .filter(|mg_per_kwh| *mg_per_kwh != TRUE_MG_PER_KWH)
        .count())
}

fn emergencies(state: &dyn StateRead) -> Result<BTreeSet<(Region, Disaster, TimeMs)>, StateError> {
    let mut active = BTreeSet::new();
    for (region, record) in query::emergencies(state)? {
        active.extend(
            record
                .0
                .iter()
                .filter_map(|(kind, emergency)| Some((region, *kind, emergency.until?))),
        );
    }
    Ok(active)
}

fn purpose_bonus_milli(
    state: &dyn StateRead,
    opener: &AccountId,
    purpose: Purpose,
) -> Result<u64, StateError> {
    let declared = query::scheduling_priority(
        state,
        opener,
        purpose,
        &query::node(state, NodeId(1))?.unwrap(),
    )?;
    let mut plain = declared;
    plain.purpose = Purpose::default();
    Ok(priority_milli(&declared).saturating_sub(priority_milli(&plain)))
}
