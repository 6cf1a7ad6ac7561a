//! What a task owes its hosts, and how far each payment has got.
//!
//! Each result that is to be paid adds a [`Charge`] to a [`Tab`]. A payment takes the oldest charges
//! of one tab as an [`Invoice`]. They leave the tab only when the ledger has paid them.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::types::{AgentId, EscrowId, NodeId, TimeMs, TxId, Uftns};
use mesh30k_payments::payment::{self, Opening};
use mesh30k_types::failure::Failure;
use serde::{Deserialize, Serialize};

use super::{PartState, TaskRecord};
use crate::order::RunId;
use crate::safeguard::Safeguard;
use crate::status::{Bill, Stage};

/// Identifies a group of charges that can be paid with one aggregated receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TabId {
    pub host: NodeId,
    pub agent: AgentId,
    /// The part and the attempt number of a withheld result. Its host must see a payment of exactly
    /// its receipt, so it has a tab of its own.
    pub prepaid: Option<(u32, u32)>,
}

/// The cost of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charge {
    pub part: u32,
    /// The attempt number in the run's id.
    pub attempt: u32,
    pub receipt: TaskReceipt,
    /// What the ledger would charge for this receipt alone.
    pub expected: Price,
    /// The price plus the reserve for its charges. The task's limit counts this until the payment.
    pub cost_max: Uftns,
    /// The emissions below the baseline that the bill has for this run, in micrograms of CO2e.
    pub saving_ug: u64,
    /// True if the host delivers only after the payment.
    pub is_prepaid: bool,
}

/// What one payment pays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invoice {
    /// The receipt to pay. It covers the tab's oldest `report.runs` charges.
    pub receipt: TaskReceipt,
    /// The escrow's reserve for the carbon charge, the premium and the royalty.
    pub reserve: Uftns,
    /// The task's [deficit](TaskRecord::deficit_ug).
    pub deficit_ug: u64,
    /// The emissions of extra runs that the payment states, in micrograms.
    pub extra_ug: u64,
}

/// What the ledger has charged and credited for an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub price: Price,
    /// The carbon credits that the payer earned, in micrograms.
    pub credits_ug: u64,
    /// The premium that the payer did not pay, because its region is on the access list.
    pub waived_premium: Uftns,
}

/// The unpaid charges for one agent. It is never empty.
#[derive(Clone, Debug)]
pub struct Tab {
    /// Oldest first.
    pub charges: VecDeque<Charge>,
    /// When the tab was opened or last paid.
    pub since: TimeMs,
    /// The payment in progress.
    pub payment: Option<(Invoice, payment::Stage)>,
    /// Why the last payment has failed.
    failure: Option<Failure>,
}

/// All that a task owes and has paid.
#[derive(Clone, Debug, Default)]
pub(super) struct Tabs {
    open: BTreeMap<TabId, Tab>,
    /// The price of each run that was ever charged, by host, part and attempt number.
    charged: BTreeMap<(NodeId, u32, u32), Uftns>,
    /// The prices that each host was paid.
    paid: BTreeMap<NodeId, Uftns>,
    /// The release of each prepayment.
    prepayments: BTreeMap<TabId, TxId>,
}

impl Charge {
    /// Returns the tab to which the charge belongs.
    pub fn tab(&self) -> TabId {
        let report = &self.receipt.report;
        TabId {
            host: report.host,
            agent: report.agent,
            prepaid: self.is_prepaid.then_some((self.part, self.attempt)),
        }
    }
}

impl Invoice {
    /// Returns the amount that its escrow locks.
    pub const fn cost_max(&self) -> Uftns {
        self.receipt.report.price.saturating_add(self.reserve)
    }

    const fn runs(&self) -> usize {
        self.receipt.report.runs as usize
    }
}

impl Tab {
    /// Returns the sum of the hosts' prices.
    pub fn price(&self) -> Uftns {
        total(self.charges.iter().map(|it| it.receipt.report.price))
    }

    /// Returns the most that the oldest `runs` charges were expected to cost.
    pub fn cost_max_of(&self, runs: usize) -> Uftns {
        total(self.charges.iter().take(runs).map(|it| it.cost_max))
    }

