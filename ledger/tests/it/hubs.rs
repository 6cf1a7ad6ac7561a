//! Hubs: how volunteers get and lose their seats, and the recovery of a sector without a quorum.

use crate::common::economy::attested;
use crate::common::mesh::mesh;
use crate::common::{World, agents, genesis, id_of, key, node_registration, operator, register};
use crate::hosts::day;
use mesh30k_ledger::features::topology::{
    DEMOTION_DAYS, LOSS_REPORT_LIFETIME_MS, MAX_HUB_SEATS, NodeRecord, NodeRegistration,
    SectorDigests,
};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{
    AttestSector, ChangeAddresses, Freeze, Operation, ReportLostSector, Transfer, Volunteer,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Done, Missing, Rejection};
use mesh30k_ledger::types::{Declaration, Hash, NodeId, PERIOD_MS, Scope, SectorId, Uftns};

/// Returns a genesis with the validators 1 to 4 and the proven nodes 5 to 12. The nodes 9 to 12
/// have no attested region.
fn with_volunteers(volunteers: &[u8]) -> Genesis {
    let mut genesis = genesis();
    genesis.parameters.set(Parameter::SectorCapacity, 10);
    genesis.pools.treasury = Uftns::ftns(100);
    let node = |n| GenesisNode {
        account: id_of(&key(n)),
        registration: NodeRegistration {
            is_volunteer: volunteers.contains(&n),
            ..node_registration(n)
        },
        renewable_ppm: 0,
    };
    genesis.nodes = (1..=12).map(node).collect();
    genesis.accounts.extend((5..=12).map(|n| GenesisAccount {
        policy: KeyPolicy::single(key(n).public()),
        balance: Uftns::ftns(10),
        region: (n <= 8).then(|| "DE".parse().unwrap()),
    }));
    genesis
}

/// Returns a ledger in which each of `hosts` has filled a sector of its own.
fn world(volunteers: &[u8], hosts: &[u8]) -> World {
    world_of(with_volunteers(volunteers), hosts)
}

fn world_of(genesis: Genesis, hosts: &[u8]) -> World {
    let mut world = World::of(genesis);
    for n in hosts {
        world.must(&key(*n), register(None, agents(0..10)));
    }
    world
}

fn voters(world: &World, sector: u32) -> Vec<u64> {
    query::sector(&world.state, SectorId(sector))
        .unwrap()
        .unwrap()
        .voters
        .iter()
        .map(|node| node.0)
        .collect()
}

fn node(world: &World, n: u64) -> NodeRecord {
    query::node(&world.state, NodeId(n)).unwrap().unwrap()
}

fn volunteer(world: &mut World, n: u8, is_volunteer: bool) {
    world.must(&key(n), Operation::Volunteer(Volunteer { is_volunteer }));
}

/// Has node `n` attest a period of sector 0. Attestations with the same `root` match.
fn attest(world: &mut World, n: u8, period: u64, root: u8, away: &[u64]) {
    let heads = SectorDigests {
        registry_root: Hash::of(&[root]),
        conflicts_head: Hash::ZERO,
    };
    let away = away.iter().copied().map(NodeId).collect();
    world.must(
        &key(n),
        Operation::AttestSector(AttestSector {
            sector: SectorId(0),
            period,
            heads,
            away,
        }),
    );
}

/// Advances two days, so that reports of absence count for yesterday too. Returns the current
/// period.
fn two_days_later(world: &mut World) -> u64 {
    world.run(2 * PERIOD_MS, vec![]);
    world.now().0 / PERIOD_MS
}

/// Advances one day, then has all voters of sector 0 attest, except the `silent` ones. No node is
/// reported as away.
fn day_without(world: &mut World, silent: &[u64]) {
    world.run(PERIOD_MS, vec![]);
    let yesterday = world.now().0 / PERIOD_MS - 1;
    for n in voters(world, 0).into_iter().filter(|n| !silent.contains(n)) {
        attest(world, n as u8, yesterday, 0, &[]);
    }
}

