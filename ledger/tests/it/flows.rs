//! End-to-end ledger scenarios: governance votes, freezes, task payment and node registration.

use crate::common::tasks::{mesh, open, receipt, report};
use crate::common::{
    self, World, agents, alice, bob, id_of, key, node_registration, operator, register,
};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::{Zip215, assess, select};
use mesh30k_ledger::features::escrow::{EscrowStatus, TaskReceipt, TaskReport};
use mesh30k_ledger::features::freeze::{FreezeCommandError, verify_freeze_command};
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind, ProposalStatus};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Effect, EscrowRelease, Freeze, HostRegistered, Operation, PartReleased, Propose, Proposed,
    Thaw, Transfer, Vote, Voted,
};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::records::{Due, Globals};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::StateRead as _;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{
    AccountId, AgentId, ClusterId, EscrowId, Hash, NodeId, ProposalId, Scope, SectorId, TimeMs,
    Uftns,
};

fn propose(parameter: Parameter, value: u64) -> Operation {
    let kind = ProposalKind::Parameter(vec![ParameterChange { parameter, value }]);
    Operation::Propose(Propose::new("a change", kind))
}

fn vote(choice: Choice) -> Operation {
    Operation::Vote(Vote::new(ProposalId(1), choice))
}

fn pay(to: &SecretKey, amount: u64) -> Operation {
    Operation::Transfer(Transfer {
        to: id_of(to),
        amount: Uftns(amount),
        memo: String::new(),
    })
}

fn rejection(outcome: &Outcome) -> &Rejection {
    outcome.rejection().expect("rejected")
}

#[test]
fn passed_proposal_executes_automatically() {
    let mut world = World::new();
    let opened = world.one(&alice(), propose(Parameter::HoldMarginMs, 40));
    assert!(matches!(
        opened,
        Outcome::Executed {
            effect: Effect::Proposed(Proposed {
                proposal: ProposalId(1),
                ..
            }),
            ..
        }
    ));
    let opened_at = world.now();
    assert!(world.one(&alice(), vote(Choice::Yes)).is_executed());
    assert!(world.one(&bob(), vote(Choice::No)).is_executed());
    // Tokens received during the vote add no power: Bob votes again after a payment.
    let held = world.balance(&id_of(&bob()));
    let transactions = vec![
        world.signed(&key(2), pay(&bob(), Uftns::ftns(900).0)),
        world.signed(&bob(), vote(Choice::No)),
    ];
    let again = world.run(10, transactions).1.outcomes.remove(1);
    let Outcome::Executed {
        effect: Effect::Voted(Voted { weight, .. }),
        ..
    } = again
    else {
        panic!("{again:?}")
    };
    assert_eq!(weight, Uftns(held));
    assert_eq!(
        query::next_due(&world.state).unwrap(),
        Some(opened_at.plus_ms(4_500)),
        "the interim count"
    );

    let (_, counted) = world.run(5_000, vec![]);
    let event = |status| DueEvent::Proposal {
        proposal: ProposalId(1),
        status,
    };
    assert_eq!(counted.due, vec![event(ProposalStatus::Queued)]);
    assert_eq!(
        query::parameter(&world.state, Parameter::HoldMarginMs).unwrap(),
        0
    );
    assert!(world.run(1_999, vec![]).1.due.is_empty());
    assert_eq!(
        world.run(1, vec![]).1.due,
        vec![event(ProposalStatus::Executed)]
    );
    assert_eq!(
        query::parameter(&world.state, Parameter::HoldMarginMs).unwrap(),
        40
    );
    assert!(
        query::next_due(&world.state).unwrap() > Some(world.now().plus_ms(86_400_000)),
        "nothing else is due"
    );
    assert!(matches!(
        rejection(&world.one(&bob(), vote(Choice::Yes))),
        Rejection::VotingEnded { .. }
    ));
}

