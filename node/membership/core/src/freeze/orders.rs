//! Open orders: freezes and thaws that are still collecting the operators' signatures.
//!
//! An order is an ordinary freeze or thaw transaction. Each operator signs the same bytes, and the
//! signatures are gossiped one by one. The node that first holds enough of them assembles the
//! command. Nothing here needs the ledger to make blocks.
//!
//! The transaction expires when the order closes. The ledger and every node then refuse it, so a
//! signature that another operator has kept is worthless afterwards.
//!
//! An operator backs one order for each scope, the one that was opened last. Nodes therefore agree
//! in whatever order signatures arrive, and a replayed signature displaces nothing.

use std::collections::BTreeMap;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{Scope, TimeMs, TxId};

/// Time for which an order collects signatures, and for which its transaction is valid.
pub const ORDER_OPEN_MS: u64 = 3_600_000;
/// Maximum number of scopes for which one operator backs an order.
pub const MAX_ORDERS_PER_OPERATOR: usize = 16;
/// Maximum number of an operator's signatures that a node takes, and so relays, in a minute.
const SIGNATURES_PER_MINUTE: u32 = 30;
const MINUTE_MS: u64 = 60_000;
/// Tolerated lead of the signer's clock.
const CLOCK_SKEW_MS: u64 = 5 * MINUTE_MS;

/// Returns when an order was opened.
pub const fn opened_at(order: &Transaction) -> TimeMs {
    TimeMs(order.valid_until.0.saturating_sub(ORDER_OPEN_MS))
}

/// Returns when an order stops collecting signatures.
pub fn closes_at(order: &Transaction) -> TimeMs {
    match &order.op {
        Operation::Freeze(freeze) => order.valid_until.min(freeze.until),
        _ => order.valid_until,
    }
}

/// Returns whether an operator's command should sign this order instead of opening a new one.
///
/// The order must have a minute left, in which it can reach all nodes and a block. The order of a
/// freeze that lasts under two minutes must have half of its time left.
pub fn is_worth_signing(order: &Transaction, now: TimeMs) -> bool {
    let closes = closes_at(order);
    let needed_ms = MINUTE_MS.min(closes.since_ms(opened_at(order)) / 2);
    check_is_open(order, now).is_ok() && closes.since_ms(now) >= needed_ms
}

fn check_is_open(order: &Transaction, now: TimeMs) -> Result<(), OrderRefusal> {
    if now >= closes_at(order) {
        return Err(OrderRefusal::NotOpen(now));
    }
    if opened_at(order) > now.plus_ms(CLOCK_SKEW_MS) {
        return Err(OrderRefusal::ValidTooLong {
            valid_until: order.valid_until,
            now,
        });
    }
    Ok(())
}

/// One operator's verified signature of an order.
#[derive(Clone, Debug)]
pub struct OrderSignature {
    pub order: Transaction,
    pub id: TxId,
    pub scope: Scope,
    pub signature: KeyedSignature,
}

impl OrderSignature {
    /// Returns the form in which it is gossiped.
    pub fn to_signed(&self) -> SignedTransaction {
        SignedTransaction {
            signatures: vec![self.signature],
            ..self.order.clone().sign(&[])
        }
    }

    const fn precedence(&self) -> (TimeMs, TxId) {
        (opened_at(&self.order), self.id)
    }
}

/// The effect of a signature. Each variant holds the order with all of its known signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Added {
    /// The node had this signature already.
    Known(SignedTransaction),
    /// The order needs more signatures.
    Open(SignedTransaction),
    /// The order is now a command.
    Complete(SignedTransaction),
}

/// The reason why a valid signature is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderRefusal {
    #[error("the order is not open at {0}; repeat the command to open a new one")]
    NotOpen(TimeMs),
    #[error(
        "an order must expire within an hour, but this one is valid until {valid_until}, and the \
         time is {now}"
    )]
    ValidTooLong { valid_until: TimeMs, now: TimeMs },
    #[error("this operator has signed a newer order for the same scope")]
    Superseded,
    #[error("this operator has signed open orders for {MAX_ORDERS_PER_OPERATOR} scopes already")]
    TooMany,
    #[error("this operator has signed {SIGNATURES_PER_MINUTE} orders within a minute; retry later")]
    TooFast,
}