fn go_behind_nat(world: &mut World, n: u8) {
    world.must(
        &key(n),
        Operation::ChangeAddresses(ChangeAddresses {
            addresses: Vec::new(),
        }),
    );
}

fn report(generation: u32, lost: &[u64]) -> Operation {
    let lost = lost.iter().copied().map(NodeId).collect();
    Operation::ReportLostSector(ReportLostSector {
        sector: SectorId(0),
        generation,
        lost,
    })
}

#[test]
fn seats_are_spread_over_volunteers_and_validators_fill_the_rest() {
    let world = world(&[5, 6, 7, 8], &[9, 10, 11, 12, 1, 2, 3]);
    let all: Vec<_> = (0..7).map(|sector| voters(&world, sector)).collect();
    assert_eq!(
        all,
        [
            [5, 6, 7],
            [8, 5, 6],
            [7, 8, 5],
            [6, 7, 8],
            [5, 6, 7],
            [8, 2, 1],
            [3, 4, 1]
        ]
    );
    assert!((5..=8).all(|n| node(&world, n).voter_seats == MAX_HUB_SEATS));
}

#[test]
fn validators_hand_over_one_seat_a_day_to_proven_volunteers() {
    let mut world = world(&[], &[12]);
    let newcomer = register(Some(node_registration(13)), Vec::new());
    assert!(world.sponsored(&key(13), newcomer, 1).is_executed());
    day(&mut world, &[]);
    assert_eq!(voters(&world, 0), [1, 2, 3], "node 13 is not proven");
    for n in 5..=6 {
        volunteer(&mut world, n, true);
    }
    for expected in [[1, 2, 5], [1, 5, 6], [1, 5, 6]] {
        day(&mut world, &[]);
        assert_eq!(voters(&world, 0), expected);
    }
}

#[test]
fn withdrawn_hubs_are_replaced_one_at_a_time() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    for n in 5..=6 {
        volunteer(&mut world, n, false);
    }
    for expected in [[5, 7, 8], [7, 8, 1], [7, 8, 1]] {
        day(&mut world, &[]);
        assert_eq!(voters(&world, 0), expected);
    }
    assert_eq!([5, 6, 7].map(|n| node(&world, n).voter_seats), [0, 0, 1]);
}

#[test]
fn attesting_a_sector_earns_nothing() {
    let mut world = world(&[5, 6, 7], &[12]);
    for _ in 0..3 {
        day(&mut world, &[]);
    }
    assert_eq!(voters(&world, 0), [5, 6, 7]);
    assert!(
        world.balance(&id_of(&key(5))) < Uftns::ftns(10).0,
        "the hub has only paid fees"
    );
}

#[test]
fn topology_is_repaired_during_a_global_freeze() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    let until = world.now().plus_ms(60_000);
    world.must(
        &operator(),
        Operation::Freeze(Freeze {
            scope: Scope::Global,
            reason: "drill".into(),
            until,
        }),
    );
    for validator in 1..=3 {
        world.must(&key(validator), report(0, &[5, 6]));
    }
    assert_eq!(voters(&world, 0), [7, 1, 2]);
    go_behind_nat(&mut world, 8);
}

#[test]
fn majority_of_validators_reseats_a_lost_sector() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    let rejection = |world: &mut World, n, op| *world.one(&key(n), op).rejection().unwrap();
    assert_eq!(
        rejection(&mut world, 8, report(0, &[5, 6])),
        Rejection::Unknown(Missing::ValidatorAccount(id_of(&key(8))))
    );
    assert!(matches!(
        rejection(&mut world, 1, report(0, &[5])),
        Rejection::OutOfBounds { .. }
    ));
    assert!(matches!(
        rejection(&mut world, 1, report(0, &[5, 8])),
        Rejection::NotVoter { .. }
    ));
    for (validator, lost) in [
        (1, &[5, 6, 7][..]),
        (1, &[5, 6, 7]),
        (2, &[5, 6]),
        (3, &[5, 7]),
    ] {
        world.must(&key(validator), report(0, lost));
        assert_eq!(
            voters(&world, 0),
            [5, 6, 7],
            "three validators agree on node 5 at most"
        );
    }
    world.must(&key(4), report(0, &[5, 6]));
    let sector = query::sector(&world.state, SectorId(0)).unwrap().unwrap();
    assert_eq!(
        (voters(&world, 0), sector.generation, sector.replaced),
        (vec![7, 1, 2], 1, 0),
        "node 8 may be dead too"
    );
    assert_eq!(
        rejection(&mut world, 1, report(0, &[7, 8])),
        Rejection::AlreadyDone(Done::SectorReseated)
    );
    // A lost hub gets no seat until a validator has dialled it again.
    let addresses = node_registration(6).addresses;
    assert!(
        world
            .sponsored(
                &key(6),
                Operation::ChangeAddresses(ChangeAddresses { addresses }),
                1
            )
            .is_executed()
    );
    world.must(&key(11), register(None, agents(0..10)));
    assert_eq!(voters(&world, 1), [6, 8, 7]);
}

