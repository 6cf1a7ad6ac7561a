//! Payment against delivery, with a host or a requester that cheats. Node 1 is the host.

use crate::common::economy::{
    content, gains, listing, offer, one_part, publish, rate, release, settle, task, totals, world,
};
use crate::common::mesh as private;
use crate::common::tasks::{PART, false_receipt, mesh, receipt, report};
use crate::common::{World, agent_key, agents, alice, bob, id_of, key, operator, register};
use mesh30k_ledger::features::escrow::{
    CLOSED_ESCROW_MS, LockStatus, PROOF_WINDOW_MS, REFUND_RECORD_MS, REVEAL_WINDOW_MS, Seal,
    TaskReport,
};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::movement::{Reason, Step};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::types::{Hash, NodeId, Scope, Uftns};

const KEY: Hash = Hash([7; 32]);
/// The base price in [`report`].
const PRICE: i64 = 5_000;
/// Bob's premium of 20 %.
const PREMIUM: u64 = 1_000;
/// The carbon charge for [`report`]: 4,751 ug at 0.1 uFTNS each, rounded up.
const CARBON: u64 = 476;
/// What Bob pays for a part without a royalty.
const TOTAL: i64 = PRICE + (PREMIUM + CARBON) as i64;
/// What the host's renewable half saves, in micrograms.
const SAVED_UG: u64 = 4_751;

fn sealed() -> TaskReport {
    TaskReport {
        seal: Some(Seal {
            ciphertext: Hash::of(b"sealed"),
            lock: Seal::lock_of(&KEY),
        }),
        ..report(0)
    }
}

pub fn reveal(keys: &[(Hash, Hash)]) -> Operation {
    let keys = keys
        .iter()
        .map(|&(payment, output_key)| PaymentKey {
            payment,
            output_key,
        })
        .collect();
    Operation::RevealKeys(RevealKeys { keys })
}

/// Bob releases a sealed part. Returns the id of its payment.
fn lock_payment(world: &mut World) -> Hash {
    let open = one_part(world, PART);
    settle(world, &bob(), open, sealed());
    sealed().payment_id(&world.context)
}

/// Returns a ledger with fees, and an operation with which node 1 unlocks a payment on it.
pub fn example() -> (World, Operation) {
    let mut world = mesh(World::new());
    let payment = lock_payment(&mut world);
    (world, reveal(&[(payment, KEY)]))
}

/// Lets time pass, and returns what the host and Bob gain.
fn wait(world: &mut World, elapsed_ms: u64) -> [i64; 2] {
    gains(world, [key(1), bob()], |world| {
        _ = world.run(elapsed_ms, Vec::new())
    })
}

fn status(world: &World, payment: &Hash) -> Option<LockStatus> {
    query::locked_payment(&world.state, payment)
        .unwrap()
        .map(|held| held.status)
}

fn proof(world: &World, validators: &[u8]) -> Operation {
    Operation::ProveFalseReceipt(false_receipt(world, receipt(world, sealed()), validators))
}

/// Bob releases a sealed part of node 4's program, which has a royalty of 10 %. Returns the listing
/// and the payment.
fn lock_with_royalty(world: &mut World) -> (Hash, Hash) {
    let program = publish(
        world,
        &key(4),
        offer(Item::Program(content("module")), 0, 0, 100_000),
    );
    let open = EscrowOpen {
        listing: Some(program),
        ..one_part(world, PART)
    };
    settle(world, &bob(), open, sealed());
    (program, sealed().payment_id(&world.context))
}

/// Returns the treasury, the carbon pool and the balance of node 4, and Bob's credits in
/// micrograms.
fn proceeds(world: &World) -> [u64; 4] {
    let credits = query::credits(&world.state, &id_of(&bob()))
        .unwrap()
        .unwrap_or_default();
    [
        totals(world).treasury.0,
        totals(world).carbon_pool.0,
        world.balance(&id_of(&key(4))),
        credits.held_ug,
    ]
}

#[test]
fn charges_credits_and_rating_weight_wait_for_the_end_of_the_lock() {
    let mut world = world();
    let (program, payment) = lock_with_royalty(&mut world);
    let [treasury, pool, seller, credits_ug] = proceeds(&world);
    world.must(&bob(), rate(program, 5));
    world.must(&key(1), reveal(&[(payment, KEY)]));
    assert_eq!(
        (credits_ug, listing(&world, program).rating.weight),
        (0, Uftns(1))
    );

    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [PRICE, 0]);
    assert_eq!(
        proceeds(&world),
        [treasury + PREMIUM, pool + CARBON, seller + 500, SAVED_UG]
    );
    let paid = listing(&world, program);
    assert_eq!(
        (paid.impact.runs, paid.impact.buyers, paid.impact.earned),
        (1, 1, Uftns(500))
    );
    assert_eq!(
        (paid.rating.count, paid.rating.weight),
        (1, Uftns((PREMIUM + CARBON) / 2))
    );
}

