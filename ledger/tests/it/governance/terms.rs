//! Terms of office: staggering, automatic elections and term limits.

use super::propose;
use crate::common::mesh::mesh;
use crate::common::{START, World, alice, bob, genesis, id_of, key, operator};
use crate::seats::{candidate, seat};
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, Proposal, ProposalKind, ProposalStatus, RoleChange, TermRecord, Track,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Bond, Operation, WithdrawProposal};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::types::{Epoch, NodeId, PERIOD_MS, Round, TimeMs, Uftns};
use std::collections::BTreeSet;

const TERM_MS: u64 = 90 * PERIOD_MS;
const GUARDIAN: ElectedRole = ElectedRole::Guardian;

/// Returns a ledger that allows two consecutive terms.
fn world() -> World {
    let mut genesis = genesis();
    genesis.parameters.set(Parameter::MaxConsecutiveTerms, 2);
    World::of(genesis)
}

fn role(role: ElectedRole, holder: &SecretKey, appointed: bool) -> ProposalKind {
    ProposalKind::Role(RoleChange {
        role,
        account: id_of(holder),
        appointed,
    })
}

fn term(world: &World, role: ElectedRole, holder: &SecretKey) -> TermRecord {
    let terms = query::terms(&world.state, role).unwrap();
    terms
        .into_iter()
        .find(|(account, _)| *account == id_of(holder))
        .unwrap()
        .1
}

fn validator_term(world: &World, node: u64) -> TermRecord {
    query::validator_term(&world.state, NodeId(node))
        .unwrap()
        .unwrap()
}

/// Returns the elections for this change that the ledger has opened.
fn elections(world: &World, kind: &ProposalKind) -> Vec<Proposal> {
    let all = query::proposals(&world.state, None, 1_000)
        .unwrap()
        .into_iter();
    all.filter(|proposal| proposal.proposer.is_none() && proposal.kind == *kind)
        .collect()
}

/// Advances to the election of a term, and passes it.
fn re_elect(world: &mut World, term: TermRecord, kind: &ProposalKind) {
    world.run_at(term.election_at.unwrap());
    let id = elections(world, kind)[0].id;
    world.cast(&alice(), id, Choice::Yes);
    assert_eq!(world.execute(id), ProposalStatus::Executed);
    assert!(
        term.is_running(world.now()),
        "the election must finish before the term ends"
    );
}

fn seated(world: &World) -> Vec<u64> {
    query::validator_set(&world.state)
        .unwrap()
        .0
        .iter()
        .map(|seat| seat.node.0)
        .collect()
}

#[test]
fn terms_are_staggered() {
    let mut world = world();
    // These appointments take effect within a minute of each other.
    for n in 160..164 {
        world.pass(role(ElectedRole::Oracle, &key(n), true));
    }
    let oracles = query::terms(&world.state, ElectedRole::Oracle)
        .unwrap()
        .into_iter()
        .map(|(_, term)| term)
        .collect();
    let validators: Vec<_> = (1..=4).map(|node| validator_term(&world, node)).collect();
    for terms in [oracles, validators] {
        let days: BTreeSet<u64> = terms
            .iter()
            .map(|term| term.until.unwrap().since_ms(START) / PERIOD_MS)
            .collect();
        assert!(
            days.len() == terms.len() && days.iter().all(|day| (45..=90).contains(day)),
            "{days:?}"
        );
    }
}

#[test]
fn election_opens_automatically_until_term_limit() {
    let mut world = world();
    let kind = role(GUARDIAN, &operator(), true);
    let first = term(&world, GUARDIAN, &operator());
    world.run_at(TimeMs(first.election_at.unwrap().0 - 100));
    assert_eq!(
        (
            elections(&world, &kind).len(),
            world.refusal(&alice(), propose(kind.clone()))
        ),
        (0, "in_office")
    );
    re_elect(&mut world, first, &kind);
    let second = term(&world, GUARDIAN, &operator());
    assert_eq!(
        (second.until, second.consecutive),
        (first.until.map(|end| end.plus_ms(TERM_MS)), 2)
    );
    assert_eq!(elections(&world, &kind)[0].track, Track::Constitutional);

    world.run_at(second.election_at.unwrap());
    assert_eq!(
        (
            elections(&world, &kind).len(),
            world.refusal(&alice(), propose(kind.clone()))
        ),
        (1, "term_limit")
    );
    world.run_at(second.until.unwrap().plus_ms(TERM_MS - 100));
    assert_eq!(world.refusal(&alice(), propose(kind.clone())), "term_limit");
    world.run(100, vec![]);
    world.pass(kind);
    assert_eq!(
        term(&world, GUARDIAN, &operator()).consecutive,
        1,
        "a break of one term resets the count"
    );
}