#[test]
fn old_reports_do_not_count() {
    let mut world = world(&[5, 6, 7], &[12]);
    for validator in 1..=4 {
        world.must(&key(validator), report(0, &[5, 6, 7]));
        world.run(LOSS_REPORT_LIFETIME_MS / 2, vec![]);
    }
    assert_eq!(voters(&world, 0), [5, 6, 7]);
}

#[test]
fn seat_does_not_count_twice_after_a_hand_over() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    let today = two_days_later(&mut world);
    attest(&mut world, 5, today, 1, &[6, 7, 12]);
    volunteer(&mut world, 5, false);
    for (n, away) in [(6, &[][..]), (7, &[]), (5, &[6, 7])] {
        attest(&mut world, n, today - 1, 0, away);
    }
    assert_eq!(voters(&world, 0), [6, 7, 8]);
    // Today's record was still open, and yesterday's was final.
    attest(&mut world, 8, today, 1, &[6, 7, 12]);
    attest(&mut world, 8, today - 1, 0, &[6, 7]);
    let is_final = |period| {
        query::anchor(&world.state, period, SectorId(0))
            .unwrap()
            .unwrap()
            .anchored
            .is_some()
    };
    assert_eq!((is_final(today - 1), is_final(today)), (true, false));
    assert_eq!(
        [6, 7, 12].map(|n| node(&world, n).service.is_away()),
        [false; 3]
    );
}

#[test]
fn reseat_drops_the_open_attestations_of_lost_voters() {
    let mut world = world(&[5, 6, 7], &[12]);
    let today = two_days_later(&mut world);
    attest(&mut world, 5, today - 1, 0, &[]);
    attest(&mut world, 6, today, 0, &[]);
    for validator in 1..=3 {
        world.must(&key(validator), report(0, &[5, 6]));
    }
    assert_eq!(
        [today - 1, today].map(|period| query::anchor(&world.state, period, SectorId(0)).unwrap()),
        [None, None]
    );
}

#[test]
fn unattested_volunteers_neither_outrank_validators_nor_hide_attested_ones() {
    let mut world = world(&[9, 10, 11, 12], &[5]);
    // More Sybil nodes than the ledger reads from the index, then a node without agents or days of
    // service.
    for n in 13..=20 {
        assert!(
            world
                .sponsored(&key(n), register(Some(node_registration(n)), Vec::new()), 1)
                .is_executed()
        );
    }
    day(&mut world, &[]);
    assert_eq!(voters(&world, 0), [1, 2, 3]);
    let funds = Transfer {
        to: id_of(&key(20)),
        amount: Uftns::ftns(10),
        memo: String::new(),
    };
    world.must(&key(1), Operation::Transfer(funds));
    attested(
        &mut world,
        &key(20),
        Declaration::Region("DE".parse().unwrap()),
    );
    for _ in 0..2 {
        day(&mut world, &[]);
        assert_eq!(voters(&world, 0), [1, 2, 20]);
    }
    world.must(&key(20), register(None, agents(0..5)));
    assert_eq!(
        voters(&world, 1),
        [3, 4, 1],
        "with agents, node 20 needs days of service"
    );
}