#[test]
fn proposals_stay_within_hard_bounds() {
    let mut world = World::new();
    let outcome = world.one(&alice(), propose(Parameter::ClusterSize, 1));
    assert!(matches!(
        rejection(&outcome),
        Rejection::ParameterBounds {
            found: 1,
            min: 2,
            ..
        }
    ));
    let outcome = world.one(
        &key(1),
        Operation::Vote(Vote::new(ProposalId(9), Choice::Yes)),
    );
    assert!(matches!(rejection(&outcome), Rejection::UnknownProposal(_)));
}

#[test]
fn global_freeze_allows_only_governance_until_lifted() {
    let mut world = World::new();
    let until = world.now().plus_ms(60_000);
    let freeze = |until| {
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        })
    };
    let order = world.signed(&operator(), freeze(until));
    let operators = world.genesis.operators.clone();
    let now = world.now();
    assert_eq!(
        verify_freeze_command(&order, &operators, &world.context, now)
            .unwrap()
            .until,
        Some(until)
    );
    let mut wrapped = order.clone();
    wrapped.signatures.push(KeyedSignature {
        key: alice().public(),
        signature: order.signatures[0].signature,
    });
    wrapped.signatures.sort_by_key(|keyed| keyed.key);
    let refused = verify_freeze_command(&wrapped, &operators, &world.context, now);
    assert_eq!(
        refused,
        Err(FreezeCommandError::BadSignature),
        "junk makes no other order of it"
    );
    let forged = world.signed(&alice(), freeze(until));
    let refused = verify_freeze_command(&forged, &operators, &world.context, now);
    assert!(matches!(
        refused,
        Err(FreezeCommandError::BelowThreshold {
            valid: 0,
            threshold: 1
        })
    ));
    let long = world.signed(&operator(), freeze(now.plus_ms(73 * 3_600_000)));
    assert!(matches!(
        verify_freeze_command(&long, &operators, &world.context, now),
        Err(FreezeCommandError::TooLong { .. })
    ));

    assert!(world.run(10, vec![order]).1.outcomes[0].is_executed());
    assert!(matches!(
        rejection(&world.one(&alice(), pay(&bob(), 1))),
        Rejection::Frozen {
            scope: Scope::Global,
            ..
        }
    ));
    // The proposer skips the transaction and keeps it for a later block.
    let waits = vec![world.signed(&alice(), pay(&bob(), 1))];
    let picked = select(&world.state, TimeMs(world.now().0 + 1), waits, &Zip215).unwrap();
    assert!(
        matches!(picked.refused.as_slice(), [(_, rejection)] if rejection.is_premature()),
        "{picked:?}"
    );
    assert!(
        world
            .one(&alice(), propose(Parameter::HoldMarginMs, 1))
            .is_executed()
    );
    assert_eq!(query::freezes(&world.state).unwrap().len(), 1);
    let thaw = Operation::Thaw(Thaw {
        scope: Scope::Global,
        reason: "done".into(),
    });
    assert!(world.one(&operator(), thaw).is_executed());
    assert!(world.one(&alice(), pay(&bob(), 1)).is_executed());

    let until = world.now().plus_ms(1_000);
    world.one(&operator(), freeze(until));
    assert!(
        world
            .run(1_000, vec![])
            .1
            .due
            .contains(&DueEvent::FreezeEnded {
                scope: Scope::Global
            })
    );
    assert!(world.one(&alice(), pay(&bob(), 1)).is_executed());
    let nowhere = Operation::Freeze(Freeze {
        scope: Scope::Agent(AgentId(7)),
        reason: "x".into(),
        until: world.now().plus_ms(9),
    });
    assert!(matches!(
        rejection(&world.one(&operator(), nowhere)),
        Rejection::UnknownScope(_)
    ));
}