/// The signatures of the open orders.
#[derive(Clone, Debug, Default)]
pub struct OpenOrders {
    signatures: BTreeMap<(PublicKey, Scope), OrderSignature>,
    minute: u64,
    /// The number of signatures taken from each operator in that minute.
    taken: BTreeMap<PublicKey, u32>,
}

impl OpenOrders {
    /// Adds a signature to its order, which is complete once it has `threshold` of them.
    pub fn add(
        &mut self,
        new: OrderSignature,
        threshold: u8,
        now: TimeMs,
    ) -> Result<Added, OrderRefusal> {
        self.retain(|held| now < closes_at(&held.order));
        check_is_open(&new.order, now)?;

        let operator = new.signature.key;
        let order = self.with_all_signatures(&new);
        if order.signatures.len() >= usize::from(threshold) {
            return Ok(Added::Complete(order));
        }

        match self.signatures.get(&(operator, new.scope)) {
            Some(held) if held.id == new.id => return Ok(Added::Known(order)),
            Some(held) if held.precedence() > new.precedence() => {
                return Err(OrderRefusal::Superseded);
            }
            None if self.count_of(operator) >= MAX_ORDERS_PER_OPERATOR => {
                return Err(OrderRefusal::TooMany);
            }
            _ => {}
        }

        self.count_against_rate(operator, now)?;
        self.signatures.insert((operator, new.scope), new);
        Ok(Added::Open(order))
    }

    /// Keeps only the signatures for which `keep` returns `true`.
    pub fn retain(&mut self, keep: impl Fn(&OrderSignature) -> bool) {
        self.signatures.retain(|_, held| keep(held));
    }

    /// Returns the signatures of the orders that are open at `now`.
    pub fn signatures(&self, now: TimeMs) -> impl Iterator<Item = &OrderSignature> {
        let held = self.signatures.values();
        held.filter(move |held| now < closes_at(&held.order))
    }

    /// Returns the order of `one`, with that signature and all others that are held for it.
    pub fn with_all_signatures(&self, one: &OrderSignature) -> SignedTransaction {
        let held = self.signatures.values().filter(|held| held.id == one.id);
        let by_key: BTreeMap<PublicKey, KeyedSignature> = held
            .chain([one])
            .map(|each| (each.signature.key, each.signature))
            .collect();
        SignedTransaction {
            signatures: by_key.into_values().collect(),
            ..one.to_signed()
        }
    }

    fn count_of(&self, operator: PublicKey) -> usize {
        let keys = self.signatures.keys();
        keys.filter(|(key, _)| *key == operator).count()
    }

