//! Prepaid capacity: escrows that draw on it, loans, resale and expiry.

use crate::common::economy::*;
use crate::common::tasks::{escrow_terms, mandate_terms, report};
use crate::common::{World, alice, bob, id_of, key, operator};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::features::prepaid::PREPAID_MS;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, PERIOD_MS, Uftns};
use proptest::prelude::*;

/// The cost of one part for Alice, who gets the access discount, and for Bob, who pays the premium.
const ALICE_PAYS: u64 = 3_976;
const BOB_PAYS: u64 = 6_476;

fn left(world: &World, id: Hash) -> Option<u64> {
    query::prepaid(&world.state, &id).unwrap().map(|prepaid| prepaid.left.0)
}

/// Returns an escrow that locks 15,000 uFTNS of the capacity per part.
fn drawing(world: &World, prepaid: Hash, parts: u32) -> EscrowOpen {
    EscrowOpen { prepaid: Some(prepaid), ..escrow_terms(world, parts, 100 * PERIOD_MS) }
}

fn draw(world: &World, prepaid: Hash, parts: u32) -> Operation {
    Operation::EscrowOpen(drawing(world, prepaid, parts))
}

const fn close(prepaid: Hash) -> Operation {
    Operation::ClosePrepaid(ClosePrepaid { prepaid })
}

#[test]
fn host_is_paid_only_for_work_and_the_rest_returns() {
    let mut world = world();
    let net = gains(&mut world, [alice(), key(1)], |world| {
        let id = prepay(world, &alice(), 40_000);
        assert!(!listing(world, Item::Compute.listing_id(&id_of(&key(1)))).is_open, "sold out");
        publish(world, &key(1), offer(Item::Compute, 5_000, 1, 0));
        assert_eq!(world.refusal(&alice(), draw(world, id, 3)), "prepaid_short");
        assert_eq!([world.refusal(&bob(), draw(world, id, 1)), world.refusal(&key(1), close(id))], ["not_owner"; 2]);
        let (escrow, _) = world.must(&alice(), draw(world, id, 2));
        let source = query::escrow(&world.state, &escrow).unwrap().unwrap().prepaid.unwrap();
        assert_eq!((left(world, id), source.rate), (Some(10_000), Uftns(900)), "the rate is fixed");
        let elsewhere = release(world, escrow, TaskReport { host: NodeId(2), ..report(0) });
        assert_eq!(world.refusal(&alice(), elsewhere), "not_prepaid_host");
        pay(world, &alice(), escrow, report(0));
        world.must(&alice(), Operation::EscrowCancel(EscrowCancel { escrow }));
        assert_eq!(left(world, id), Some(40_000 - ALICE_PAYS));
        world.must(&alice(), close(id));
        assert_eq!(world.refusal(&alice(), close(id)), "unknown");
    });
    assert_eq!(net, [-(ALICE_PAYS as i64) - 400, 5_000 - 1_000_000], "less the market fee and the listing's price");
}

#[test]
fn capacity_expires_and_its_escrows_follow_two_days_later() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 40_000);
    let end = world.now().plus_ms(PREPAID_MS);
    world.must(&alice(), draw(&world, id, 1));
    let times = [end.0 - 1, end.0, end.0 + 2 * PERIOD_MS - 1, end.0 + 2 * PERIOD_MS];
    let refunds = times.map(|at| gains(&mut world, [alice()], |world| _ = world.run(at - world.now().0, vec![]))[0]);
    assert_eq!((refunds, left(&world, id)), ([0, 25_000, 0, 15_000], None));
}

#[test]
fn mandate_draws_on_the_payers_capacity() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    let own = prepay(&mut world, &key(2), 100_000);
    let mandate = mandate_terms(&world).sign(&world.context, &[&alice()]);
    let open = |world: &World, id, parts| EscrowOpen { mandate: Some(mandate.clone()), ..drawing(world, id, parts) };
    assert_eq!(world.refusal(&key(2), Operation::EscrowOpen(open(&world, id, 4))), "mandate_exceeded");
    assert_eq!(world.refusal(&key(2), Operation::EscrowOpen(open(&world, own, 1))), "not_owner");
    let net = gains(&mut world, [alice(), key(2)], |world| _ = settle(world, &key(2), open(world, id, 1), report(0)));
    let used = query::mandate(&world.state, &mandate.terms.id(&world.context)).unwrap().unwrap().used.0;
    assert_eq!((net, left(&world, id), used), ([0, 0], Some(100_000 - ALICE_PAYS), ALICE_PAYS));
}

#[test]
fn unspent_loan_returns_to_the_lender() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    for (to, amount, for_ms, code) in [
        (bob(), 0, HOUR_MS, "zero_amount"),
        (bob(), u64::MAX, HOUR_MS, "prepaid_short"),
        (bob(), 1, PREPAID_MS + 1, "deadline_too_far"),
        (alice(), 1, HOUR_MS, "self_reference"),
    ] {
        assert_eq!(world.refusal(&alice(), lend(&world, id, &to, amount, for_ms)), code);
    }
    let (loan, _) = world.must(&alice(), lend(&world, id, &bob(), 30_000, HOUR_MS));
    let open = drawing(&world, loan, 1);
    settle(&mut world, &bob(), open, report(0));
    assert_eq!([id, loan].map(|id| left(&world, id)), [Some(70_000), Some(30_000 - BOB_PAYS)]);
    world.run(HOUR_MS, vec![]);
    assert_eq!([id, loan].map(|id| left(&world, id)), [Some(100_000 - BOB_PAYS), None]);
}