#[test]
fn commands_need_no_funds_and_execute_once_and_in_order() {
    let poor = key(200);
    let mut genesis = common::genesis();
    genesis.operators.keys = vec![poor.public()];
    let mut world = World::of(genesis);
    let freeze = Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "drill".into(),
        until: world.now().plus_ms(60_000),
    });
    let thaw = Operation::Thaw(Thaw {
        scope: Scope::Global,
        reason: "done".into(),
    });

    let mut recorded = Vec::new();
    for op in [freeze.clone(), thaw, freeze.clone()] {
        let signed = world.signed(&poor, op);
        let outcome = world.run(1, vec![signed.clone()]).1.outcomes.remove(0);
        assert!(outcome.is_executed() && outcome.fee().is_zero());
        recorded.push(signed);
    }
    for outcome in world.run(1, recorded).1.outcomes {
        assert_eq!(rejection(&outcome).code(), "replayed");
    }

    // Another sender would give the command a second sequence of nonces.
    let mut tx = world.tx(&poor, freeze);
    tx.account = id_of(&poor);
    assert!(world.try_run(1, vec![tx.sign(&[&poor])]).is_err());
}

fn freeze_with_nonce(world: &World, scope: Scope, nonce: u64) -> SignedTransaction {
    let freeze = Freeze {
        scope,
        reason: "drill".into(),
        until: world.now().plus_ms(60_000),
    };
    let mut tx = world.tx(&operator(), Operation::Freeze(freeze));
    tx.nonce = nonce;
    tx.sign(&[&operator()])
}

#[test]
fn commands_that_a_recovery_undid_do_not_end_a_later_freeze() {
    let mut undone = World::new();
    let old_freeze = freeze_with_nonce(&undone, Scope::Global, undone.now().0);
    undone.run(1, vec![old_freeze.clone()]);
    let thaw = Thaw {
        scope: Scope::Global,
        reason: "done".into(),
    };
    let old_thaw = undone.signed(&operator(), Operation::Thaw(thaw));
    assert!(undone.run(1, vec![old_thaw.clone()]).1.outcomes[0].is_executed());

    let mut world = World::new();
    let freeze = freeze_with_nonce(&world, Scope::Global, undone.now().0);
    assert!(world.run(10, vec![freeze]).1.outcomes[0].is_executed());
    for outcome in world.run(1, vec![old_freeze, old_thaw]).1.outcomes {
        assert_eq!(rejection(&outcome).code(), "replayed");
    }
    assert_eq!(query::freezes(&world.state).unwrap().len(), 1);
}

#[test]
fn freezes_of_different_scopes_share_no_nonce_and_take_one_block_each() {
    let mut world = mesh(World::new());
    let scopes = [Scope::Global, Scope::Sector(SectorId(0))];
    let mut waiting = Vec::from(scopes.map(|scope| freeze_with_nonce(&world, scope, 0)));

    for frozen in 1..=2 {
        let picked = select(&world.state, world.now().plus_ms(1), waiting, &Zip215).unwrap();
        world.run(1, picked.included);
        waiting = picked.left;
        assert_eq!(query::freezes(&world.state).unwrap().len(), frozen);
    }
}

#[test]
fn operators_cannot_use_up_the_nonces_of_a_scope() {
    let world = World::new();
    let freeze = freeze_with_nonce(&world, Scope::Global, u64::MAX - 1);
    let picked = select(&world.state, world.now().plus_ms(1), vec![freeze], &Zip215).unwrap();
    assert_eq!(picked.refused[0].1.code(), "nonce_ahead");
}

#[test]
fn each_scope_has_its_own_account() {
    let cluster = ClusterId {
        sector: SectorId(u32::MAX),
        index: u32::MAX,
    };
    let agent = AgentId(u64::MAX);
    for scope in [Scope::Global, Scope::Cluster(cluster), Scope::Agent(agent)] {
        assert_eq!(AccountId::of_scope(scope).scope(), Some(scope));
    }
    assert_eq!(id_of(&operator()).scope(), None);
}

fn release(world: &mut World, escrow: EscrowId, receipt: TaskReceipt) -> Outcome {
    world.one(
        &alice(),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt,
            deficit_ug: 0,
            extra_ug: 0,
        }),
    )
}

