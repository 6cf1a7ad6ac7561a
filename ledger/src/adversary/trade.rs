//! Trades: what happens outside the ledger when work or a listing is sold.
//!
//! A release stands for a delivered result. [`CUSTOMER`] pays the coalition's hosts for their
//! receipts, and an honest host works for any escrow. Validators attest only what is false.
//!
//! The ledger cannot see a delivery, and a proof refunds nothing. The nodes limit those losses,
//! with credit limits and sampled reruns. Every paid result therefore counts as worth its price
//! here, even a wrong one, and the search looks for any other profit.

use std::sync::Arc;

use super::scenario::{CUSTOMER, Party, Step, owner, party};
use super::world::{Attempt, World, secret};
use crate::features::escrow::{Attestation, FUEL_PER_UNIT, MAX_RECEIPT_RUNS, TaskReceipt};
use crate::features::market::Item;
use crate::operation::{Buy, Effect, EscrowRelease, Operation, ProveFalseReceipt};
use crate::outcome::Outcome;
use crate::parameters::Parameter;
use crate::query;
use crate::types::{Hash, NodeId, Uftns};

/// The most that the customer pays for a model, a data set or a program.
const MAX_CONTENT_PRICE: Uftns = Uftns::ftns(100);
/// Cheating on a smaller price may not be worth its fees.
const DUST: Uftns = Uftns(10_000);

/// A released receipt.
#[derive(Clone, Copy)]
pub(super) struct Trade {
    receipt: TaskReceipt,
    requester: &'static Party,
    host: &'static Party,
    /// What the requester pays on top of the receipt's price.
    charges: Uftns,
    /// Whether a rerun gives another output than the receipt names.
    is_false: bool,
}

impl World {
    /// Completes and signs a receipt. Returns the party that sends the release: the customer, if a
    /// member of the coalition offers its own work for the customer's escrow.
    pub(super) fn negotiate(
        &self,
        release: &mut EscrowRelease,
        step: &Step,
    ) -> Option<&'static Party> {
        let state = &self.state;
        let sender = step.sender;
        let escrow = query::escrow(state, &release.escrow).unwrap()?;
        let mut report = release.receipt.report;

        let is_wanted = escrow.opener == party(CUSTOMER).account
            && !query::is_jailed(state, &sender.account).unwrap();
        let own_node = if is_wanted {
            query::node_of_account(state, &sender.account).unwrap()
        } else {
            None
        };
        let offered = own_node.and_then(|node| query::agents_of_node(state, node).unwrap().pop());
        let is_offer = offered.is_some();
        let agent = offered.or_else(|| query::agent(state, report.agent).unwrap())?;
        let node = query::node(state, agent.node).unwrap()?;
        let host = owner(&node.account);

        let is_with_honest_party = is_offer || (host.is_honest && !sender.is_honest);
        if step.is_fitted || is_with_honest_party {
            report.task = escrow.task;
            report.module = escrow.module;
            report.agent = agent.id;
            report.host = agent.node;
            report.part %= escrow.parts;
            report.price = report.price.min(escrow.amount_per_part);
            report.runs = report.runs.clamp(1, MAX_RECEIPT_RUNS);
            if report.runs > 1 {
                report.input = Hash::ZERO;
                report.output = Hash::ZERO;
            }
        }

        if is_with_honest_party {
            // An honest party accepts only the reference price of the metered work.
            report.fuel = report.price.0.saturating_mul(FUEL_PER_UNIT);
            report.tokens = 0;
        }
        if host.is_honest {
            // An honest host serves only the models of honest sellers.
            report.model = report.model.filter(|model| {
                let listing = query::listing(state, &model.listing).unwrap();
                listing.is_some_and(|listing| owner(&listing.seller).is_honest)
            });
        }

