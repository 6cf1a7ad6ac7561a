//! Who can move an escrow, and how much a part costs.

use crate::common::economy::{self, release};
use crate::common::tasks::{
    PART, RESERVE, escrow_terms, mandate_terms, mesh, open, open_with, receipt, report, sum_report,
};
use crate::common::{World, alice, bob, id_of, key, operator, register};
use mesh30k_ledger::features::escrow::{
    CLOSED_ESCROW_MS, EscrowStatus, MAX_RECEIPT_RUNS, TaskReport,
};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::topology::AgentRegistration;
use mesh30k_ledger::movement::Reason;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Field, Rejection};
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, EscrowId, Hash, PERIOD_MS, Scope, Uftns,
};

fn pay(world: &mut World, escrow: EscrowId, report: TaskReport) -> Price {
    economy::pay(world, &alice(), escrow, report).price
}

#[test]
fn c3_host_cannot_be_paid_above_limit() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 3, 600_000);
    let price = Uftns(PART.0 + 1);
    let refused = world.one(
        &alice(),
        release(&world, escrow, TaskReport { price, ..report(0) }),
    );
    assert_eq!(
        refused.rejection(),
        Some(&Rejection::PriceAboveLimit { price, limit: PART })
    );
    assert_eq!(
        pay(
            &mut world,
            escrow,
            TaskReport {
                price: PART,
                ..report(0)
            }
        )
        .base,
        PART
    );
    // Invented fuel earns nothing.
    assert_eq!(
        pay(
            &mut world,
            escrow,
            TaskReport {
                fuel: u64::MAX,
                ..report(1)
            }
        )
        .base,
        Uftns(5_000)
    );
    // Invented tokens cost at most the reserve: 12 million are 1 kWh, which is 190 g here, or 19
    // FTNS.
    let price = pay(
        &mut world,
        escrow,
        TaskReport {
            fuel: 0,
            tokens: 12_000_000,
            ..report(2)
        },
    );
    assert_eq!(
        (price.carbon, price.uncovered),
        (RESERVE, Uftns(19_000_000 - RESERVE.0))
    );
}

#[test]
fn c4_amount_below_price_buys_nothing() {
    let mut world = mesh(World::new());
    let cheap = EscrowOpen {
        amount_per_part: Uftns(1),
        ..escrow_terms(&world, 1, 600_000)
    };
    let (cheap, _) = world.must(&alice(), Operation::EscrowOpen(cheap));
    let refused = world.one(&alice(), release(&world, cheap, report(0)));
    assert_eq!(
        refused.rejection(),
        Some(&Rejection::PriceAboveLimit {
            price: Uftns(5_000),
            limit: Uftns(1)
        })
    );
    let mut lowered = receipt(&world, report(0));
    lowered.report.price = Uftns(1);
    let refused = world.one(
        &alice(),
        Operation::EscrowRelease(EscrowRelease {
            escrow: cheap,
            receipt: lowered,
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
    assert_eq!(refused.rejection(), Some(&Rejection::BadHostSignature));
    assert!(
        !query::escrow(&world.state, &cheap)
            .unwrap()
            .unwrap()
            .is_released(0)
    );
}

#[test]
fn c5_only_opener_or_manager_can_move_escrow() {
    let mut world = mesh(World::new());
    world.must(
        &key(1),
        Operation::Bond(Bond {
            role: StakeRole::Host,
            amount: Uftns::ftns(10),
        }),
    );
    let mandate = mandate_terms(&world).sign(&world.context, &[&alice()]);
    let (escrow, _) = world.must(&key(2), open_with(&world, &mandate, 3));
    let before = query::escrow(&world.state, &escrow).unwrap();
    let moves = [
        release(&world, escrow, report(0)),
        Operation::EscrowCancel(EscrowCancel { escrow }),
    ];
    let not_opener = Rejection::NotOpener {
        opener: id_of(&alice()),
    };
    // The bonded host, a reviewer, another user and the operator.
    for who in [key(1), key(3), bob(), operator()] {
        for op in moves.clone() {
            assert_eq!(world.one(&who, op).rejection(), Some(&not_opener));
        }
    }
    assert_eq!(query::escrow(&world.state, &escrow).unwrap(), before);
    let balance = world.balance(&id_of(&alice()));
    for op in moves {
        world.must(&key(2), op);
    }
    assert_eq!(
        world.balance(&id_of(&alice())),
        balance + 45_000 - 5_476,
        "refunds go to the opener"
    );
}

#[test]
fn host_has_its_income_in_the_block_of_the_release() {
    let mut world = economy::world();
    let locked_before = economy::totals(&world).escrows;
    let escrow = open(&mut world, 1, 600_000);
    let signed = world.signed(&alice(), release(&world, escrow, report(0)));

    let (_, execution) = world.run(10, vec![signed]);
    let mut movements = execution.movements.iter();
    let income = movements
        .find(|movement| movement.reason == Reason::TaskIncome)
        .unwrap();
    assert_eq!(income.account, id_of(&key(1)));
    assert_eq!(income.after.0 - income.before.0, report(0).price.0);
    assert_eq!(economy::totals(&world).escrows, locked_before);
}

#[test]
fn number_of_runs_is_bounded() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 1, 600_000);
    let with_input = TaskReport {
        input: Hash::of(b"in"),
        ..sum_report(2)
    };
    let with_output = TaskReport {
        output: Hash::of(b"out"),
        ..sum_report(2)
    };

    for (report, max) in [
        (sum_report(0), MAX_RECEIPT_RUNS),
        (sum_report(MAX_RECEIPT_RUNS + 1), MAX_RECEIPT_RUNS),
        (with_input, 1),
        (with_output, 1),
    ] {
        let refused = world.one(&alice(), release(&world, escrow, report));
        let expected = Rejection::OutOfBounds {
            field: Field::Runs,
            found: report.runs.into(),
            min: 1,
            max: max.into(),
        };
        assert_eq!(refused.rejection(), Some(&expected));
    }
    pay(&mut world, escrow, sum_report(MAX_RECEIPT_RUNS));
}

#[test]
fn failed_part_is_paid() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 1, 600_000);
    assert_eq!(
        pay(
            &mut world,
            escrow,
            TaskReport {
                exit_code: 3,
                ..report(0)
            }
        )
        .base,
        Uftns(5_000)
    );
}