#[test]
fn escrow_pays_per_part_and_refunds_rest() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 3, 60_000);
    let good = receipt(&world, report(0));
    let worker = world.balance(&id_of(&key(1)));
    let requester = world.balance(&id_of(&alice()));
    let outcome = release(&mut world, escrow, good);
    let Outcome::Executed {
        fee,
        effect: Effect::PartReleased(PartReleased {
            price, returned, ..
        }),
    } = outcome
    else {
        panic!("{outcome:?}")
    };
    // Base: the signed price of 5,000. Carbon: 4,751 ug at 0.1 FTNS/g is 475.1, rounded up. Alice
    // is on the access list (no premium).
    assert_eq!(
        (price.base, price.carbon, price.premium),
        (Uftns(5_000), Uftns(476), Uftns(0))
    );
    assert_eq!(
        (price.total, returned),
        (Uftns(5_476), Uftns(15_000 - 5_476))
    );
    assert_eq!(world.balance(&id_of(&key(1))), worker + 5_000 + fee.0 / 2);
    assert_eq!(
        world.balance(&id_of(&alice())),
        requester + returned.0 - fee.0
    );
    assert_eq!(
        rejection(&release(&mut world, escrow, good)),
        &Rejection::PartReleased(0)
    );

    let one = receipt(&world, report(1));
    assert!(release(&mut world, escrow, one).is_executed());
    let (_, late) = world.run(60_000, vec![]);
    assert_eq!(
        late.due,
        vec![DueEvent::EscrowRefunded {
            escrow,
            opener: id_of(&alice()),
            amount: Uftns(15_000)
        }]
    );
    let two = receipt(&world, report(2));
    assert!(matches!(
        rejection(&release(&mut world, escrow, two)),
        Rejection::EscrowClosed(_)
    ));
    assert_eq!(
        query::escrow(&world.state, &escrow)
            .unwrap()
            .unwrap()
            .status,
        EscrowStatus::Refunded
    );
}

#[test]
fn invalid_receipts_are_not_paid() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 3, 60_000);
    type Change = fn(&mut TaskReport);
    let cases: [(&str, Change); 8] = [
        ("WrongTask", |r| r.task = Hash::ZERO),
        ("WrongModule", |r| r.module = Hash::ZERO),
        ("UnknownPart", |r| r.part = 3),
        ("PriceAboveLimit", |r| r.price = Uftns(10_001)),
        ("UnknownAgent", |r| r.agent = AgentId(99)),
        ("WrongHost", |r| r.host = NodeId(2)),
        ("BadAgentSignature", |r| r.agent = AgentId(2)),
        ("OutOfBounds", |r| {
            r.intensity_mg_per_kwh = Some(380_000_000)
        }),
    ];
    for (name, change) in cases {
        let mut changed = report(0);
        change(&mut changed);
        let receipt = receipt(&world, changed);
        let outcome = release(&mut world, escrow, receipt);
        assert!(
            format!("{:?}", rejection(&outcome)).starts_with(name),
            "{name}: {outcome:?}"
        );
    }
    let mut altered = receipt(&world, report(0));
    altered.report.fuel += 1;
    assert!(matches!(
        rejection(&release(&mut world, escrow, altered)),
        Rejection::BadHostSignature
    ));
    let good = receipt(&world, report(0));
    let stranger = world.one(
        &bob(),
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt: good,
            deficit_ug: 0,
            extra_ug: 0,
        }),
    );
    assert!(matches!(rejection(&stranger), Rejection::NotOpener { .. }));
    let until = world.now().plus_ms(60_000);
    world.one(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Sector(SectorId(0)),
            reason: "x".into(),
            until,
        }),
    );
    let frozen = release(&mut world, escrow, good);
    assert!(matches!(
        rejection(&frozen),
        Rejection::Frozen {
            scope: Scope::Sector(SectorId(0)),
            ..
        }
    ));
}

