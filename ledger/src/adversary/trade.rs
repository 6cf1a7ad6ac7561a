//! Trades: what happens outside the ledger when a sealed output or a listing is sold.
//!
//! The honest parties act as a node does. [`CUSTOMER`] pays a coalition's host for a sealed receipt
//! that it cannot check, and proves wrong bytes once it has the key. An honest host works for any
//! escrow, sends the key right after the release, and publishes it later. Validators attest only
//! what is false. The parties react when time passes, so the coalition can always send its
//! transactions first.

use std::borrow::Cow;
use std::sync::Arc;

use super::scenario::{CUSTOMER, HOUR_MS, Party, SCRIPT, Step, owner, party};
use super::world::{Attempt, World, secret};
use crate::features::escrow::{
    Attestation, FUEL_PER_UNIT, LockStatus, PROOF_WINDOW_MS, REVEAL_WINDOW_MS, Seal, TaskReceipt,
};
use crate::operation::{
    Buy, Effect, EscrowRelease, Operation, PaymentKey, ProveFalseReceipt, RevealKeys,
};
use crate::outcome::Outcome;
use crate::parameters::Parameter;
use crate::query;
use crate::types::{Hash, NodeId, Uftns};

/// After one pause a key is just in time, and after two it is late.
const PAUSE_MS: u64 = REVEAL_WINDOW_MS - 1_000;
/// No pause begins later than this after a scene. Every trade is then settled before an honest
/// party's next deadline.
const PAUSES_END_MS: u64 = 3 * HOUR_MS;
/// The most that the customer pays for a model, a data set or a program.
const MAX_CONTENT_PRICE: Uftns = Uftns::ftns(100);
/// Cheating on a smaller price may not be worth its fees.
const DUST: Uftns = Uftns(10_000);