#[test]
fn undelivered_part_costs_nothing_and_earns_nothing() {
    for is_proven in [false, true] {
        let mut world = world();
        let balance = world.balance(&id_of(&bob()));
        let (program, payment) = lock_with_royalty(&mut world);
        let before = proceeds(&world);
        world.must(&bob(), rate(program, 5));
        if is_proven {
            world.must(&key(1), reveal(&[(payment, KEY)]));
            world.must(&bob(), proof(&world, &[2, 3, 4]));
        }
        world.run(REVEAL_WINDOW_MS, Vec::new());
        assert_eq!(
            (world.balance(&id_of(&bob())), proceeds(&world)),
            (balance, before)
        );
        assert_eq!(
            (before[3], listing(&world, program).rating.weight),
            (0, Uftns(1))
        );
    }
}

#[test]
fn lock_is_paid_although_its_listing_is_closed() {
    let mut world = world();
    let (program, payment) = lock_with_royalty(&mut world);
    world.must(&key(1), reveal(&[(payment, KEY)]));
    world.must(&key(4), Operation::Unlist(Unlist { listing: program }));
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [PRICE, 0]);
}

/// No transaction deletes a listing, so the test corrupts the state.
#[test]
fn failed_payout_is_refunded() {
    let mut world = world();
    let (program, payment) = lock_with_royalty(&mut world);
    world.must(&key(1), reveal(&[(payment, KEY)]));
    let before = proceeds(&world);
    let listing_key = [b"cL".as_slice(), program.0.as_slice()].concat();
    world.state.apply([(listing_key, None)].into());
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [0, TOTAL + 500]);
    assert_eq!(
        (status(&world, &payment), proceeds(&world)),
        (Some(LockStatus::Refunded), before)
    );
}

#[test]
fn refund_returns_retired_credits() {
    let mut world = world();
    task(&mut world, &bob(), PART, report(0));
    world.must(
        &bob(),
        Operation::RetireCredits(RetireCredits { amount_ug: 1_000 }),
    );
    let used_ug = |world: &World| {
        query::credits(&world.state, &id_of(&bob()))
            .unwrap()
            .unwrap()
            .offset_ug
    };
    lock_payment(&mut world);
    assert_eq!(used_ug(&world), 1_000);
    world.run(REVEAL_WINDOW_MS, Vec::new());
    assert_eq!(used_ug(&world), 0);
}

#[test]
fn carbon_pool_reconciles_during_and_after_a_lock() {
    for is_revealed in [false, true] {
        let mut world = world();
        let (escrow, _) = world.must(&bob(), Operation::EscrowOpen(one_part(&world, PART)));
        let signed = world.signed(&bob(), release(&world, escrow, sealed()));
        let (block, execution) = world.run(10, vec![signed]);
        let mut sums = CarbonReport::default();
        sums.add_block(&world.state, &block, &execution.outcomes)
            .unwrap();
        let pool = |world: &World| sums.carbon_pool(&world.genesis.pools, &totals(world));
        assert_eq!((pool(&world).balances(), pool(&world).in_uftns), (true, 0));
        if is_revealed {
            world.must(
                &key(1),
                reveal(&[(sealed().payment_id(&world.context), KEY)]),
            );
        }
        world.run(REVEAL_WINDOW_MS.max(PROOF_WINDOW_MS), Vec::new());
        assert_eq!(
            (pool(&world).balances(), pool(&world).in_uftns),
            (true, if is_revealed { CARBON } else { 0 })
        );
    }
}

