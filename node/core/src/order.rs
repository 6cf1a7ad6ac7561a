//! An operator's order: signed for one chain and one purpose, void after a minute, obeyed once.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{Hash, TimeMs};

/// An order is taken this long after it was issued, and this long before: clocks differ.
pub const ORDER_VALID_MS: u64 = 60_000;
/// Most bytes of a signed order.
pub const MAX_ORDER_BYTES: usize = 4_096;
/// Orders that are remembered until they are void, at most; more are refused, for a forgotten one could be replayed.
const MAX_OBEYED: usize = 4_096;

/// What an operator can order.
pub trait Order: BorshSerialize {
    /// Is signed with it, so that its bytes pass for no order of another kind.
    const KIND: &'static str;
}

/// Why an order is not obeyed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderRefusal {
    #[error("key {0} is no operator's on this chain; name one with --key")]
    NoOperator(PublicKey),
    #[error("the order's signature does not hold on this chain")]
    BadSignature,
    #[error("the order is of {issued} and it is {now}, more than a minute apart; check the clock and sign it anew")]
    Untimely { issued: TimeMs, now: TimeMs },
    #[error("the order was obeyed before, or is older than this run of the node; sign it anew")]
    Replayed,
    #[error("{MAX_OBEYED} orders came within two minutes; wait a minute")]
    TooMany,
}

/// An order with the signature of one operator.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedOrder<T> {
    pub order: T,
    pub issued: TimeMs,
    pub operator: PublicKey,
    pub signature: Signature,
}

impl<T: Order> SignedOrder<T> {
    /// Signs an order for one chain.
    #[must_use]
    pub fn sign(order: T, issued: TimeMs, chain: &ChainContext, key: &SecretKey) -> Self {
        let unsigned = Self { order, issued, operator: key.public(), signature: Signature([0; 64]) };
        Self { signature: key.sign(unsigned.id(chain).as_bytes()), ..unsigned }
    }

    /// Names it: the hash that is signed.
    #[must_use]
    pub fn id(&self, chain: &ChainContext) -> Hash {
        signing_hash(Domain::OperatorOrder, chain, &encode(&(T::KIND, &self.order, self.issued, self.operator)))
    }

    /// Checks who signed it, whenever that was: for orders that are kept on record.
    ///
    /// # Errors
    /// [`OrderRefusal::NoOperator`], [`OrderRefusal::BadSignature`].
    pub fn check_signature(&self, chain: &ChainContext, operators: &[PublicKey]) -> Result<(), OrderRefusal> {
        if !operators.contains(&self.operator) {
            return Err(OrderRefusal::NoOperator(self.operator));
        }
        let holds = verify(&self.operator, self.id(chain).as_bytes(), &self.signature);
        holds.then_some(()).ok_or(OrderRefusal::BadSignature)
    }

    /// Checks who signed it and when: enough for an order that changes nothing the second time.
    ///
    /// # Errors
    /// As [`Self::check_signature`], and [`OrderRefusal::Untimely`].
    pub fn check(&self, chain: &ChainContext, operators: &[PublicKey], now: TimeMs) -> Result<(), OrderRefusal> {
        if now.0.abs_diff(self.issued.0) > ORDER_VALID_MS {
            return Err(OrderRefusal::Untimely { issued: self.issued, now });
        }
        self.check_signature(chain, operators)
    }
}

/// Lets each order pass once.
#[derive(Debug)]
pub struct ReplayGuard {
    started: TimeMs,
    obeyed: BTreeMap<Hash, TimeMs>,
}

impl ReplayGuard {
    /// What was issued before `started` is refused: an earlier run of the process may have obeyed it.
    #[must_use]
    pub const fn new(started: TimeMs) -> Self {
        Self { started, obeyed: BTreeMap::new() }
    }

    /// Checks an order and remembers it.
    ///
    /// # Errors
    /// The first reason not to obey it.
    pub fn admit<T: Order>(
        &mut self,
        signed: &SignedOrder<T>,
        chain: &ChainContext,
        operators: &[PublicKey],
        now: TimeMs,
    ) -> Result<(), OrderRefusal> {
        signed.check(chain, operators, now)?;
        self.obeyed.retain(|_, issued| now.since_ms(*issued) <= ORDER_VALID_MS);
        if self.obeyed.len() >= MAX_OBEYED {
            return Err(OrderRefusal::TooMany);
        }
        let is_new = signed.issued >= self.started && self.obeyed.insert(signed.id(chain), signed.issued).is_none();
        is_new.then_some(()).ok_or(OrderRefusal::Replayed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{context, key};

    impl Order for u8 {
        const KIND: &'static str = "one";
    }

    impl Order for i8 {
        const KIND: &'static str = "another";
    }

    #[test]
    fn an_order_holds_once_for_its_chain_its_kind_and_its_minute() {
        let (chain, operators, now) = (context(), [key(1).public()], TimeMs(1_000_000));
        let signed = SignedOrder::sign(7_u8, now, &chain, &key(1));
        let mut guard = ReplayGuard::new(now);
        assert_eq!(guard.admit(&signed, &chain, &operators, now), Ok(()));
        let last = now.plus_ms(ORDER_VALID_MS);
        assert_eq!(guard.admit(&signed, &chain, &operators, last), Err(OrderRefusal::Replayed));
        assert_eq!(ReplayGuard::new(last).admit(&signed, &chain, &operators, last), Err(OrderRefusal::Replayed));
        for untimely in [last.plus_ms(1), TimeMs(0)] {
            assert!(matches!(signed.check(&chain, &operators, untimely), Err(OrderRefusal::Untimely { .. })));
        }
        assert!(matches!(signed.check(&chain, &[key(2).public()], now), Err(OrderRefusal::NoOperator(_))));
        let fork = ChainContext { genesis: Hash([8; 32]), ..chain };
        assert_eq!(signed.check(&fork, &operators, now), Err(OrderRefusal::BadSignature));
        let recast = SignedOrder { order: 7_i8, issued: now, operator: signed.operator, signature: signed.signature };
        assert_eq!(recast.check(&chain, &operators, now), Err(OrderRefusal::BadSignature));
    }
}