#[test]
fn unreachable_hub_loses_its_seat() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    day(&mut world, &[]);
    go_behind_nat(&mut world, 5);
    day(&mut world, &[]);
    assert_eq!(voters(&world, 0), [6, 7, 8]);
}

#[test]
fn sector_with_two_voters_gets_a_third() {
    for (before, after) in [(&[1, 2][..], &[1, 2, 5][..]), (&[1], &[1])] {
        let mut world = world(&[], &[]);
        for n in (1..=4).filter(|n| !before.contains(&u64::from(*n))) {
            go_behind_nat(&mut world, n);
        }
        world.must(&key(12), register(None, agents(0..10)));
        assert_eq!(voters(&world, 0), before);
        volunteer(&mut world, 5, true);
        day(&mut world, &[]);
        let replaced = query::sector(&world.state, SectorId(0))
            .unwrap()
            .unwrap()
            .replaced;
        assert_eq!(
            (voters(&world, 0), replaced as usize),
            (after.to_vec(), after.len() - before.len())
        );
    }
}

#[test]
fn single_voter_is_joined_by_two_trusted_voters_in_a_new_generation() {
    let mut world = world(&[], &[]);
    for n in 2..=4 {
        go_behind_nat(&mut world, n);
    }
    world.must(&key(12), register(None, agents(0..10)));
    for n in [5, 9] {
        volunteer(&mut world, n, true);
    }
    day(&mut world, &[]);
    assert_eq!(voters(&world, 0), [1], "node 9 has no attested region");
    volunteer(&mut world, 6, true);
    day(&mut world, &[]);
    let sector = query::sector(&world.state, SectorId(0)).unwrap().unwrap();
    assert_eq!(
        (voters(&world, 0), sector.generation, sector.replaced),
        (vec![1, 5, 6], 1, 0)
    );
    assert_eq!([1, 5, 6].map(|n| node(&world, n).voter_seats), [1; 3]);
}

#[test]
fn unattested_volunteers_get_no_seat_below_three_validators() {
    for (validators, attested, expected) in [
        (1, &[][..], &[1][..]),
        (2, &[], &[1, 2]),
        (1, &[5], &[5, 1]),
    ] {
        let mut genesis = with_volunteers(&[attested, &[9, 10][..]].concat());
        genesis.validators.0.truncate(validators);
        let mut world = world_of(genesis, &[12]);
        assert_eq!(voters(&world, 0), expected);
        day_without(&mut world, &[]);
        assert_eq!(voters(&world, 0), expected);
    }
}

#[test]
fn hub_that_never_attests_loses_its_seat_until_its_demotion_ends() {
    let mut world = world(&[5, 6, 7], &[12]);
    for expected in [[5, 6, 7], [5, 6, 7], [6, 7, 1]] {
        day_without(&mut world, &[5]);
        assert_eq!(voters(&world, 0), expected);
    }
    // Volunteering again does not end the demotion.
    for is_volunteer in [false, true] {
        volunteer(&mut world, 5, is_volunteer);
    }
    for _ in 1..DEMOTION_DAYS {
        day_without(&mut world, &[]);
        assert_eq!(voters(&world, 0), [6, 7, 1]);
    }
    day_without(&mut world, &[]);
    assert_eq!(voters(&world, 0), [6, 7, 5]);
}

#[test]
fn attesting_first_on_the_third_day_does_not_save_the_seat() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    for silent in [&[5][..], &[5], &[]] {
        day_without(&mut world, silent);
    }
    assert_eq!(voters(&world, 0), [6, 7, 8]);
}

#[test]
fn demoted_validator_outranks_unattested_volunteers() {
    let mut world = world(&[9, 10], &[12]);
    for (silent, expected) in [(&[2][..], [1, 3, 4]), (&[3], [1, 4, 2])] {
        for _ in 0..3 {
            day_without(&mut world, silent);
        }
        assert_eq!(voters(&world, 0), expected);
    }
    for _ in 0..3 {
        day_without(&mut world, &[]);
        assert_eq!(
            voters(&world, 0),
            [1, 4, 2],
            "the demoted nodes 2 and 3 do not take turns"
        );
    }
}

