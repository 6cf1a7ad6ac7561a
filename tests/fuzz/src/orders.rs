//! Fuzz target for signed operator commands: conflict resolutions, manual breaker overrides and
//! heal commands.

use std::fmt::Debug;
use std::sync::LazyLock;

use borsh::BorshDeserialize;
use mesh30k_api::heal::HealCommand;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Scope, SectorId, TimeMs};
use mesh30k_membership_core::conflict::{ConflictDecision, ConflictId, ResolveCommand};
use mesh30k_membership_core::health::{BreakerCommand, BreakerOverrides};
use mesh30k_types::command::{
    MAX_SIGNED_COMMAND_BYTES, OperatorCommand, ReplayGuard, SignedCommand,
};

use crate::common::operator;
use crate::strict::strict;
use crate::world::CERTIFIED;

const NOW: TimeMs = TimeMs(1 << 40);

pub(crate) static HEAL: LazyLock<SignedCommand<HealCommand>> = LazyLock::new(|| {
    sign(HealCommand {
        scope: Scope::Global,
        nonce: 1,
    })
});
static BREAKER: LazyLock<SignedCommand<BreakerCommand>> = LazyLock::new(|| {
    sign(BreakerCommand {
        scope: Scope::Sector(SectorId(1)),
        reason: "drill".to_owned(),
        open_for_ms: 1,
    })
});
static VERDICT: LazyLock<SignedCommand<ResolveCommand>> = LazyLock::new(|| {
    let conflict = ConflictId {
        sector: SectorId(1),
        number: 2,
    };
    sign(ResolveCommand {
        conflict,
        verdict: ConflictDecision::Released,
        reason: "repaired".to_owned(),
    })
});

/// Decodes the input as each kind of command. A command may be accepted only once, and only if the
/// operator signed it as that kind.
pub fn operator_order(bytes: &[u8]) {
    obey(bytes, &HEAL);
    obey(bytes, &VERDICT);
    if let Some(read) = obey(bytes, &BREAKER) {
        let merged = BreakerOverrides::default().merge(
            read.clone(),
            &CERTIFIED.world.context,
            &[BREAKER.operator],
            NOW,
        );
        assert_eq!(merged == Ok(true), read == *BREAKER, "{read:?}");
    }
}

fn obey<T: OperatorCommand + BorshDeserialize + PartialEq + Debug>(
    bytes: &[u8],
    genuine: &SignedCommand<T>,
) -> Option<SignedCommand<T>> {
    let read = strict::<SignedCommand<T>>(bytes, MAX_SIGNED_COMMAND_BYTES)?;
    let mut guard = ReplayGuard::new(TimeMs(0));
    let obeyed = [(); 2].map(|()| {
        guard
            .admit(&read, &CERTIFIED.world.context, &[genuine.operator], NOW)
            .is_ok()
    });
    assert_eq!(obeyed, [read == *genuine, false], "{read:?}");
    Some(read)
}

fn sign<T: OperatorCommand>(order: T) -> SignedCommand<T> {
    SignedCommand::sign(order, NOW, &CERTIFIED.world.context, &operator())
}

/// Returns the seed inputs.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("heal", encode(&*HEAL)),
        ("breaker", encode(&*BREAKER)),
        ("verdict", encode(&*VERDICT)),
    ]
}
