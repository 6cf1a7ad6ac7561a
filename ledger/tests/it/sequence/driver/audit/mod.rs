//! The auditor: an independent model of the ledger.
//!
//! It predicts every balance and pool from the genesis, the submitted transactions and whether each
//! was executed or rejected. It calls no ledger code and reimplements the rules in a different
//! form.

mod awards;
mod carbon;
mod deadlines;
mod declared;
mod dividends;
mod escrows;
mod governance;
mod market;
mod parts;
mod weights;

pub use awards::AWARDS_PER_DAY;
pub use dividends::QUARTER_MS;
pub use market::LISTING_PRICE;

use super::proposer;
use escrows::Locked;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::Equivocation;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AccountId, Declaration, ElectedRole, Hash, Region, Scope, TimeMs, TxId, Zone,
};
use std::collections::{BTreeMap, BTreeSet};

const MILLION: i128 = 1_000_000;
const TARGET_WEIGHT: i128 = 100;
const RATE_MIN: i128 = 1_000_000;
const RATE_MAX: i128 = 3_000_000;
const UNBONDING_MS: u64 = 30_000;
/// The jail term for an offence.
pub const JAIL_MS: u64 = 10_000;

#[derive(Default)]
struct AccountModel {
    free: i128,
    staked: i128,
    /// The attested region.
    region: Option<Region>,
    credits: i128,
    retired: i128,
    /// The retired credits that have offset a charge.
    offset: i128,
    /// Maps each role to its bonded stake.
    bonds: BTreeMap<StakeRole, i128>,
    /// Unbonding stake as (role, amount, release in running time).
    leaving: Vec<(StakeRole, i128, u64)>,
}

#[derive(Clone, Copy)]
struct Host {
    /// The country with which the node registered.
    country: Region,
    zone: Option<Zone>,
    renewable_ppm: u32,
}

/// A declaration and the reviewers that have attested it.
type Pending = (Declaration, BTreeSet<AccountId>);

const fn div_up(of: i128, by: i128) -> i128 {
    (of + by - 1) / by
}

/// A model of all balances in plain integers.
#[derive(Default)]
pub struct Auditor {
    books: BTreeMap<AccountId, AccountModel>,
    escrows: BTreeMap<TxId, Locked>,
    /// Maps the task of each mandate to the amount that is locked or spent under it.
    mandates: BTreeMap<Hash, i128>,
    offers: BTreeMap<Hash, market::Offer>,
    awards: BTreeMap<Hash, awards::Stage>,
    /// Maps each day to the total of the awards approved on it.
    awarded: BTreeMap<u64, u64>,
    reviewers: Vec<AccountId>,
    proposals: Vec<governance::ProposalModel>,
    hosts: BTreeMap<AccountId, Host>,
    grids: BTreeMap<Zone, carbon::Grid>,
    burned: i128,
    carbon_pool: i128,
    treasury: i128,
    minted: i128,
    regions: Regions,
    pending: BTreeMap<(AccountId, u8), Pending>,
    /// Maps each jailed validator to the end of its jail term.
    jailed: BTreeMap<AccountId, TimeMs>,
    /// The base fee, in millionths of a uFTNS per unit of weight.
    rate: i128,
    weight: i128,
    share: i128,
    now: TimeMs,
    dividends: dividends::Dividends,
    clock: deadlines::Clock,
    /// The coverage labels that the driver has not collected yet.
    pub reached: Vec<&'static str>,
}

impl Auditor {
    pub fn new(genesis: &Genesis) -> Self {
        let mut books = BTreeMap::new();
        for entry in &genesis.accounts {
            let book = AccountModel {
                free: entry.balance.0.into(),
                region: entry.region,
                ..AccountModel::default()
            };
            books.insert(entry.policy.account(), book);
        }
        let hosts = genesis.nodes.iter().map(|node| {
            (
                node.account,
                Host {
                    country: node.registration.region,
                    zone: None,
                    renewable_ppm: node.renewable_ppm,
                },
            )
        });
        let reviewers = genesis
            .roles
            .iter()
            .filter(|entry| entry.role == ElectedRole::Reviewer);
        let carbon_pool = i128::from(genesis.pools.carbon_pool.0);
        let treasury = i128::from(genesis.pools.treasury.0);
        let minted = books.values().map(|book| book.free).sum::<i128>() + carbon_pool + treasury;
        let mut auditor = Self {
            books,
            hosts: hosts.collect(),
            reviewers: reviewers.map(|entry| entry.account).collect(),
            carbon_pool,
            treasury,
            minted,
            regions: genesis.regions.clone(),
            rate: RATE_MIN,
            now: genesis.time,
            ..Self::default()
        };
        auditor.quarters_begin(genesis.time);
        auditor
    }