#[test]
fn cancel_refunds_in_same_transaction() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 3, 600_000);
    pay(&mut world, escrow, report(0));
    let before = world.balance(&id_of(&alice()));
    let (_, outcome) = world.must(&alice(), Operation::EscrowCancel(EscrowCancel { escrow }));
    assert_eq!(
        world.balance(&id_of(&alice())),
        before + 30_000 - outcome.fee().0
    );
    assert_eq!(
        query::escrow(&world.state, &escrow)
            .unwrap()
            .unwrap()
            .status,
        EscrowStatus::Refunded
    );
    let late = world.one(&alice(), release(&world, escrow, report(1)));
    assert_eq!(late.rejection(), Some(&Rejection::EscrowClosed(escrow)));
    assert_eq!(world.run(600_000, vec![]).1.due, []);
}

#[test]
fn closed_escrow_is_kept_for_30_days_and_then_leaves_no_record() {
    let mut world = mesh(World::new());
    let escrows = [600_000, 600_000, 1_000].map(|deadline_ms| open(&mut world, 1, deadline_ms));
    let [settled, cancelled, _expired] = escrows;
    let lasting = open(&mut world, 1, 2 * CLOSED_ESCROW_MS);
    pay(&mut world, settled, report(0));
    world.must(
        &alice(),
        Operation::EscrowCancel(EscrowCancel { escrow: cancelled }),
    );
    world.run(1_000, vec![]);

    world.run(CLOSED_ESCROW_MS - 2_000, vec![]);
    let statuses = escrows.map(|escrow| {
        query::escrow(&world.state, &escrow)
            .unwrap()
            .unwrap()
            .status
    });
    assert_eq!(
        statuses,
        [
            EscrowStatus::Settled,
            EscrowStatus::Refunded,
            EscrowStatus::Refunded
        ]
    );
    world.run(2_000, vec![]);
    for escrow in escrows {
        assert_eq!(
            world
                .state
                .entries()
                .filter(|(key, _)| key.ends_with(&escrow.0))
                .count(),
            0
        );
    }
    assert_eq!(
        query::escrow(&world.state, &lasting)
            .unwrap()
            .unwrap()
            .status,
        EscrowStatus::Open
    );
}

#[test]
fn postponed_deadline_of_a_deleted_escrow_has_no_effect() {
    let mut world = mesh(World::new());
    let frozen_days = CLOSED_ESCROW_MS / PERIOD_MS + 2;
    let escrow = open(&mut world, 1, (frozen_days + 1) * PERIOD_MS);
    for _ in 0..frozen_days {
        let until = world.now().plus_ms(PERIOD_MS);
        world.must(
            &operator(),
            Operation::Freeze(Freeze {
                scope: Scope::Global,
                reason: "drill".into(),
                until,
            }),
        );
        world.run(PERIOD_MS, vec![]);
    }
    // This block postpones the deadline.
    world.run(PERIOD_MS, vec![]);
    world.must(&alice(), Operation::EscrowCancel(EscrowCancel { escrow }));
    world.run(CLOSED_ESCROW_MS, vec![]);
    assert_eq!(query::escrow(&world.state, &escrow).unwrap(), None);
    let is_queued = |world: &World| {
        world
            .state
            .entries()
            .any(|(key, _)| key.ends_with(&escrow.0))
    };
    assert!(is_queued(&world));
    world.run(3 * PERIOD_MS, vec![]);
    assert!(!is_queued(&world));
}

#[test]
fn locked_amount_is_close_to_price() {
    let world = World::new();
    let reserve =
        |price| query::needed_reserve(&world.state, &id_of(&bob()), Uftns(price), None).unwrap();
    assert_eq!(
        [10_000, 100, 1].map(|price| reserve(price).total().0),
        [2_000 + 1_500, 20 + 15, 1 + 5]
    );
}

#[test]
fn agent_is_paid_only_for_its_capabilities() {
    let mut world = mesh(World::new());
    let sensor = AgentRegistration {
        key: key(77).public(),
        class: AgentClass::E,
        capabilities: Capabilities::SENSE.union(Capabilities::RELAY),
    };
    assert!(
        world
            .one(&key(1), register(None, vec![sensor]))
            .is_executed()
    );
    let escrow = open(&mut world, 2, 60_000);
    let mut foreign = report(0);
    foreign.agent = AgentId(41);
    let receipt = foreign.sign(&world.context, &key(1), &key(77));
    let refused = world.one(
        &alice(),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt,
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
    assert!(matches!(
        refused.rejection(),
        Some(Rejection::NotCapable { .. })
    ));
}
