//! Mempool admission: the checks that run on a transaction before it is queued.

use crate::common::{World, alice, bob, id_of, key, operator, register};
use mesh30k_ledger::execute::{Assessment, Urgency, Zip215, assess, count_signed, urgency};
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Freeze, Operation, Propose, Transfer, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{ProposalId, Scope, TimeMs, Uftns};

fn pay(to: &SecretKey, amount: u64) -> Operation {
    Operation::Transfer(Transfer {
        to: id_of(to),
        amount: Uftns(amount),
        memo: String::new(),
    })
}

fn assessed(world: &World, signed: SignedTransaction) -> Result<Assessment, Rejection> {
    assess(&world.state, TimeMs(world.now().0 + 1), &[signed])
        .unwrap()
        .remove(0)
}

#[test]
fn future_nonce_does_not_skip_fee_check() {
    let mut world = World::new();
    assert!(world.one(&alice(), pay(&key(77), 1)).is_executed());
    let ahead = |from: &SecretKey, nonce| {
        let mut tx = world.tx(from, pay(&bob(), 1));
        tx.nonce = nonce;
        tx.sign(&[from])
    };
    let fine = assessed(&world, ahead(&alice(), 9)).unwrap();
    assert_eq!(
        (fine.next_nonce, fine.payer, fine.fee),
        (1, id_of(&alice()), Uftns(15))
    );
    // An account that holds only 1 uFTNS cannot pay the fee, even with a future nonce.
    let poor = assessed(&world, ahead(&key(77), 9));
    assert!(
        matches!(poor, Err(Rejection::FeeUnaffordable { .. })),
        "{poor:?}"
    );
}

#[test]
fn sponsored_registration_rejects_future_nonce() {
    let world = World::new();
    let registration = |nonce| {
        let mut tx = world.tx(&key(20), register(None, Vec::new()));
        tx.nonce = nonce;
        tx.sponsor = Some(id_of(&key(1)));
        let mut signed = tx.sign(&[&key(20)]);
        signed.add_sponsor_signature(&key(1));
        assessed(&world, signed)
    };
    assert_eq!(registration(0).unwrap().payer, id_of(&key(1)));
    assert!(matches!(registration(5), Err(Rejection::NonceAhead { .. })));
}

#[test]
fn only_executable_transactions_are_urgent() {
    let mut world = World::new();
    let urgency = |world: &World, from: &SecretKey, op| {
        let signed = world.signed(from, op);
        assert_eq!(
            assessed(world, signed.clone()).unwrap().urgency,
            Urgency::None,
            "not before its signatures hold"
        );
        urgency(&world.state, world.now().plus_ms(1), &signed).unwrap()
    };
    let freeze = Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "drill".into(),
        until: world.now().plus_ms(60_000),
    });
    assert_eq!(urgency(&world, &operator(), freeze.clone()), Urgency::Order);
    assert!(matches!(
        assessed(&world, world.signed(&bob(), freeze)),
        Err(Rejection::NotEnoughOperators { .. })
    ));
    let kind = ProposalKind::Parameter(vec![ParameterChange {
        parameter: Parameter::HoldMarginMs,
        value: 40,
    }]);
    world.must(&alice(), Operation::Propose(Propose::new("a change", kind)));
    let vote = |proposal| Operation::Vote(Vote::new(ProposalId(proposal), Choice::Yes));
    assert_eq!(urgency(&world, &bob(), vote(1)), Urgency::Vote);
    assert_eq!(
        urgency(&world, &bob(), vote(2)),
        Urgency::None,
        "there is no such proposal"
    );
    assert_eq!(urgency(&world, &bob(), pay(&alice(), 1)), Urgency::None);
}

#[test]
fn verification_stops_at_first_forged_signature() {
    let world = World::new();
    let first = world.signed(&alice(), pay(&bob(), 1));
    let third = world.signed(&bob(), pay(&alice(), 1));
    let mut forged = third.clone();
    forged.signatures[0].signature = first.signatures[0].signature;
    assert_eq!(count_signed(&[&first, &forged, &third], &Zip215), 1);
    assert_eq!(count_signed(&[&first, &third], &Zip215), 2);
}