#[test]
fn host_is_paid_once_and_only_after_its_key_is_public() {
    let mut world = world();
    let host = id_of(&key(1));
    let payment = sealed().payment_id(&world.context);
    assert_eq!(
        gains(&mut world, [key(1)], |world| _ = lock_payment(world)),
        [0]
    );
    assert_eq!(
        query::unrevealed_payments(&world.state, &host, 9).unwrap(),
        [(payment, Seal::lock_of(&KEY))]
    );
    assert_eq!(
        query::locked_earnings(&world.state, &host).unwrap(),
        report(0).price
    );

    assert_eq!(wait(&mut world, REVEAL_WINDOW_MS - 100), [0, 0]);
    world.must(&key(1), reveal(&[(payment, KEY)]));
    assert_eq!(status(&world, &payment), Some(LockStatus::Revealed(KEY)));
    assert!(
        query::unrevealed_payments(&world.state, &host, 9)
            .unwrap()
            .is_empty()
    );
    assert_eq!(
        wait(&mut world, PROOF_WINDOW_MS - 1),
        [0, 0],
        "a late key does not shorten the time for a proof"
    );
    assert_eq!(wait(&mut world, 1), [PRICE, 0]);
    assert_eq!(world.refusal(&key(1), reveal(&[(payment, KEY)])), "unknown");
    assert_eq!(wait(&mut world, REVEAL_WINDOW_MS + PROOF_WINDOW_MS), [0, 0]);
    assert_eq!(
        query::locked_earnings(&world.state, &host).unwrap(),
        Uftns::ZERO
    );
}

#[test]
fn locked_payment_is_owed_until_it_becomes_income() {
    let mut world = world();
    let payment = lock_payment(&mut world);
    let owed = |world: &World| {
        let funds = query::funds(&world.state, &id_of(&bob()), 100).unwrap();
        funds.locked_payments_uftns
    };
    world.must(&key(1), reveal(&[(payment, KEY)]));
    assert_eq!(owed(&world), Uftns(TOTAL as u64));

    let (_, execution) = world.run(PROOF_WINDOW_MS, Vec::new());
    let mut movements = execution.movements.iter();
    let income = movements
        .find(|it| it.reason == Reason::TaskIncome)
        .unwrap();
    assert_eq!((income.step, income.account), (Step::START, id_of(&key(1))));
    assert_eq!(income.after.0 - income.before.0, PRICE as u64);
    assert_eq!(owed(&world), Uftns::ZERO);
}

#[test]
fn withheld_key_is_refunded_without_a_transaction() {
    let mut world = world();
    let payment = lock_payment(&mut world);
    for wrong in [
        &[(payment, Hash::ZERO)][..],
        &[(Hash::ZERO, KEY)],
        &[(payment, KEY), (payment, KEY)],
    ] {
        assert_eq!(world.refusal(&key(1), reveal(wrong)), "unknown");
    }
    assert_eq!(wait(&mut world, REVEAL_WINDOW_MS), [0, TOTAL]);
    assert_eq!(world.refusal(&key(1), reveal(&[(payment, KEY)])), "unknown");
    world.must(&bob(), proof(&world, &[2, 3, 4]));
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [0, 0]);
    assert_eq!(status(&world, &payment), Some(LockStatus::Refunded));
}

#[test]
fn refunded_payment_leaves_no_record_and_is_not_paid() {
    let mut world = world();
    let payment = lock_payment(&mut world);
    assert_eq!(wait(&mut world, REVEAL_WINDOW_MS), [0, TOTAL]);
    assert_eq!(wait(&mut world, REFUND_RECORD_MS), [0, 0]);
    assert_eq!(status(&world, &payment), None);
}

#[test]
fn escrow_outlives_its_holds_by_30_days() {
    for is_revealed in [true, false] {
        let mut world = mesh(World::new());
        let payment = lock_payment(&mut world);
        let escrow = query::locked_payment(&world.state, &payment)
            .unwrap()
            .unwrap()
            .escrow;
        if is_revealed {
            world.must(&key(1), reveal(&[(payment, KEY)]));
        }
        // The lock ends late, because the network has stopped.
        assert_eq!(
            wait(&mut world, CLOSED_ESCROW_MS),
            if is_revealed { [PRICE, 0] } else { [0, TOTAL] }
        );
        wait(&mut world, CLOSED_ESCROW_MS - 1);
        assert_eq!(
            query::escrow(&world.state, &escrow)
                .unwrap()
                .unwrap()
                .locked_parts,
            0
        );
        wait(&mut world, 1);
        assert_eq!(query::escrow(&world.state, &escrow).unwrap(), None);
    }
}

#[test]
fn proven_receipt_is_refunded_before_and_after_its_key_is_public() {
    for is_revealed in [false, true] {
        let mut world = world();
        let payment = lock_payment(&mut world);
        if is_revealed {
            world.must(&key(1), reveal(&[(payment, KEY)]));
        }
        let proof = proof(&world, &[2, 3, 4]);
        assert_eq!(
            gains(&mut world, [key(1), bob()], |world| _ =
                world.must(&alice(), proof)),
            [0, TOTAL]
        );
        assert_eq!(wait(&mut world, REVEAL_WINDOW_MS + PROOF_WINDOW_MS), [0, 0]);
    }
}

