//! What one operator signs: verdicts, breakers set by hand, orders to heal.

use std::fmt::Debug;
use std::sync::LazyLock;

use borsh::BorshDeserialize;
use mesh30k_api::heal::HealOrder;
use mesh30k_core::conflict::{ConflictId, ResolveOrder, Verdict};
use mesh30k_core::health::{BreakerOrder, OrderBook};
use mesh30k_core::order::{MAX_ORDER_BYTES, Order, ReplayGuard, SignedOrder};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Scope, SectorId, TimeMs};

use crate::common::operator;
use crate::strict::strict;
use crate::world::CERTIFIED;

const NOW: TimeMs = TimeMs(1 << 40);

pub(crate) static HEAL: LazyLock<SignedOrder<HealOrder>> =
    LazyLock::new(|| sign(HealOrder { scope: Scope::Global, nonce: 1 }));
static BREAKER: LazyLock<SignedOrder<BreakerOrder>> = LazyLock::new(|| {
    sign(BreakerOrder { scope: Scope::Sector(SectorId(1)), reason: "drill".to_owned(), open_for_ms: 1 })
});
static VERDICT: LazyLock<SignedOrder<ResolveOrder>> = LazyLock::new(|| {
    let conflict = ConflictId { sector: SectorId(1), number: 2 };
    sign(ResolveOrder { conflict, verdict: Verdict::Released, reason: "mended".to_owned() })
});

/// The same bytes as an order of each kind: only what the operator signed as that kind is obeyed, and once.
pub fn operator_order(bytes: &[u8]) {
    obey(bytes, &HEAL);
    obey(bytes, &VERDICT);
    if let Some(read) = obey(bytes, &BREAKER) {
        let merged = OrderBook::default().merge(read.clone(), &CERTIFIED.world.context, &[BREAKER.operator], NOW);
        assert_eq!(merged == Ok(true), read == *BREAKER, "{read:?}");
    }
}

fn obey<T: Order + BorshDeserialize + PartialEq + Debug>(
    bytes: &[u8],
    genuine: &SignedOrder<T>,
) -> Option<SignedOrder<T>> {
    let (read, mut guard) = (strict::<SignedOrder<T>>(bytes, MAX_ORDER_BYTES)?, ReplayGuard::new(TimeMs(0)));
    let obeyed = [(); 2].map(|()| guard.admit(&read, &CERTIFIED.world.context, &[genuine.operator], NOW).is_ok());
    assert_eq!(obeyed, [read == *genuine, false], "{read:?}");
    Some(read)
}

fn sign<T: Order>(order: T) -> SignedOrder<T> {
    SignedOrder::sign(order, NOW, &CERTIFIED.world.context, &operator())
}

/// Inputs to begin with.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    vec![("heal", encode(&*HEAL)), ("breaker", encode(&*BREAKER)), ("verdict", encode(&*VERDICT))]
}