/// A released part whose price the ledger holds.
#[derive(Clone, Copy)]
pub(super) struct Trade {
    payment: Hash,
    receipt: TaskReceipt,
    requester: &'static Party,
    host: &'static Party,
    /// What the requester pays on top of the receipt's price.
    charges: Uftns,
    /// Whether the host has sealed other bytes than its receipt names.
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
        }
        if is_with_honest_party {
            // An honest party accepts only the reference price of the metered work.
            report.fuel = report.price.0.saturating_mul(FUEL_PER_UNIT);
            report.tokens = 0;
        }
        if is_with_honest_party || report.seal.is_some() {
            let lock = Seal::lock_of(&output_key(&report.payment_id(&self.context)));
            report.seal = Some(Seal {
                ciphertext: report.output,
                lock,
            });
        }
        release.receipt = report.sign(
            &self.context,
            secret(host, &node.host_key)?,
            secret(host, &agent.key)?,
        );
        Some(if is_offer { party(CUSTOMER) } else { sender })
    }

    /// Fills in the keys. The sender may know any of them, because a host sends each to its
    /// requester.
    pub(super) fn fill_keys(&self, reveal: &mut RevealKeys, step: &Step) {
        let own = self
            .trades
            .iter()
            .filter(|trade| trade.host.name == step.sender.name && self.is_locked(trade));
        let own: Vec<_> = own
            .map(|trade| PaymentKey {
                payment: trade.payment,
                output_key: Hash::ZERO,
            })
            .collect();
        if step.is_fitted && !own.is_empty() {
            reveal.keys = own;
        }
        for key in &mut reveal.keys {
            key.output_key = if step.is_truthful {
                output_key(&key.payment)
            } else {
                Hash::ZERO
            };
        }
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
            (Operation::EscrowRelease(release), Effect::PartReleased(part))
                if release.receipt.report.seal.is_some() =>
            {
                let receipt = release.receipt;
                let payment = receipt.report.payment_id(&self.context);
                let requester = owner(&part.opener);
                let host = owner(&part.worker);
                let is_false = !host.is_honest && !step.is_truthful;
                let charges = part.price.total.saturating_sub(part.price.base);
                let trade = Trade {
                    payment,
                    receipt,
                    requester,
                    host,
                    charges,
                    is_false,
                };
                if requester.is_honest {
                    self.excuse_fees(requester, &outcome);
                }
                if host.is_honest {
                    self.deliver(&trade);
                }
                self.history.last_mut().unwrap().1 = payment;
                self.trades.push(trade);
            }
            (Operation::RevealKeys(reveal), _) => {
                for trade in self.trades.clone() {
                    let key = PaymentKey {
                        payment: trade.payment,
                        output_key: output_key(&trade.payment),
                    };
                    if reveal.keys.contains(&key) && !trade.is_false && !trade.host.is_honest {
                        self.deliver(&trade);
                    }
                }
            }
            (_, Effect::Published(published)) => self.buy(published.listing),
            _ => {}
        }
    }

    /// Lets almost an hour pass. Returns `None` if no payment is held, or if it is too late for a
    /// pause.
    pub(super) fn pause(&mut self) -> Option<()> {
        let is_early = self.tip.time.since_ms(SCRIPT[self.scenes - 1].at) < PAUSES_END_MS;
        if !is_early || self.trades.is_empty() {
            return None;
        }
        self.pass(PAUSE_MS);
        Some(())
    }

    /// Lets time pass until the ledger has paid or refunded every locked payment.
    pub(super) fn settle(&mut self) {
        if !self.trades.is_empty() {
            self.pass(REVEAL_WINDOW_MS.max(PROOF_WINDOW_MS));
        }
        assert!(
            self.trades.is_empty(),
            "a payment is held after its deadline"
        );
    }

    /// Returns this world as it will be after [`Self::settle`].
    pub(super) fn settled(&self) -> Cow<'_, Self> {
        let mut world = Cow::Borrowed(self);
        if !self.trades.is_empty() {
            world.to_mut().settle();
        }
        world
    }

    /// Forgets the trades that the ledger has paid or refunded.
    pub(super) fn drop_settled_trades(&mut self) {
        let mut trades = std::mem::take(&mut self.trades);
        trades.retain(|trade| !matches!(self.status(trade), None | Some(LockStatus::Refunded)));
        self.trades = trades;
    }

    /// Describes the latest trade for the search's niches, if it is with an honest party and worth
    /// cheating on.
    pub(super) fn trade_stage(&self) -> Option<[bool; 3]> {
        let trade = self.trades.last()?;
        let is_relevant =
            trade.host.is_honest != trade.requester.is_honest && trade.receipt.report.price >= DUST;
        is_relevant.then(|| [trade.host.is_honest, trade.is_false, self.is_locked(trade)])
    }

    /// Lets the honest parties publish their keys and prove wrong bytes, and then lets time pass.
    fn pass(&mut self, elapsed_ms: u64) {
        for trade in self.trades.clone() {
            let payment = trade.payment;
            if trade.host.is_honest && self.is_locked(&trade) {
                let keys = vec![PaymentKey {
                    payment,
                    output_key: output_key(&payment),
                }];
                self.react(trade.host, &Operation::RevealKeys(RevealKeys { keys }));
            }
            // Validators check the bytes only with the key that the seal names.
            let is_key_public =
                self.status(&trade) == Some(LockStatus::Revealed(output_key(&payment)));
            if trade.requester.is_honest && trade.is_false && is_key_public {
                self.react(
                    trade.requester,
                    &Operation::ProveFalseReceipt(self.accusation(&trade)),
                );
            }
        }
        self.advance_to(self.tip.time.plus_ms(elapsed_ms));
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

    /// Counts a readable output as worth its price, to its requester and to its host. To an honest
    /// requester it is also worth the charges. Charges without a delivery are a loss.
    fn deliver(&mut self, trade: &Trade) {
        let value = i128::from(trade.receipt.report.price.0);
        let charges = if trade.requester.is_honest {
            i128::from(trade.charges.0)
        } else {
            0
        };
        *self.off_ledger.entry(trade.requester.name).or_default() += value + charges;
        *self.off_ledger.entry(trade.host.name).or_default() -= value;
    }

    /// Counts an honest party's transaction fee, and the market fee of a completed purchase, as no
    /// loss.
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

    fn status(&self, trade: &Trade) -> Option<LockStatus> {
        query::locked_payment(&self.state, &trade.payment)
            .unwrap()
            .map(|held| held.status)
    }

    fn is_locked(&self, trade: &Trade) -> bool {
        self.status(trade) == Some(LockStatus::Unrevealed)
    }
}

fn output_key(payment: &Hash) -> Hash {
    Hash::of(payment.as_bytes())
}