#[test]
fn nodes_and_agents_are_placed_in_order() {
    let mut genesis = common::genesis();
    genesis.parameters.set(Parameter::NewHostAgents, 0);
    let mut world = World::of(genesis);
    // Four nodes with 75 agents each fill sector 0. The fifth node opens sector 1.
    for n in 1..=4_u16 {
        let batch = agents((n - 1) * 75..n * 75);
        assert!(
            world
                .one(&key(n as u8), register(None, batch))
                .is_executed()
        );
    }
    let newcomer = key(9);
    let mut tx = world.tx(
        &newcomer,
        register(Some(node_registration(9)), agents(300..375)),
    );
    tx.sponsor = Some(id_of(&key(2)));
    let mut signed = tx.sign(&[&newcomer]);
    signed.add_sponsor_signature(&key(2));
    let paid = world.balance(&id_of(&key(2)));
    let outcome = world.run(10, vec![signed]).1.outcomes.remove(0);
    let Outcome::Executed { fee, effect } = outcome else {
        panic!("{outcome:?}")
    };
    let first_agent = Some(AgentId(301));
    assert_eq!(
        effect,
        Effect::HostRegistered(HostRegistered {
            node: NodeId(5),
            first_agent,
            agents: 75,
            sector: Some(SectorId(1))
        })
    );
    assert_eq!(world.balance(&id_of(&key(2))), paid - fee.0);
    assert_eq!(
        query::node_of_account(&world.state, &id_of(&newcomer)).unwrap(),
        Some(NodeId(5))
    );

    assert_eq!(
        query::sector_voters(&world.state, SectorId(0)).unwrap(),
        [NodeId(1), NodeId(2), NodeId(3)]
    );
    // Voters are chosen in this order: the sector's own node, a node that is not yet a voter, then
    // the lowest id.
    assert_eq!(
        query::sector_voters(&world.state, SectorId(1)).unwrap(),
        [NodeId(5), NodeId(4), NodeId(1)]
    );
    let clusters = query::clusters(&world.state, SectorId(0)).unwrap();
    assert_eq!(clusters.len(), 10);
    assert!(clusters.iter().all(|cluster| cluster.agents.len() == 30));
    let last = ClusterId {
        sector: SectorId(1),
        index: 2,
    };
    assert_eq!(
        query::agents_of_cluster(&world.state, last).unwrap().len(),
        15
    );
    assert_eq!(
        query::agents_of_sector(&world.state, SectorId(0))
            .unwrap()
            .len(),
        300
    );
    let own = query::agents_of_node(&world.state, NodeId(5)).unwrap();
    assert_eq!(
        (own.len(), own[0].id, own[0].cluster.sector),
        (75, AgentId(301), SectorId(1))
    );
}

#[test]
fn sponsorship_is_rate_limited_per_minute() {
    let mut genesis = common::genesis();
    genesis.parameters.set(Parameter::SponsoredPerMinute, 2);
    let mut world = World::of(genesis);
    let mut newcomer = |n: u8, after_ms| {
        let mut tx = world.tx(&key(n), register(Some(node_registration(n)), vec![]));
        tx.sponsor = Some(id_of(&key(1)));
        let mut signed = tx.sign(&[&key(n)]);
        signed.add_sponsor_signature(&key(1));
        world.run(after_ms, vec![signed]).1.outcomes.remove(0)
    };
    assert!(newcomer(20, 10).is_executed());
    assert!(newcomer(21, 10).is_executed());
    assert!(matches!(
        rejection(&newcomer(22, 10)),
        Rejection::SponsorLimit { limit: 2, .. }
    ));
    assert!(newcomer(22, 60_000).is_executed());
}

