//! Two thirds of the stake can always regain control.
//!
//! Alice and Bob hold just over two thirds. The attacker holds the rest, every guardian seat and
//! the operator key. The parameters are random. In every round the attacker freezes, spams, cancels
//! and votes against the majority.

use super::crowd::{Crowd, genesis_of, pay};
use super::{opened, propose, set, vote};
use crate::common::{World, alice, bob, genesis, id_of, key, operator};
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, FreezeChange, ProposalKind, ProposalStatus, RoleChange,
};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisPools, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{CancelProposal, EnactProposal, Freeze, Operation, Transfer};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, ProposalId, Scope, Uftns};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const FREEZE_MS: u64 = 72 * 3_600_000;

fn guardians() -> [SecretKey; 2] {
    [operator(), key(111)]
}

/// Returns a genesis with random legal parameters, many of them at a bound.
fn hostile_genesis(rng: &mut ChaCha8Rng) -> Genesis {
    let account = |key: SecretKey, ftns| GenesisAccount {
        policy: KeyPolicy::single(key.public()),
        balance: Uftns::ftns(ftns),
        region: None,
    };
    let holders = [
        (alice(), 400_000),
        (bob(), 270_000),
        (operator(), 329_000),
        (key(111), 1_000),
    ];
    let mut genesis = Genesis {
        accounts: holders
            .into_iter()
            .map(|(key, ftns)| account(key, ftns))
            .collect(),
        roles: guardians()
            .map(|key| GenesisRole {
                role: ElectedRole::Guardian,
                account: id_of(&key),
            })
            .into(),
        pools: GenesisPools::default(),
        ..genesis()
    };
    // Two passes, because some values are legal only after another parameter has changed.
    for &parameter in Parameter::ALL
        .iter()
        .chain(Parameter::ALL)
        .filter(|each| **each != Parameter::ProtocolVersion)
    {
        let (min, max) = parameter.bounds();
        let mut parameters = genesis.parameters.clone();
        parameters.set(
            parameter,
            [min, max, rng.random_range(min..=max)][rng.random_range(0..3)],
        );
        if parameters.check(&genesis.constitution).is_ok() {
            genesis.parameters = parameters;
        }
    }
    genesis
}

/// Sends every attack on a proposal in two blocks. Most of them may be rejected.
fn attack(world: &mut World, target: ProposalId, rng: &mut ChaCha8Rng) {
    let freeze = Freeze {
        scope: Scope::Global,
        reason: "no".into(),
        until: world.now().plus_ms(FREEZE_MS),
    };
    let emergency = ProposalKind::Freeze(FreezeChange {
        scope: Scope::Global,
        duration_ms: FREEZE_MS,
    });
    let proposal = query::globals(&world.state).unwrap().counters.next_proposal;
    let mut first = vec![
        propose(emergency),
        propose(ProposalKind::Text),
        Operation::Freeze(freeze),
    ];
    // Staying away attacks the quorum instead of the majority.
    first.extend(rng.random::<bool>().then(|| vote(target, Choice::No)));
    let second = vec![
        Operation::EnactProposal(EnactProposal { proposal }),
        Operation::CancelProposal(CancelProposal { proposal: target }),
    ];
    for (senders, operations) in [(&guardians()[..1], first), (&guardians()[..], second)] {
        let mut transactions = Vec::new();
        for sender in senders {
            let mut sent = std::collections::BTreeMap::new();
            for op in &operations {
                let mut tx = world.tx(sender, op.clone());
                let ahead = sent.entry(tx.account).or_insert(0);
                tx.nonce += *ahead;
                *ahead += 1;
                transactions.push(tx.sign(&[sender]));
            }
        }
        world.run(1, transactions);
    }
}