#[test]
fn role_ends_with_its_term_if_election_fails() {
    let mut world = world();
    let kind = role(GUARDIAN, &operator(), true);
    let first = term(&world, GUARDIAN, &operator());
    world.run_at(first.election_at.unwrap());
    let proposal = elections(&world, &kind)[0].id;
    assert_eq!(
        world.refusal(
            &bob(),
            Operation::WithdrawProposal(WithdrawProposal { proposal })
        ),
        "not_withdrawable"
    );
    assert_eq!(world.end_vote(proposal), ProposalStatus::Defeated);
    world.run_at(first.until.unwrap());
    assert_eq!(
        world.refusal(&alice(), propose(role(GUARDIAN, &operator(), false))),
        "missing_role"
    );
}

/// The second term ends earlier than the first would have, so the first term's election falls into
/// its last days.
#[test]
fn dismissal_cancels_scheduled_election() {
    let mut world = World::of(genesis());
    let kind = role(GUARDIAN, &operator(), true);
    let first = term(&world, GUARDIAN, &operator());
    world.pass(role(GUARDIAN, &operator(), false));
    world.pass(super::set(&[(Parameter::TermMs, TERM_MS - PERIOD_MS)]));
    world.pass(kind.clone());
    world.run_at(term(&world, GUARDIAN, &operator()).election_at.unwrap());
    world.run_at(first.election_at.unwrap());
    assert_eq!(elections(&world, &kind).len(), 1);
}

#[test]
fn validator_is_re_elected_without_new_epoch() {
    let mut world = world();
    let first = validator_term(&world, 4);
    re_elect(&mut world, first, &seat(4, Some(&key(54))));
    world.run(1, vec![]);
    assert_eq!(
        (
            validator_term(&world, 4).consecutive,
            query::epoch(&world.state).unwrap().0
        ),
        (2, 0)
    );
}

#[test]
fn validator_stays_after_its_term_until_successor_is_seated() {
    let mut world = world();
    let first_to_end = (1..=4)
        .min_by_key(|node| validator_term(&world, *node).until)
        .unwrap();
    world.run(2 * TERM_MS, vec![]);
    world.run(PERIOD_MS, vec![]);
    assert_eq!(seated(&world), [1, 2, 3, 4]);
    candidate(&mut world, 5);
    world.pass(seat(5, Some(&key(55))));
    world.answer_all();
    world.run(1, vec![]);
    assert_eq!(
        seated(&world),
        (1..=5)
            .filter(|node| *node != first_to_end)
            .collect::<Vec<_>>()
    );
}

#[test]
fn votes_grow_a_restarted_set_to_four_although_terms_have_ended() {
    let mut world = world();
    world.run(2 * TERM_MS, vec![]);
    world.run(PERIOD_MS, vec![]);
    let mut survivors = world.genesis.validators.clone();
    survivors.0.truncate(1);
    let changes = restart(&world.state, Epoch(1), Round(1), &survivors).unwrap();
    world.state.apply(changes);
    for node in 5..=7_u8 {
        candidate(&mut world, node);
        world.pass(seat(node.into(), Some(&key(50 + node))));
        world.answer_all();
        world.run(1, vec![]);
    }
    assert_eq!(seated(&world), [1, 5, 6, 7]);
}

#[test]
fn private_mesh_has_no_terms() {
    let mut world = mesh(1);
    let id = world.open(&key(1), role(GUARDIAN, &key(1), true));
    world.cast(&key(1), id, Choice::Yes);
    assert_eq!(world.execute(id), ProposalStatus::Executed);
    world.run(10 * TERM_MS, vec![]);
    assert_eq!(term(&world, GUARDIAN, &key(1)).until, None);
    assert_eq!(
        query::validator_term(&world.state, NodeId(1)).unwrap(),
        None
    );
    assert_eq!(query::proposals(&world.state, None, 9).unwrap().len(), 1);
}

