//! The rules that let one party run a private mesh or a test network.

use mesh30k_ledger::features::governance::{Choice, ElectedRole, ProposalKind, ProposalStatus};
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{DelegateVotes, Operation, ReportIntensity, SignalEmergency};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{ChainId, Declaration, Disaster, ProposalId, Uftns};

use crate::common::economy::{HOUR_MS, attest, declare, world_with};
use crate::common::{World, alice, bob, id_of, key, mesh, operator, region};

const TEST_CHAIN: &str = "harbour-testnet";

/// Returns a public network whose only oracle and reviewer is node 1. `threshold` of its two
/// operators must sign.
fn public(chain: &str, threshold: u8) -> World {
    world_with(|genesis| {
        genesis.chain = ChainId::new(chain).unwrap();
        genesis.operators.keys.push(key(111).public());
        genesis.operators.threshold = threshold;
        let account = id_of(&key(1));
        genesis.roles = [ElectedRole::Oracle, ElectedRole::Reviewer]
            .map(|role| GenesisRole { role, account })
            .into();
    })
}

/// Returns whether node 1 alone starts an emergency, and sets an intensity.
fn oracle_decides(world: &mut World) -> [bool; 2] {
    let country = region("BD");
    let signal = SignalEmergency {
        region: country,
        kind: Disaster::Flood,
        until: Some(world.now().plus_ms(HOUR_MS)),
    };
    let report = ReportIntensity {
        zone: country.into(),
        mg_per_kwh: 1,
    };
    world.must(&key(1), Operation::SignalEmergency(signal));
    world.must(&key(1), Operation::ReportIntensity(report));

    let emergency = query::emergency(&world.state, country).unwrap().unwrap();
    let intensity = query::reported_intensity(&world.state, report.zone).unwrap();
    [
        emergency.is_active(world.now()),
        intensity.unwrap().updated_at.is_some(),
    ]
}

/// Returns whether the attestation of node 1 alone puts a declaration into effect.
fn reviewer_decides(world: &mut World, subject: &SecretKey) -> bool {
    let what = Declaration::Region(region("BD"));
    world.must(subject, declare(what));
    assert_ne!(query::pending_declarations(&world.state, 9).unwrap(), []);

    world.one(&key(1), attest(subject, what));
    let account = query::account(&world.state, &id_of(subject)).unwrap();
    account.unwrap().attested_region() == Some(region("BD"))
}

#[test]
fn one_holder_suffices_only_until_the_handover() {
    for (chain, threshold, suffices) in [
        (TEST_CHAIN, 1, true),
        (TEST_CHAIN, 2, false),
        ("harbour", 1, false),
    ] {
        let mut world = public(chain, threshold);
        assert_eq!(oracle_decides(&mut world), [suffices; 2], "{chain}");
        for subject in [bob(), key(1)] {
            assert_eq!(reviewer_decides(&mut world, &subject), suffices, "{chain}");
        }
    }
}

#[test]
fn founder_of_a_private_mesh_is_its_oracle() {
    assert_eq!(oracle_decides(&mut mesh::mesh(3)), [true; 2]);
}

#[test]
fn removed_founder_loses_its_roles() {
    let mut world = mesh::mesh(1);
    world.must(&key(1), mesh::invite(&world, 2, 1, true));
    world.must(&key(1), mesh::admit(&world, 2, 2));
    world.must(&key(2), mesh::remove(1));

    for role in ElectedRole::ALL {
        assert_eq!(query::holders(&world.state, *role).unwrap(), []);
    }
}

/// Returns a network on which Alice, Bob and the operator have this much of 100,000 FTNS, and a
/// proposal by node 1. The four nodes have 100 FTNS each.
fn voting(chain: &str, ftns: [u64; 3]) -> (World, ProposalId) {
    let mut world = world_with(|genesis| {
        genesis.chain = ChainId::new(chain).unwrap();
        let balances = ftns.into_iter().chain([100; 4]);
        for (account, ftns) in genesis.accounts.iter_mut().zip(balances) {
            account.balance = Uftns::ftns(ftns);
        }
    });
    let id = world.open(&key(1), ProposalKind::Text);
    (world, id)
}

/// Votes, and returns the status after the next block.
fn status_after(
    world: &mut World,
    voter: &SecretKey,
    id: ProposalId,
    choice: Choice,
) -> ProposalStatus {
    world.cast(voter, id, choice);
    world.run(1, vec![]);
    world.status(id)
}

#[test]
fn founder_ends_a_vote_only_on_a_test_network() {
    for (chain, choice, expected) in [
        (TEST_CHAIN, Choice::Yes, ProposalStatus::Queued),
        (TEST_CHAIN, Choice::No, ProposalStatus::Defeated),
        (TEST_CHAIN, Choice::Abstain, ProposalStatus::Active),
        ("harbour", Choice::Yes, ProposalStatus::Active),
    ] {
        let (mut world, id) = voting(chain, [99_000, 500, 100]);
        assert_eq!(status_after(&mut world, &alice(), id, choice), expected);
    }
}

#[test]
fn vote_stays_open_while_others_can_change_the_result_or_save_the_deposit() {
    for (ftns, choice) in [
        // Bob could have a bonus.
        ([55_000, 44_500, 100], Choice::Yes),
        // Bob's yes would save the deposit.
        ([80_000, 19_500, 100], Choice::No),
    ] {
        let (mut world, id) = voting(TEST_CHAIN, ftns);
        let status = status_after(&mut world, &alice(), id, choice);
        assert_eq!(status, ProposalStatus::Active);
        let status = status_after(&mut world, &bob(), id, choice);
        assert_ne!(status, ProposalStatus::Active);
    }
}

#[test]
fn delegated_power_does_not_end_a_vote() {
    let (mut world, id) = voting(TEST_CHAIN, [90_000, 100, 9_500]);
    let delegate = DelegateVotes {
        to: Some(id_of(&operator())),
        topic: None,
    };
    world.must(&alice(), Operation::DelegateVotes(delegate));

    let status = status_after(&mut world, &operator(), id, Choice::Yes);
    assert_eq!(status, ProposalStatus::Active);
    let status = status_after(&mut world, &alice(), id, Choice::No);
    assert_eq!(status, ProposalStatus::Defeated);
}