    /// Without this limit, one stolen key could flood the network with new orders.
    fn count_against_rate(&mut self, operator: PublicKey, now: TimeMs) -> Result<(), OrderRefusal> {
        let minute = now.0 / MINUTE_MS;
        if minute != self.minute {
            self.minute = minute;
            self.taken.clear();
        }

        let taken = self.taken.entry(operator).or_default();
        if *taken >= SIGNATURES_PER_MINUTE {
            return Err(OrderRefusal::TooFast);
        }
        *taken = taken.saturating_add(1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::freeze::{MAX_FREEZE_MS, verify_freeze_command};
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::operation::Freeze;
    use mesh30k_ledger::operators::Operators;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{AccountId, AgentId, ChainId, Hash, Uftns};

    use super::*;

    const NOW: TimeMs = TimeMs(600_000);

    fn key(operator: u8) -> SecretKey {
        SecretKey::from_seed([operator; 32])
    }

    fn signature(operator: u8, scope: Scope, opened: TimeMs) -> OrderSignature {
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let until = opened.plus_ms(MAX_FREEZE_MS);
        let freeze = Operation::Freeze(Freeze {
            scope,
            reason: "drill".into(),
            until,
        });
        let account = AccountId::of_scope(scope);
        let expiry = opened.plus_ms(ORDER_OPEN_MS);
        let order = Transaction::new(&context, account, opened.0, expiry, Uftns::ZERO, freeze);
        OrderSignature {
            id: order.id(),
            scope,
            signature: order.clone().sign(&[&key(operator)]).signatures[0],
            order,
        }
    }

    fn global(operator: u8, opened: TimeMs) -> OrderSignature {
        signature(operator, Scope::Global, opened)
    }

    #[test]
    fn distinct_operators_make_a_valid_command() {
        let mut orders = OpenOrders::default();
        let mut add = |operator| orders.add(global(operator, NOW), 3, NOW).unwrap();
        assert!(matches!(add(3), Added::Open(_)));
        assert!(matches!(add(3), Added::Known(_)));
        assert!(matches!(add(1), Added::Open(_)));
        assert!(matches!(add(3), Added::Known(_)));
        let Added::Complete(command) = add(2) else {
            panic!("three operators have signed");
        };

        let operators = Operators {
            threshold: 3,
            keys: (1..=4).map(|operator| key(operator).public()).collect(),
        };
        verify_freeze_command(&command, &operators, &command.tx.context(), NOW).unwrap();
    }

    #[test]
    fn order_is_open_for_an_hour() {
        let mut orders = OpenOrders::default();
        orders.add(global(1, NOW), 2, NOW).unwrap();
        let late = NOW.plus_ms(ORDER_OPEN_MS);
        assert_eq!(orders.signatures(late).count(), 0);
        assert_eq!(
            orders.add(global(2, NOW), 2, late),
            Err(OrderRefusal::NotOpen(late))
        );
    }

    #[test]
    fn order_that_is_valid_for_longer_than_an_hour_is_refused() {
        let mut orders = OpenOrders::default();
        let skewed = NOW.plus_ms(CLOCK_SKEW_MS);
        orders.add(global(1, skewed), 2, NOW).unwrap();

        let postdated = global(2, skewed.plus_ms(1));
        let valid_until = postdated.order.valid_until;
        assert!(!is_worth_signing(&postdated.order, NOW));
        assert_eq!(
            orders.add(postdated, 2, NOW),
            Err(OrderRefusal::ValidTooLong {
                valid_until,
                now: NOW
            })
        );
    }

    #[test]
    fn order_that_is_about_to_close_is_not_worth_signing() {
        let mut order = global(1, NOW).order;
        let last = NOW.plus_ms(ORDER_OPEN_MS - MINUTE_MS);
        assert!(is_worth_signing(&order, last));
        assert!(!is_worth_signing(&order, last.plus_ms(1)));

        order.op = Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "shortest".into(),
            until: NOW.plus_ms(MINUTE_MS),
        });
        assert!(is_worth_signing(&order, NOW.plus_ms(30_000)));
        assert!(!is_worth_signing(&order, NOW.plus_ms(30_001)));
    }

    #[test]
    fn newer_order_replaces_an_operators_older_one_for_good() {
        let mut orders = OpenOrders::default();
        let newer = NOW.plus_ms(1);
        orders.add(global(1, NOW), 2, NOW).unwrap();
        orders.add(global(1, newer), 2, NOW).unwrap();
        assert_eq!(
            orders.add(global(1, NOW), 2, NOW),
            Err(OrderRefusal::Superseded)
        );
        assert!(matches!(
            orders.add(global(2, NOW), 2, NOW),
            Ok(Added::Open(_))
        ));
        assert!(matches!(
            orders.add(global(2, newer), 2, NOW),
            Ok(Added::Complete(_))
        ));
    }

    #[test]
    fn one_operator_cannot_flood_or_crowd_out_another() {
        let mut orders = OpenOrders::default();
        let by_scope = (0..100).map(|agent| signature(1, Scope::Agent(AgentId(agent)), NOW));
        let by_time = (0..100).map(|ms| global(2, NOW.plus_ms(ms)));
        let mut taken = |new: &OrderSignature| orders.add(new.clone(), 2, NOW).is_ok();
        assert_eq!(by_scope.filter(&mut taken).count(), 16);
        assert_eq!(by_time.filter(&mut taken).count(), 30);
        assert!(taken(&global(3, NOW)));
    }
}