/// Passes `change` and the holder's automatic election, which executes a second later. Returns the
/// election's status.
fn elect_after(
    world: &mut World,
    term: TermRecord,
    election: &ProposalKind,
    change: ProposalKind,
) -> ProposalStatus {
    let opens = term.election_at.unwrap();
    world.run_at(TimeMs(opens.0 - 1_000));
    let change = world.approve(change);
    world.run_at(opens);
    let election = elections(world, election)[0].id;
    world.cast(&alice(), election, Choice::Yes);
    assert_eq!(world.execute(change), ProposalStatus::Executed);
    world.execute(election)
}

fn bond(world: &mut World, node: u8) {
    world.must(
        &key(node),
        Operation::Bond(Bond {
            role: StakeRole::Validator,
            amount: Uftns::ftns(100),
        }),
    );
}

#[test]
fn automatic_election_does_not_undo_dismissal() {
    let mut world = world();
    let [election, dismissal] =
        [true, false].map(|appointed| role(GUARDIAN, &operator(), appointed));
    let first = term(&world, GUARDIAN, &operator());
    assert_eq!(
        elect_after(&mut world, first, &election, dismissal),
        ProposalStatus::Failed
    );
    assert!(!term(&world, GUARDIAN, &operator()).is_running(world.now()));
}

#[test]
fn automatic_election_restores_neither_seat_nor_replaced_key() {
    let new_key = key(99);
    for (by, status) in [
        (None, ProposalStatus::Failed),
        (Some(&new_key), ProposalStatus::Executed),
    ] {
        let mut world = world();
        bond(&mut world, 4);
        let first = validator_term(&world, 4);
        assert_eq!(
            elect_after(&mut world, first, &seat(4, Some(&key(54))), seat(4, by)),
            status
        );
        world.answer_with([
            (1, key(51)),
            (2, key(52)),
            (3, key(53)),
            (4, new_key.clone()),
        ]);
        world.run(1, vec![]);
        let seated_key = query::validator_set(&world.state)
            .unwrap()
            .get(NodeId(4))
            .map(|seat| seat.key);
        assert_eq!(seated_key, by.map(SecretKey::public));
        assert_eq!(
            validator_term(&world, 4).consecutive,
            1 + u32::from(by.is_some())
        );
    }
}

#[test]
fn terms_follow_operator_restart_and_vote_can_undo_it() {
    let mut world = world();
    bond(&mut world, 4);
    let mut seats = world.genesis.validators.clone();
    seats.0[3] = Validator {
        node: NodeId(9),
        key: key(99).public(),
        account: id_of(&operator()),
    };
    let changes = restart(&world.state, Epoch(1), Round(1), &seats).unwrap();
    world.state.apply(changes);
    assert_eq!(
        world.pass(seat(4, Some(&key(54)))).status,
        ProposalStatus::Executed
    );
    world.run_at(validator_term(&world, 9).election_at.unwrap());
    assert_eq!(elections(&world, &seat(9, Some(&key(99)))).len(), 1);
}

#[test]
fn wrong_clock_neither_ends_a_term_nor_uses_up_its_election() {
    let mut world = world();
    let kind = role(GUARDIAN, &operator(), true);
    let before = term(&world, GUARDIAN, &operator());
    let today = world.now();
    world.jump(4 * TERM_MS, vec![]);
    assert!(term(&world, GUARDIAN, &operator()).is_running(world.now()));
    world.rewind(today);
    assert_eq!(term(&world, GUARDIAN, &operator()), before);
    assert!(elections(&world, &kind).is_empty());
    world.run_at(before.election_at.unwrap());
    assert_eq!(elections(&world, &kind).len(), 1);
}

#[test]
fn rewind_does_not_undo_a_dismissal() {
    let mut world = world();
    let today = world.now();
    world.run(3 * PERIOD_MS, vec![]);
    world.pass(role(GUARDIAN, &operator(), false));
    world.rewind(today);
    assert!(!term(&world, GUARDIAN, &operator()).is_running(world.now()));
}