    pub fn accounts(&self) -> impl Iterator<Item = AccountId> + '_ {
        self.books.keys().copied()
    }

    pub fn account(&self, id: &AccountId) -> (i128, i128) {
        self.books
            .get(id)
            .map_or((0, 0), |book| (book.free, book.staked))
    }

    /// Returns an account's held, retired and offset credits.
    pub fn credits(&self, id: &AccountId) -> [i128; 3] {
        self.books
            .get(id)
            .map_or([0; 3], |book| [book.credits, book.retired, book.offset])
    }

    /// Returns the totals: burned, carbon pool, treasury, minted and unpaid dividends.
    pub fn pools(&self) -> [i128; 5] {
        [
            self.burned,
            self.carbon_pool,
            self.treasury,
            self.minted,
            self.unpaid_dividends(),
        ]
    }

    pub fn credit(&mut self, id: AccountId, amount: i128) {
        self.dividends.touched.insert(id);
        self.books.entry(id).or_default().free += amount;
    }

    pub(super) fn debit(&mut self, id: AccountId, amount: i128) {
        self.credit(id, -amount);
        assert!(
            self.books[&id].free >= 0,
            "audit: {id} was let to spend what it does not have"
        );
    }

    fn reach(&mut self, label: &'static str) {
        self.reached.push(label);
    }

    fn is_jailed(&self, id: &AccountId) -> bool {
        self.jailed.get(id).is_some_and(|until| self.now < *until)
    }

    pub fn begin(&mut self, now: TimeMs) {
        let last = self.now;
        self.now = now;
        self.weight = 0;
        self.share = 0;
        self.clock.running_ms += if self.clock.is_frozen {
            0
        } else {
            now.0 - last.0
        };
        self.keep_opening();
    }

    /// Ends a block. Returns the accounts whose funds it should have changed.
    pub fn end(&mut self, dividends: &[&DueEvent]) -> BTreeSet<AccountId> {
        let share = self.share;
        if self.is_jailed(&proposer()) {
            self.treasury += share;
        } else if share > 0 {
            self.credit(proposer(), share);
        }
        for event in dividends {
            if let DueEvent::DividendPaid { account, .. } = event {
                self.paid_dividend(*account);
            }
        }
        let apart = self.weight.min(2 * TARGET_WEIGHT) - TARGET_WEIGHT;
        let step = self.rate * apart.abs() / (8 * TARGET_WEIGHT);
        self.rate = (self.rate + step * apart.signum()).clamp(RATE_MIN, RATE_MAX);
        self.note_lows()
    }

    pub fn fell_due(&mut self, event: &DueEvent) {
        match event {
            DueEvent::EscrowRefunded { escrow, .. } => {
                self.must_be_due(escrow);
                self.refund(*escrow);
            }
            DueEvent::AwardPaid { award, .. } => self.pay_award(*award),
            DueEvent::Proposal { proposal, status } => self.proposal(*proposal, *status),
            DueEvent::InstalmentPaid { .. } => panic!("audit: no proposal starts a stream"),
            DueEvent::FreezeEnded { scope } => self.clock.is_frozen &= *scope != Scope::Global,
            // The auditor predicts unbondings without these events, and `end` pays the dividends.
            DueEvent::Unbonded { .. } | DueEvent::DividendPaid { .. } => {}
            DueEvent::Failed { due, rejection } => panic!("audit: {due:?} failed: {rejection}"),
            DueEvent::QuarterEnded { .. } | DueEvent::DividendLapsed { .. } => self.quarter(event),
        }
    }

    pub fn sent(&mut self, tx: &Transaction, id: TxId, executed: bool) {
        self.fee(tx);
        if executed {
            self.on_executed(tx, id);
        }
    }

    fn fee(&mut self, tx: &Transaction) {
        let weight = 10 + weights::weight(&tx.op);
        self.weight += weight;
        if tx.op.needs_operators() {
            return;
        }
        let fee = (self.rate * weight + 999_999) / 1_000_000;
        let paid = fee.min(self.account(&tx.account).0);
        self.debit(tx.account, paid);
        self.share += paid / 2;
        self.burned += paid - paid / 2;
    }

    fn on_executed(&mut self, tx: &Transaction, id: TxId) {
        match &tx.op {
            Operation::Transfer(op) => self.pay(tx.account, op.to, op.amount.0),
            Operation::BatchTransfer(op) => {
                for item in &op.transfers {
                    self.pay(tx.account, item.to, item.amount.0);
                }
            }
            Operation::EscrowOpen(op) => self.open(tx.account, id, op),
            Operation::EscrowRelease(op) => self.settle(tx.account, op.escrow, &op.receipt.report),
            Operation::EscrowCancel(op) => self.cancel(tx.account, op.escrow),
            Operation::ProveFalseReceipt(op) => self.false_receipt(tx.account, op),
            Operation::Propose(op) => self.proposed(tx.account, &op.kind),
            Operation::WithdrawProposal(op) => {
                self.release_deposit(op.proposal, governance::DEPOSIT / 2)
            }
            Operation::Freeze(op) => self.clock.is_frozen |= op.scope == Scope::Global,
            Operation::Thaw(op) => self.clock.is_frozen &= op.scope != Scope::Global,
            Operation::Publish(op) => self.publish(tx.account, op),
            Operation::Unlist(op) => self.unlist(tx.account, &op.listing),
            Operation::Buy(op) => self.buy(tx.account, op),
            Operation::Rate(op) => self.rate(tx.account, op),
            Operation::EndorseAward(op) => self.endorse_award(tx.account, op.0),
            Operation::CancelAward(op) => self.cancel_award(tx.account, op.award),
            Operation::Vote(_) | Operation::DelegateVotes(_) | Operation::AttachFinding(_) => {}
            Operation::CancelProposal(_) | Operation::EnactProposal(_) => {}
            _ => self.on_executed_other(tx),
        }
    }

    fn on_executed_other(&mut self, tx: &Transaction) {
        match &tx.op {
            Operation::Bond(op) => self.bond(tx.account, op.role, i128::from(op.amount.0)),
            Operation::Unbond(op) => self.unbond(tx.account, op.role, i128::from(op.amount.0)),
            Operation::ProveEquivocation(op) => {
                let offender = match *op.0 {
                    Equivocation::Votes { first, .. } => first.vote.validator,
                    Equivocation::Headers { first, .. } => first.header.proposer,
                };
                let offender = crate::common::id_of(&crate::common::key(offender.0 as u8));
                self.punish(offender, StakeRole::Validator, tx.account);
            }
            Operation::Declare(op) => self.on_declared(tx.account, op.what),
            Operation::Attest(op) => self.on_attested(tx.account, op.account, op.what),
            Operation::ReportIntensity(op) => self.on_reported(tx.account, op),
            Operation::TransferCredits(op) => {
                self.move_credits(tx.account, op.to, op.amount_ug.into())
            }
            Operation::RetireCredits(op) => {
                self.take_credits(tx.account, op.amount_ug.into());
                self.books.entry(tx.account).or_default().retired += i128::from(op.amount_ug);
            }
            Operation::RegisterHost(_)
            | Operation::ChangeAddresses(_)
            | Operation::RotateKey(_) => {}
            Operation::AttestSector(_) => {}
            Operation::SignalVersion(_) | Operation::SignalEmergency(_) => {}
            other => panic!("audit: the auditor does not handle {other:?}"),
        }
    }

    fn bond(&mut self, id: AccountId, role: StakeRole, amount: i128) {
        self.debit(id, amount);
        self.dividends.touched.insert(id);
        let book = self.books.entry(id).or_default();
        book.staked += amount;
        *book.bonds.entry(role).or_default() += amount;
    }

    fn unbond(&mut self, id: AccountId, role: StakeRole, amount: i128) {
        let until = self.running_ms(self.now.plus_ms(UNBONDING_MS));
        self.clock.unbondings.insert((until, id));
        let book = self.books.entry(id).or_default();
        *book.bonds.entry(role).or_default() -= amount;
        assert!(
            book.bonds[&role] >= 0,
            "audit: {id} was let to unbond what it has not bonded"
        );
        book.leaving.push((role, amount, until));
    }

    fn unbonded(&mut self, id: AccountId) {
        let now = self.clock.running_ms;
        self.dividends.touched.insert(id);
        let book = self.books.entry(id).or_default();
        let freed: i128 = book
            .leaving
            .iter()
            .filter(|(_, _, until)| *until <= now)
            .map(|(_, amount, _)| amount)
            .sum();
        book.leaving.retain(|(_, _, until)| *until > now);
        book.staked -= freed;
        book.free += freed;
    }

    /// Jails the offender, and slashes all of its host stake or 10 % of its validator stake,
    /// rounded up: bonded stake first, then unbonding stake. The reporter gets 5 % of the penalty.
    fn punish(&mut self, offender: AccountId, role: StakeRole, prover: AccountId) {
        let until = self.jailed.entry(offender).or_insert(self.now);
        *until = (*until).max(self.now).plus_ms(JAIL_MS);
        let book = self.books.entry(offender).or_default();
        let leaving: i128 = book
            .leaving
            .iter()
            .filter(|part| part.0 == role)
            .map(|part| part.1)
            .sum();
        let answering = book.bonds.get(&role).copied().unwrap_or(0) + leaving;
        if answering == 0 {
            return;
        }
        self.dividends.touched.insert(offender);
        let taken = if role == StakeRole::Host {
            answering
        } else {
            (answering + 9) / 10
        };
        let mut wanted = taken;
        let bonded = book.bonds.entry(role).or_default();
        let own = wanted.min(*bonded);
        *bonded -= own;
        wanted -= own;
        for part in book.leaving.iter_mut().filter(|part| part.0 == role) {
            let own = wanted.min(part.1);
            part.1 -= own;
            wanted -= own;
        }
        book.staked -= taken;
        let reward = if prover == offender { 0 } else { taken / 20 };
        self.credit(prover, reward);
        self.burned += taken - reward;
    }

    fn pay(&mut self, from: AccountId, to: AccountId, amount: u64) {
        self.debit(from, i128::from(amount));
        self.credit(to, i128::from(amount));
    }
}