#[test]
fn demoted_unproven_volunteer_ranks_last() {
    let mut world = world(&[9, 10, 11, 12], &[]);
    for n in 1..=4 {
        go_behind_nat(&mut world, n);
    }
    world.must(&key(5), register(None, agents(0..10)));
    for _ in 0..3 {
        day_without(&mut world, &[9]);
    }
    world.must(&key(6), register(None, agents(0..10)));
    assert_eq!(
        voters(&world, 1),
        [10, 11, 12],
        "node 9 has the fewest seats, but is demoted"
    );
}

#[test]
fn demoted_volunteers_do_not_hide_other_volunteers() {
    let mut genesis = with_volunteers(&[5, 6, 7, 8, 9, 10, 11]);
    genesis.parameters.set(Parameter::NewHostAgents, 0);
    let mut world = world_of(genesis, &[12]);
    // The ledger reads four entries of each group for a new sector.
    for silent in 5..=8 {
        for _ in 0..3 {
            day_without(&mut world, &[silent]);
        }
    }
    world.must(&key(1), register(None, agents(0..10)));
    assert_eq!([voters(&world, 0), voters(&world, 1)], [[9, 10, 11]; 2]);
}

#[test]
fn silent_validator_stops_blocking_handovers() {
    let mut world = world(&[], &[12]);
    for n in 5..=7 {
        volunteer(&mut world, n, true);
    }
    for expected in [[1, 2, 3], [1, 2, 3], [2, 3, 5], [2, 5, 6], [5, 6, 7]] {
        day_without(&mut world, &[1]);
        assert_eq!(voters(&world, 0), expected);
    }
}

#[test]
fn successor_does_not_inherit_missed_attestations() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    for _ in 0..3 {
        day_without(&mut world, &[5]);
    }
    for _ in 0..2 {
        day_without(&mut world, &[8]);
        assert_eq!(voters(&world, 0), [6, 7, 8]);
    }
}

#[test]
fn voter_keeps_its_seat_if_it_attests_late_or_misses_single_days() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    for silent in [&[5][..], &[], &[5], &[], &[5], &[]] {
        day_without(&mut world, silent);
    }
    for _ in 0..4 {
        day_without(&mut world, &[5]);
        let yesterday = world.now().0 / PERIOD_MS - 1;
        attest(&mut world, 5, yesterday, 0, &[]);
    }
    assert_eq!(voters(&world, 0), [5, 6, 7]);
}

#[test]
fn single_voter_cannot_evict_another() {
    let mut world = world(&[5, 6, 7, 8], &[12]);
    // Node 7 attests alone, so these days are not final and do not count as missed.
    for _ in 0..3 {
        day_without(&mut world, &[5, 6]);
    }
    for _ in 0..2 {
        day_without(&mut world, &[5]);
    }
    // Node 5 has now missed two days, but node 6 may be offline, and node 7 alone is no quorum.
    day_without(&mut world, &[5, 6]);
    assert_eq!(voters(&world, 0), [5, 6, 7]);
}

#[test]
fn deregistered_voter_is_replaced_when_a_candidate_appears() {
    let mut genesis = with_volunteers(&[5, 6, 7]);
    genesis
        .parameters
        .set(Parameter::DeregisterAfterMs, PERIOD_MS);
    let mut world = world_of(genesis, &[5]);
    for n in 1..=4 {
        go_behind_nat(&mut world, n);
    }
    assert_eq!((0..3).map(|_| day(&mut world, &[5])).sum::<u64>(), 1);
    assert_eq!(voters(&world, 0), [5, 6, 7]);
    volunteer(&mut world, 8, true);
    day_without(&mut world, &[5]);
    assert_eq!(voters(&world, 0), [6, 7, 8]);
}

#[test]
fn private_mesh_has_no_hubs() {
    let mut world = mesh(2);
    for op in [
        Operation::Volunteer(Volunteer {
            is_volunteer: false,
        }),
        report(0, &[1]),
    ] {
        assert_eq!(world.refusal(&key(1), op), "no_hubs");
    }
}