    fn cost_max(&self) -> Uftns {
        // A vote may have raised the charges since the runs.
        let excess = self.payment.map_or(Uftns::ZERO, |(invoice, _)| {
            let expected = self.cost_max_of(invoice.runs());
            invoice.cost_max().saturating_sub(expected)
        });
        self.cost_max_of(usize::MAX).saturating_add(excess)
    }

    fn locked(&self) -> Uftns {
        match self.payment {
            Some((invoice, payment::Stage::Opened(_))) => invoice.cost_max(),
            _ => Uftns::ZERO,
        }
    }
}

impl TaskRecord {
    /// Returns the tabs that have unpaid charges.
    pub const fn tabs(&self) -> &BTreeMap<TabId, Tab> {
        &self.tabs.open
    }

    /// Returns the price of a run if it was charged, whether or not that is paid by now.
    pub fn charged_price(&self, host: NodeId, run: RunId) -> Option<Uftns> {
        let key = (host, run.part, run.attempt);
        self.tabs.charged.get(&key).copied()
    }

    /// Returns the sum of the prices that the task has paid a host.
    pub fn paid_to(&self, host: NodeId) -> Uftns {
        self.tabs.paid.get(&host).copied().unwrap_or_default()
    }

    /// Returns the transaction that has paid for a withheld result.
    pub fn prepayment(&self, tab: &TabId) -> Option<TxId> {
        self.tabs.prepayments.get(tab).copied()
    }

    /// Returns the most that the unpaid charges can still take from the payer's balance.
    pub fn unlocked_debt(&self) -> Uftns {
        let tabs = self.tabs.open.values();
        total(tabs.map(|tab| tab.cost_max().saturating_sub(tab.locked())))
    }

    /// Returns what is left of the task's limit, after all that it has paid or may owe.
    pub fn room(&self) -> Uftns {
        let owed_max = total(self.tabs.open.values().map(Tab::cost_max));
        self.max_cost
            .saturating_sub(self.bill.cost_uftns)
            .saturating_sub(owed_max)
    }

    /// Returns by how much the emissions and the credits so far exceed the baseline, in micrograms
    /// of CO2e. The unpaid runs earn credits only for what they save beyond this.
    pub fn deficit_ug(&self) -> u64 {
        let unpaid_savings_ug = self.charges().map(|charge| charge.saving_ug);
        unpaid_savings_ug
            .chain([self.bill.carbon_ug, self.bill.credits_ug])
            .fold(0, u64::saturating_add)
            .saturating_sub(self.bill.baseline_ug)
    }

    /// Returns the bill of the payments so far, plus what the unpaid charges are expected to cost.
    pub(super) fn bill_with_debts(&self) -> Bill {
        let owed = total(self.charges().map(|charge| charge.expected.total));
        let royalties = total(self.charges().map(|charge| charge.expected.royalty));
        Bill {
            cost_uftns: self.bill.cost_uftns.saturating_add(owed),
            royalty_uftns: self.bill.royalty_uftns.saturating_add(royalties),
            owed_uftns: owed,
            locked_uftns: total(self.tabs.open.values().map(Tab::locked)),
            ..self.bill
        }
    }

    /// Names the debts that the task has given up.
    pub(super) fn debt_warnings(&self) -> impl Iterator<Item = String> {
        let given_up = self.tabs.open.iter().filter(|_| self.is_settled);
        given_up.filter_map(|(id, tab)| {
            let failure = tab.failure.as_ref()?;
            Some(format!(
                "this node could not pay node {} its {}: {failure}",
                id.host,
                tab.price()
            ))
        })
    }

    /// Adds a charge to its tab. A run is charged once, however often its host delivers it.
    pub(super) fn on_charged(&mut self, at: TimeMs, charge: &Charge) {
        let report = &charge.receipt.report;
        let key = (report.host, charge.part, charge.attempt);
        if self.tabs.charged.contains_key(&key) && Safeguard::ChargeOnce.is_on() {
            return;
        }

        self.tabs.charged.insert(key, report.price);
        self.bill.paid_parts = self.bill.paid_parts.saturating_add(1);
        let tab = self.tabs.open.entry(charge.tab()).or_insert_with(|| Tab {
            charges: VecDeque::new(),
            since: at,
            payment: None,
            failure: None,
        });
        tab.charges.push_back(*charge);
    }

