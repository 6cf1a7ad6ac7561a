//! Staking: bonding is immediate, unbonding is delayed, and stake is slashed only on proof of
//! equivocation.

use crate::common::{
    World, alice, bob, header, id_of, key, prove, signed_header, two_headers, two_votes, vote,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::{Equivocation, Header, Phase, Vote};
use mesh30k_ledger::operation::{Bond, Effect, MAX_UNBONDING, Operation, Slashed, Unbond};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{EvidenceFlaw, Rejection};
use mesh30k_ledger::types::{AccountId, ChainId, Epoch, Hash, Height, NodeId, Round, Uftns};

const WEEK_MS: u64 = 604_800_000;
const JAIL_MS: u64 = 2_592_000_000;

fn bond(amount: u64) -> Operation {
    Operation::Bond(Bond {
        role: StakeRole::Validator,
        amount: Uftns(amount),
    })
}

fn unbond(amount: u64) -> Operation {
    Operation::Unbond(Unbond {
        role: StakeRole::Validator,
        amount: Uftns(amount),
    })
}

#[test]
fn unbonding_releases_stake_after_delay() {
    let mut world = World::new();
    let id = id_of(&alice());
    let before = query::account(&world.state, &id).unwrap().unwrap();
    assert!(world.one(&alice(), bond(1_000_000)).is_executed());
    let account = query::account(&world.state, &id).unwrap().unwrap();
    assert_eq!(
        (account.stake, account.balance.0),
        (Uftns(1_000_000), before.balance.0 - 1_000_000 - 15)
    );
    let listed = query::bonds(&world.state, &AccountId([0; 20]), 10).unwrap();
    assert_eq!(
        listed,
        [(id, query::bond(&world.state, &id).unwrap().unwrap())]
    );
    let too_much = world.one(&alice(), unbond(1_000_001));
    assert!(matches!(
        too_much.rejection(),
        Some(Rejection::BondTooSmall {
            bonded: Uftns(1_000_000),
            ..
        })
    ));
    assert!(world.one(&alice(), unbond(400_000)).is_executed());
    world.run(WEEK_MS - 1_000, vec![]);
    assert_eq!(
        query::account(&world.state, &id).unwrap().unwrap().stake,
        Uftns(1_000_000)
    );
    let freed = DueEvent::Unbonded {
        account: id,
        amount: Uftns(400_000),
    };
    assert_eq!(world.run(1_000, vec![]).1.due, [freed]);
    assert_eq!(
        query::account(&world.state, &id).unwrap().unwrap().stake,
        Uftns(600_000)
    );
    for _ in 0..MAX_UNBONDING {
        assert!(world.one(&alice(), unbond(1)).is_executed());
    }
    assert!(matches!(
        world.one(&alice(), unbond(1)).rejection(),
        Some(Rejection::TooMany { max: 16, .. })
    ));
    for op in [bond(0), unbond(0)] {
        assert_eq!(
            world.one(&alice(), op).rejection(),
            Some(&Rejection::ZeroAmount)
        );
    }
    assert!(matches!(
        world.one(&alice(), bond(u64::MAX)).rejection(),
        Some(Rejection::Overdrawn { .. })
    ));
}

#[test]
fn double_vote_slashes_validator() {
    let mut world = World::new();
    let offender = id_of(&key(2));
    world.must(&key(2), bond(1_000_001));
    // Only a former validator can unbond. It stays slashable for its earlier offences.
    world.pass(crate::seats::seat(2, None));
    world.answer_all();
    world.run(10, vec![]);
    world.must(&key(2), unbond(950_000));
    let reporter = world.balance(&id_of(&bob()));
    let burned = query::totals(&world.state).unwrap().burned;
    let evidence = two_votes(world.context, 2, 9);
    let outcome = world.one(&bob(), prove(evidence));
    let Outcome::Executed { fee, effect } = outcome else {
        panic!("{outcome:?}")
    };
    // The penalty is 10 % of the stake (including unbonding stake), rounded up. The reporter gets
    // 5 % of the penalty, rounded down.
    let jailed_until = world.now().plus_ms(JAIL_MS);
    assert_eq!(
        effect,
        Effect::Slashed(Slashed {
            account: offender,
            amount: Uftns(100_001),
            reward: Uftns(5_000),
            jailed_until
        })
    );
    assert_eq!(world.balance(&id_of(&bob())), reporter + 5_000 - fee.0);
    let totals = query::totals(&world.state).unwrap();
    assert_eq!(totals.burned.0, burned.0 + 95_001 + fee.0 / 2);
    assert_eq!(
        query::bond(&world.state, &offender)
            .unwrap()
            .unwrap()
            .slashed,
        Uftns(100_001)
    );
    let again = world.one(&alice(), prove(evidence));
    assert!(matches!(again.rejection(), Some(Rejection::AlreadyDone(_))));
    // The amount slashed from the unbonding stake is not returned.
    world.run(WEEK_MS, vec![]);
    assert_eq!(
        query::account(&world.state, &offender)
            .unwrap()
            .unwrap()
            .stake,
        Uftns::ZERO
    );
}

#[test]
fn offender_without_stake_is_jailed_for_each_offence() {
    let mut world = World::new();
    world.must(&bob(), prove(two_votes(world.context, 2, 9)));
    let jailed_until = world.now().plus_ms(JAIL_MS);
    let bare = world.one(&alice(), prove(two_headers(world.context, 2, 10)));
    let Outcome::Executed {
        effect:
            Effect::Slashed(Slashed {
                amount,
                reward,
                jailed_until: until,
                ..
            }),
        ..
    } = bare
    else {
        panic!("{bare:?}")
    };
    assert_eq!(
        (amount, reward, until),
        (Uftns::ZERO, Uftns::ZERO, jailed_until.plus_ms(JAIL_MS))
    );
}

#[test]
fn self_reported_offence_earns_no_reward() {
    let mut world = World::new();
    world.one(&key(2), bond(1_000_000));
    let evidence = two_votes(world.context, 2, 9);
    let outcome = world.one(&key(2), prove(evidence));
    assert!(matches!(
        outcome,
        Outcome::Executed {
            effect: Effect::Slashed(Slashed {
                reward: Uftns::ZERO,
                ..
            }),
            ..
        }
    ));
}

fn refused(world: &mut World, why: EvidenceFlaw, shown: Equivocation) {
    let outcome = world.one(&bob(), prove(shown));
    assert_eq!(outcome.rejection(), Some(&Rejection::BadEvidence(why)));
}

#[test]
fn invalid_evidence_does_not_slash() {
    let mut world = World::new();
    world.one(&key(2), bond(1_000_000));
    let context = world.context;
    let votes = |change: fn(&mut Vote), signer: u8| {
        let mut other = vote(context, 2, 9, b"other");
        change(&mut other);
        Equivocation::Votes {
            first: vote(context, 2, 9, b"one").sign(&key(52)),
            second: other.sign(&key(signer)),
        }
    };
    refused(
        &mut world,
        EvidenceFlaw::VoteChain,
        votes(|v| v.context.chain = ChainId::new("other").unwrap(), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::VotesUnrelated,
        votes(|v| v.height = Height(10), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::VotesUnrelated,
        votes(|v| v.round = Round(1), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::VotesUnrelated,
        votes(|v| v.phase = Phase::Second, 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::VotesUnrelated,
        votes(|v| v.validator = NodeId(3), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::VotesIdentical,
        votes(|v| v.block = Hash::of(b"one"), 52),
    );
    refused(&mut world, EvidenceFlaw::VoteSignature, votes(|_| (), 53));

    let headers = |change: fn(&mut Header), signer: u8| {
        let signed = |header, signer| signed_header(header, &context, &key(signer));
        let mut other = header(context, 2, 9, b"other");
        change(&mut other);
        Equivocation::Headers {
            first: signed(header(context, 2, 9, b"one"), 52),
            second: signed(other, signer),
        }
    };
    refused(
        &mut world,
        EvidenceFlaw::HeaderChain,
        headers(|h| h.chain = ChainId::new("other").unwrap(), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeadersUnrelated,
        headers(|h| h.height = Height(10), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeadersUnrelated,
        headers(|h| h.round = Round(1), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeadersUnrelated,
        headers(|h| h.epoch = Epoch(1), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeadersUnrelated,
        headers(|h| h.proposer = NodeId(3), 52),
    );
    // A leader that is re-elected in a later term must propose the same height again, so this is
    // not equivocation.
    refused(
        &mut world,
        EvidenceFlaw::HeadersUnrelated,
        headers(|h| h.term = 4, 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeadersIdentical,
        headers(|h| h.parent = Hash::of(b"one"), 52),
    );
    refused(
        &mut world,
        EvidenceFlaw::HeaderSignature,
        headers(|_| (), 53),
    );

    for proof in [two_votes(context, 9, 9), two_headers(context, 9, 9)] {
        let outcome = world.one(&bob(), prove(proof));
        assert!(matches!(
            outcome.rejection(),
            Some(Rejection::UnknownNode(NodeId(9)))
        ));
    }
    assert_eq!(
        query::account(&world.state, &id_of(&key(2)))
            .unwrap()
            .unwrap()
            .stake,
        Uftns(1_000_000)
    );
}