/// Passes a proposal with the votes of Alice and Bob, under attack.
#[track_caller]
fn force(world: &mut World, kind: ProposalKind, rng: &mut ChaCha8Rng) -> ProposalStatus {
    let id = opened(&world.one(&alice(), propose(kind)));
    world.cast(&alice(), id, Choice::Yes);
    world.cast(&bob(), id, Choice::Yes);
    attack(world, id, rng);
    world.end_vote(id);
    attack(world, id, rng);
    world.execute(id)
}

fn guardians_in_office(world: &World) -> Vec<AccountId> {
    let terms = query::terms(&world.state, ElectedRole::Guardian)
        .unwrap()
        .into_iter();
    terms
        .filter(|(_, term)| term.is_running(world.now()))
        .map(|(holder, _)| holder)
        .collect()
}

#[test]
fn two_thirds_of_stake_regain_control_from_any_legal_state() {
    for seed in 0..24 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = World::of(hostile_genesis(rng));
        attack(&mut world, ProposalId(1), rng);
        for account in guardians().iter().map(id_of) {
            if guardians_in_office(&world).contains(&account) {
                let dismissal = RoleChange {
                    role: ElectedRole::Guardian,
                    account,
                    appointed: false,
                };
                force(&mut world, ProposalKind::Role(dismissal), rng);
            }
        }
        assert_eq!(guardians_in_office(&world), [], "seed {seed}");
        let operators = ProposalKind::Operators(Operators {
            threshold: 1,
            keys: vec![alice().public()],
        });
        assert_eq!(
            force(&mut world, operators, rng),
            ProposalStatus::Executed,
            "seed {seed}"
        );
        let is_frozen =
            |world: &World| query::globals(&world.state).unwrap().frozen_since.is_some();
        if is_frozen(&world) {
            // The thaw fails if the freeze expires first.
            force(&mut world, ProposalKind::Thaw(Scope::Global), rng);
        }
        let defaults = [
            Parameter::VotingMs,
            Parameter::TimelockMs,
            Parameter::QuorumPpm,
            Parameter::BaseFee,
        ];
        let mut values = defaults
            .map(|parameter| (parameter, parameter.default_value()))
            .to_vec();
        values.push((Parameter::BaseFeeMax, Parameter::BaseFeeMax.default_value()));
        assert_eq!(
            force(&mut world, set(&values), rng),
            ProposalStatus::Executed,
            "seed {seed}"
        );
        assert!(!is_frozen(&world), "seed {seed}");
        world.must(
            &bob(),
            Operation::Transfer(Transfer {
                to: id_of(&alice()),
                amount: Uftns(1),
                memo: String::new(),
            }),
        );
    }
}

/// No account can afford the highest deposit alone, and a global freeze prevents them from pooling
/// their funds.
#[test]
fn small_holders_can_propose_thaw_under_highest_deposit() {
    const HOLDERS: usize = 1_400;
    let mut genesis = genesis_of(&[1_000; HOLDERS]);
    let policy = KeyPolicy::single(operator().public());
    genesis.accounts.push(GenesisAccount {
        policy,
        balance: Uftns(600_000),
        region: None,
    });
    genesis.parameters.set(
        Parameter::ProposalDeposit,
        Parameter::ProposalDeposit.bounds().1,
    );
    let mut world = World::of(genesis);
    let freeze = Freeze {
        scope: Scope::Global,
        reason: "no".into(),
        until: world.now().plus_ms(FREEZE_MS),
    };
    world.must(&operator(), Operation::Freeze(freeze));
    let mut crowd = Crowd { world, work: 0 };
    assert_eq!(
        crowd
            .one(0, propose(ProposalKind::Text))
            .rejection()
            .unwrap()
            .code(),
        "overdrawn"
    );
    let id = crowd.open(0, ProposalKind::Thaw(Scope::Global));
    crowd.all((0..HOLDERS).map(|n| (n, vote(id, Choice::Yes))));
    crowd.end_vote(id);
    crowd.block(2_000, vec![]);
    crowd.all([(1, pay(0, 1_000))]);
    crowd.open(0, ProposalKind::Text);
}