    pub(super) fn on_invoiced(&mut self, id: &TabId, invoice: &Invoice) {
        if let Some(tab) = self.tabs.open.get_mut(id) {
            tab.payment = Some((*invoice, payment::Stage::New));
        }
    }

    pub(super) fn on_escrow_signed(&mut self, at: TimeMs, id: &TabId, escrow: EscrowId) {
        if let Some(stage) = self.stage_of(id) {
            *stage = payment::Stage::Signed(Opening {
                escrow,
                signed_at: at,
            });
        }
    }

    pub(super) fn on_escrow_opened(&mut self, id: &TabId) {
        if let Some(stage) = self.stage_of(id)
            && let payment::Stage::Signed(opening) = *stage
        {
            *stage = payment::Stage::Opened(opening);
        }
    }

    pub(super) fn on_payment_failed(&mut self, id: &TabId, failure: Failure) {
        if let Some(tab) = self.tabs.open.get_mut(id) {
            tab.payment = None;
            tab.failure = Some(failure);
        }
    }

    /// Moves the invoiced charges from a tab to the bill. Without a `settlement`, they count with
    /// their expected costs.
    pub(super) fn on_paid(
        &mut self,
        at: TimeMs,
        id: &TabId,
        release: Option<TxId>,
        settlement: Option<Settlement>,
    ) {
        let Some(charges) = self.take_invoiced(at, id) else {
            return;
        };

        let (cost, royalty) = match settlement {
            Some(Settlement { price, .. }) => (price.total, price.royalty),
            None => (
                total(charges.iter().map(|it| it.expected.total)),
                total(charges.iter().map(|it| it.expected.royalty)),
            ),
        };
        let bill = &mut self.bill;
        bill.cost_uftns = bill.cost_uftns.saturating_add(cost);
        bill.royalty_uftns = bill.royalty_uftns.saturating_add(royalty);
        if let Some(settlement) = settlement {
            let waived = settlement.waived_premium;
            bill.waived_premium_uftns = bill.waived_premium_uftns.saturating_add(waived);
            bill.credits_ug = bill.credits_ug.saturating_add(settlement.credits_ug);
        }

        let price = total(charges.iter().map(|it| it.receipt.report.price));
        let paid = self.paid_to(id.host).saturating_add(price);
        self.tabs.paid.insert(id.host, paid);
        if let (Some(release), Some(_)) = (release, id.prepaid) {
            self.tabs.prepayments.insert(*id, release);
        }
        for charge in &charges {
            if let Some(PartState::Done(result)) = self.parts.get_mut(charge.part as usize)
                && let Some(run) = result.run.as_mut().filter(|run| run.host == id.host)
            {
                run.payment = release;
            }
        }

        let (part, what) = match charges.as_slice() {
            [charge] => (Some(charge.part), String::new()),
            _ => (None, format!(" for {} parts", charges.len())),
        };
        let transaction = release.map_or_else(String::new, |tx| format!(" in transaction {tx}"));
        let detail = format!("{cost} to node {}{what}{transaction}", id.host);
        self.note(at, part, Stage::Paid, detail);
    }

    /// Removes the charges of a tab's payment, and the tab if that leaves it empty.
    fn take_invoiced(&mut self, at: TimeMs, id: &TabId) -> Option<Vec<Charge>> {
        let tab = self.tabs.open.get_mut(id)?;
        let (invoice, _) = tab.payment.take()?;
        let runs = invoice.runs().min(tab.charges.len());
        let charges = tab.charges.drain(..runs).collect();
        tab.since = at;
        tab.failure = None;
        if tab.charges.is_empty() {
            self.tabs.open.remove(id);
        }
        Some(charges)
    }

    fn stage_of(&mut self, id: &TabId) -> Option<&mut payment::Stage> {
        let (_, stage) = self.tabs.open.get_mut(id)?.payment.as_mut()?;
        Some(stage)
    }

    fn charges(&self) -> impl Iterator<Item = &Charge> {
        self.tabs.open.values().flat_map(|tab| &tab.charges)
    }
}

fn total(amounts: impl Iterator<Item = Uftns>) -> Uftns {
    amounts.fold(Uftns::ZERO, Uftns::saturating_add)
}