#[test]
fn proposer_selects_only_executable_transactions() {
    let world = World::new();
    let tx = |nonce| {
        let mut tx = world.tx(&alice(), pay(&bob(), 1));
        tx.nonce = nonce;
        tx.sign(&[&alice()])
    };
    let mut poor = world.tx(&bob(), pay(&alice(), 1));
    poor.fee_limit = Uftns(0);
    let candidates = vec![tx(2), tx(1), tx(5), tx(0), poor.sign(&[&bob()]), tx(0)];
    let picked = select(&world.state, TimeMs(world.now().0 + 1), candidates, &Zip215).unwrap();
    assert_eq!(
        picked
            .included
            .iter()
            .map(|signed| signed.tx.nonce)
            .collect::<Vec<_>>(),
        [0, 1, 2]
    );
    let why: Vec<_> = picked
        .refused
        .iter()
        .map(|(_, rejection)| rejection.is_premature())
        .collect();
    assert_eq!(why, [false, false, true]);
    assert!(
        world
            .try_run(1, picked.included)
            .unwrap()
            .1
            .outcomes
            .iter()
            .all(Outcome::is_executed)
    );
}

/// No known transaction sequence makes a scheduled action fail. The test therefore corrupts the
/// totals, so that the escrowed amount is missing when the refund is due.
#[test]
fn failed_due_event_does_not_halt_chain() {
    let mut world = mesh(World::new());
    let escrow = open(&mut world, 3, 60_000);
    let swap = |globals: &mut Globals| {
        std::mem::swap(&mut globals.totals.escrows, &mut globals.totals.treasury)
    };
    corrupt(&mut world, swap);
    let (block, execution) = world.try_run(60_000, vec![]).unwrap();
    let due = Due::EscrowDeadline(escrow);
    assert_eq!(
        execution.due,
        [DueEvent::Failed {
            due,
            rejection: Rejection::AmountOverflow
        }]
    );
    world.state.apply(execution.changes);
    corrupt(&mut world, swap);
    assert_eq!(
        query::escrow(&world.state, &escrow)
            .unwrap()
            .unwrap()
            .status,
        EscrowStatus::Open
    );
    let (next, after) = world.run(10, vec![]);
    assert_eq!(
        (next.header.height, after.due),
        (block.header.height.next(), vec![])
    );
}

fn corrupt(world: &mut World, change: impl FnOnce(&mut Globals)) {
    let bytes = world.state.get(b"cg").unwrap().unwrap();
    let mut globals: Globals = decode(&bytes, bytes.len()).unwrap();
    change(&mut globals);
    world
        .state
        .apply([(b"cg".to_vec(), Some(encode(&globals)))].into());
}

/// A payment that was pending when a freeze began held up its sender's proposal until it expired.
#[test]
fn frozen_transactions_give_way_to_a_later_proposal_of_their_sender() {
    let mut world = World::new();
    let until = world.now().plus_ms(60_000);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    let queued = |ahead: u64, op| {
        let mut tx = world.tx(&operator(), op);
        tx.nonce += ahead;
        tx.sign(&[&operator()])
    };
    let bystander = world.signed(&alice(), pay(&bob(), 1));
    let own = vec![
        queued(0, pay(&bob(), 1)),
        queued(1, pay(&bob(), 2)),
        queued(2, propose(Parameter::HoldMarginMs, 1)),
    ];
    let candidates = [vec![bystander.clone()], own.iter().rev().cloned().collect()].concat();

    // The leader may first see the payments during the freeze, when they are sent again with the
    // proposal.
    let accepted: Vec<bool> = assess(&world.state, world.now(), &candidates)
        .unwrap()
        .iter()
        .map(Result::is_ok)
        .collect();
    assert_eq!(accepted, [false, true, true, true]);
    let picked = select(&world.state, world.now().plus_ms(1), candidates, &Zip215).unwrap();
    assert_eq!(picked.included, own);
    assert!(
        matches!(picked.refused.as_slice(), [(signed, why)] if *signed == bystander && why.is_premature())
    );
    let outcomes = world.run(1, picked.included).1.outcomes;
    assert!(
        outcomes[..2]
            .iter()
            .all(|outcome| matches!(rejection(outcome), Rejection::Frozen { .. }))
    );
    assert!(outcomes[2].is_executed(), "{outcomes:?}");
}