#[test]
fn deregistered_host_cannot_escape_a_proof() {
    let mut world = private::mesh(2);
    world.must(&key(2), register(None, agents(0..1)));
    world.must(&key(1), private::claim());
    let balance = world.balance(&id_of(&key(1)));
    let report = TaskReport {
        host: NodeId(2),
        ..sealed()
    };
    let signed = report.sign(&world.context, &key(2), &agent_key(0));
    let (escrow, _) = world.must(&key(1), Operation::EscrowOpen(one_part(&world, PART)));
    world.must(
        &key(1),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt: signed,
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
    world.must(&key(2), reveal(&[(report.payment_id(&world.context), KEY)]));
    world.must(&key(2), private::remove(2));

    // Any other ciphertext would also open wrong bytes.
    let mut forged = signed;
    forged.report.seal = Some(Seal {
        ciphertext: Hash::ZERO,
        lock: Seal::lock_of(&KEY),
    });
    let is_slashable =
        [signed, forged].map(|it| query::is_slashable_receipt(&world.state, &it).unwrap());
    assert_eq!(is_slashable, [true, false]);
    let [proof, forgery] =
        [signed, forged].map(|it| Operation::ProveFalseReceipt(false_receipt(&world, it, &[1])));
    assert_eq!(world.refusal(&key(1), forgery), "unknown_node");
    world.must(&key(1), proof);
    assert_eq!(world.balance(&id_of(&key(1))), balance);
    assert!(query::is_jailed(&world.state, &id_of(&key(2))).unwrap());
}

#[test]
fn host_cannot_escape_a_refund_by_accusing_itself_first() {
    let mut world = world();
    world.must(&key(1), proof(&world, &[2, 3, 4]));
    let (escrow, _) = world.must(&bob(), Operation::EscrowOpen(one_part(&world, PART)));
    assert_eq!(
        world.refusal(&bob(), release(&world, escrow, sealed())),
        "already_done"
    );
}

#[test]
fn requester_that_has_the_key_cannot_take_the_payment_back() {
    let mut world = world();
    let two_parts = EscrowOpen {
        parts: 2,
        ..one_part(&world, PART)
    };
    let escrow = settle(&mut world, &bob(), two_parts, sealed()).escrow;
    let payment = sealed().payment_id(&world.context);
    world.must(&bob(), Operation::EscrowCancel(EscrowCancel { escrow }));
    assert_eq!(
        world.refusal(&bob(), proof(&world, &[2, 3])),
        "too_few_attestations"
    );
    // This would make the host's own transaction fail, together with its other keys.
    assert_eq!(world.refusal(&bob(), reveal(&[(payment, KEY)])), "unknown");
    // This would replace the record with a new one.
    let (other, _) = world.must(&bob(), Operation::EscrowOpen(one_part(&world, PART)));
    assert_eq!(
        world.refusal(&bob(), release(&world, other, sealed())),
        "already_done"
    );
    world.must(
        &bob(),
        Operation::EscrowCancel(EscrowCancel { escrow: other }),
    );
    world.must(&key(1), reveal(&[(payment, KEY)]));
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [PRICE, 0]);
}

#[test]
fn only_a_successful_reveal_is_free() {
    let (mut world, reveal) = example();
    let (_, first) = world.must(&key(1), reveal.clone());
    let repeated = world.one(&key(1), reveal);
    assert!(
        first.fee().is_zero() && !repeated.fee().is_zero(),
        "{first:?} {repeated:?}"
    );
}

#[test]
fn global_freeze_postpones_the_deadline_for_the_key() {
    let mut world = world();
    let payment = lock_payment(&mut world);
    let until = world.now().plus_ms(REVEAL_WINDOW_MS);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    assert_eq!(wait(&mut world, REVEAL_WINDOW_MS), [0, 0]);
    world.must(&key(1), reveal(&[(payment, KEY)]));
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS), [PRICE, 0]);
}

#[test]
fn payment_locked_under_a_wrong_clock_is_paid_on_time() {
    let mut world = world();
    let today = world.now();
    world.jump(365 * mesh30k_ledger::types::PERIOD_MS, Vec::new());
    let payment = lock_payment(&mut world);
    world.must(&key(1), reveal(&[(payment, KEY)]));
    world.rewind(today);
    assert_eq!(wait(&mut world, PROOF_WINDOW_MS - 1), [0, 0]);
    assert_eq!(wait(&mut world, 1), [PRICE, 0]);
}