        release.receipt = report.sign(
            &self.context,
            secret(host, &node.host_key)?,
            secret(host, &agent.key)?,
        );
        Some(if is_offer { party(CUSTOMER) } else { sender })
    }

    /// Returns an accusation of the trade's receipt, with the attestations that honest validators
    /// give for it.
    pub(super) fn accusation(&self, trade: &Trade) -> ProveFalseReceipt {
        let validators = query::validator_set(&self.state).unwrap();
        let witnesses = validators.0.iter().take(if trade.is_false {
            validators.quorum()
        } else {
            0
        });
        let attestations = witnesses.map(|validator| {
            Attestation::sign(
                validator.node,
                &trade.receipt.report,
                &self.context,
                &owner(&validator.account).key,
            )
        });
        ProveFalseReceipt {
            receipt: Box::new(trade.receipt),
            attestations: attestations.collect(),
        }
    }

    /// Stores a step of the coalition, and records what it offers or delivers.
    pub(super) fn act(&mut self, step: &Arc<Step>, Attempt { op, applied }: Attempt) {
        let outcome = applied.outcomes[0].clone();
        self.accept(step, applied);
        let Outcome::Executed { effect, .. } = &outcome else {
            unreachable!()
        };
        match (op, effect) {
            (Operation::EscrowRelease(release), Effect::PartReleased(part)) => {
                let receipt = release.receipt;
                let requester = owner(&part.opener);
                let host = owner(&part.worker);
                // A receipt for several runs names no output, so no rerun can refute it.
                let is_false = !host.is_honest && !step.is_truthful && receipt.report.runs == 1;
                let trade = Trade {
                    receipt,
                    requester,
                    host,
                    charges: part.price.total.saturating_sub(part.price.base),
                    is_false,
                };

                if requester.is_honest {
                    self.excuse_fees(requester, &outcome);
                }
                self.deliver(&trade);
                self.last_trade = Some(trade);
            }
            (_, Effect::Published(published)) => self.buy(published.listing),
            _ => {}
        }
    }

    /// Describes the latest trade for the search's niches, if it is with an honest party and worth
    /// cheating on.
    pub(super) fn trade_kind(&self) -> Option<[bool; 3]> {
        let trade = self.last_trade.as_ref()?;
        let report = &trade.receipt.report;
        let is_relevant = trade.host.is_honest != trade.requester.is_honest && report.price >= DUST;
        is_relevant.then_some([trade.host.is_honest, trade.is_false, report.runs > 1])
    }

    /// The customer buys what the coalition lists, and credits only at the carbon price or below.
    /// The seller delivers nothing that the ledger does not hand over.
    fn buy(&mut self, id: Hash) {
        let listing = query::listing(&self.state, &id).unwrap().unwrap();
        let carbon_price = Uftns(query::parameter(&self.state, Parameter::CarbonPrice).unwrap());
        let max_price = if listing.item.content().is_some() {
            MAX_CONTENT_PRICE
        } else {
            carbon_price
        };
        let buy = Buy {
            listing: id,
            quantity: listing.terms.stock.max(1),
            max_price,
            deliver_to: Some(NodeId(1)),
        };
        self.react(party(CUSTOMER), &Operation::Buy(buy));
    }

    /// Executes an honest party's transaction, unless the ledger rejects it.
    fn react(&mut self, sender: &Party, op: &Operation) {
        let Ok(applied) = self.submit(sender, op, 1) else {
            return;
        };
        self.excuse_fees(sender, &applied.outcomes[0]);
        self.commit(applied.changes);
    }

    /// Counts a result as worth its price, to its requester and to its host. To an honest requester
    /// it is also worth the charges. An honest host's price includes the royalty of its model.
    fn deliver(&mut self, trade: &Trade) {
        let value = i128::from(trade.receipt.report.price.0);
        let charges = if trade.requester.is_honest {
            i128::from(trade.charges.0)
        } else {
            0
        };
        *self.off_ledger.entry(trade.requester.name).or_default() += value + charges;
        *self.off_ledger.entry(trade.host.name).or_default() -= value;

        let report = &trade.receipt.report;
        if let Some(model) = report.model.filter(|_| trade.host.is_honest) {
            let listing = query::listing(&self.state, &model.listing)
                .unwrap()
                .unwrap();
            if matches!(listing.item, Item::Model(_)) {
                let royalty = report.price.share(listing.terms.royalty_ppm.into());
                *self.off_ledger.entry(trade.host.name).or_default() += i128::from(royalty.0);
            }
        }
    }

    /// Credits an honest party's transaction fee, and the market fee of a completed purchase, back
    /// to it off the ledger, so that they do not count as a loss.
    fn excuse_fees(&mut self, payer: &Party, outcome: &Outcome) {
        let market_fee = match outcome {
            Outcome::Executed {
                effect: Effect::Bought(bought),
                ..
            } => bought.fee,
            _ => Uftns::ZERO,
        };
        *self.off_ledger.entry(payer.name).or_default() +=
            i128::from(outcome.fee().0 + market_fee.0);
    }
}