#[test]
fn lender_recalls_a_loan_that_is_in_an_escrow() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    let (loan, _) = world.must(&alice(), lend(&world, id, &bob(), 30_000, HOUR_MS));
    let (escrow, _) = world.must(&bob(), draw(&world, loan, 2));
    assert_eq!(world.refusal(&operator(), Operation::EscrowCancel(EscrowCancel { escrow })), "not_opener");
    world.must(&alice(), Operation::EscrowCancel(EscrowCancel { escrow }));
    world.must(&alice(), close(loan));
    assert_eq!(left(&world, id), Some(100_000));
}

#[test]
fn capacity_is_not_sold_below_its_refund() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    assert_eq!(world.refusal(&alice(), Operation::Publish(offer(Item::Prepaid(id), 999_999, 1, 0))), "out_of_bounds");
}

#[test]
fn borrower_cannot_turn_loan_into_cash() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    let own_program = publish(&mut world, &bob(), offer(Item::Program(content("module")), 0, 0, 200_000));
    let (loan, _) = world.must(&alice(), lend(&world, id, &bob(), 60_000, HOUR_MS));
    let net = gains(&mut world, [bob(), alice()], |world| {
        for op in
            [lend(world, loan, &operator(), 1, 1_000), Operation::Publish(offer(Item::Prepaid(loan), 1_000_000, 1, 0))]
        {
            assert_eq!(world.refusal(&bob(), op), "not_owner");
        }
        let open = EscrowOpen { listing: Some(own_program), reserve_per_part: Uftns(6_000), ..drawing(world, loan, 1) };
        settle(world, &bob(), open, report(0));
        // The refund of an escrow that outlives the loan goes to the lender.
        let (escrow, _) = world.must(&bob(), draw(world, loan, 2));
        world.must(&bob(), close(loan));
        world.must(&bob(), Operation::EscrowCancel(EscrowCancel { escrow }));
    });
    assert_eq!((net, left(&world, id)), ([0, 30_000], Some(70_000 - BOB_PAYS)));
}

#[test]
fn resale_keeps_host_rate_and_deadline() {
    let mut world = world();
    let id = prepay(&mut world, &alice(), 100_000);
    let resale = publish(&mut world, &alice(), offer(Item::Prepaid(id), 1_100_000, 90_000, 0));
    let mut bought = Hash::ZERO;
    let net = gains(&mut world, [alice(), bob()], |world| bought = world.must(&bob(), buy(resale, 40_000)).0);
    assert_eq!((net, left(&world, id), left(&world, bought)), ([44_000, -44_440], Some(60_000), Some(40_000)));
    let [old, new] = [id, bought].map(|id| query::prepaid(&world.state, &id).unwrap().unwrap());
    assert_eq!((new.owner, new.host, new.rate, new.deadline), (id_of(&bob()), old.host, old.rate, old.deadline));
    assert_eq!(world.refusal(&bob(), buy(resale, 50_001)), "out_of_bounds");
    // A listing does not lock the capacity, so a buyer must not pay for what the seller has since spent.
    world.must(&alice(), draw(&world, id, 1));
    let net =
        gains(&mut world, [bob()], |world| assert_eq!(world.refusal(&bob(), buy(resale, 50_000)), "prepaid_short"));
    assert_eq!(net, [0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    /// In any order of loans, draws, closings and expiries, the owner gets back everything that did not pay for work.
    #[test]
    fn unspent_capacity_returns_to_its_owner(moves in proptest::collection::vec((0..5_u8, any::<u8>()), 1..20)) {
        let mut world = world_with(|genesis| _ = genesis.parameters.0.insert(Parameter::DividendTreasuryPpm, 0));
        let mut ids = vec![prepay(&mut world, &alice(), 200_000)];
        let mut escrows = vec![];
        let mut spent = 0;
        let net = gains(&mut world, [alice(), bob()], |world| {
            for (kind, pick) in moves {
                let id = ids[usize::from(pick) % ids.len()];
                let holder = if id == ids[0] { alice() } else { bob() };
                match kind {
                    0 => {
                        let signed = world.signed(&alice(), lend(world, ids[0], &bob(), 40_000, 3 * PERIOD_MS));
                        ids.push(signed.id());
                        world.run(10, vec![signed]);
                    }
                    1 => {
                        let signed = world.signed(&holder, draw(world, id, 2));
                        escrows.push((holder, signed.id()));
                        world.run(10, vec![signed]);
                    }
                    2 => if let Some((opener, escrow)) = escrows.pop()
                        && world.one(&opener, release(world, escrow, report(0))).is_executed()
                    {
                        spent += if opener.public() == bob().public() { BOB_PAYS } else { ALICE_PAYS };
                    },
                    3 => _ = world.one(&holder, close(id)),
                    _ => _ = world.run(u64::from(pick) * HOUR_MS + 1, vec![]),
                }
            }
            world.run(PREPAID_MS + 2 * PERIOD_MS, vec![]);
        });
        prop_assert_eq!((net, totals(&world).escrows), ([200_000 - spent as i64, 0], Uftns::ZERO));
    }
}
