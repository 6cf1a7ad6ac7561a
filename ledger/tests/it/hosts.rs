//! Host churn. New hosts have an agent limit. Offline hosts lose their cluster capacity and are
//! replaced as sector voters. After a long absence, the ledger deregisters a host.

use crate::common::{World, agents, alice, genesis, id_of, key, node_registration, register};
use mesh30k_ledger::features::topology::{NodeRecord, PROVEN_DAYS, SectorDigests, SectorRecord};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{
    AttestSector, ChangeAddresses, Effect, Operation, SectorAttested, Transfer,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Hash, NodeId, PERIOD_MS, SectorId, Uftns};

const SECTOR: SectorId = SectorId(0);

/// Returns a ledger in which nodes 1 to 4 (from genesis) and the new node 5 each host 5 agents in
/// sector 0. The cluster size is 10.
fn world() -> World {
    world_of(genesis())
}

pub fn world_of(mut genesis: Genesis) -> World {
    genesis.parameters.set(Parameter::ClusterSize, 10);
    let mut world = World::of(genesis);
    for n in 1..=4_u16 {
        world.must(&key(n as u8), register(None, agents(n * 10..n * 10 + 5)));
    }
    join(&mut world, 5);
    world
}

/// Registers node `n` with 5 agents.
fn join(world: &mut World, n: u8) {
    let amount = Uftns::ftns(10);
    world.must(
        &alice(),
        Operation::Transfer(Transfer {
            to: id_of(&key(n)),
            amount,
            memo: String::new(),
        }),
    );
    let first = u16::from(n) * 10;
    assert!(
        world
            .sponsored(
                &key(n),
                register(Some(node_registration(n)), agents(first..first + 5)),
                1
            )
            .is_executed()
    );
}

fn sector(world: &World) -> SectorRecord {
    query::sector(&world.state, SECTOR).unwrap().unwrap()
}

fn node(world: &World, n: u64) -> Option<NodeRecord> {
    query::node(&world.state, NodeId(n)).unwrap()
}

/// Advances one day, then has each voter report the nodes in `away` as absent. Returns the number
/// of nodes removed from the ledger.
pub fn day(world: &mut World, away: &[u64]) -> u64 {
    world.run(PERIOD_MS, vec![]);
    say(world, away)
}

fn say(world: &mut World, away: &[u64]) -> u64 {
    let heads = SectorDigests {
        registry_root: Hash::ZERO,
        conflicts_head: Hash::ZERO,
    };
    let period = world.now().0 / PERIOD_MS - 1;
    let mut gone = 0;
    for voter in sector(world).voters {
        if away.contains(&voter.0) {
            continue;
        }
        let away = away.iter().map(|node| NodeId(*node)).collect();
        let outcome = world.one(
            &key(voter.0 as u8),
            Operation::AttestSector(AttestSector {
                sector: SECTOR,
                period,
                heads,
                away,
            }),
        );
        let Outcome::Executed {
            effect: Effect::SectorAttested(SectorAttested { left, .. }),
            ..
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        gone += left;
    }
    gone
}

#[test]
fn unproven_host_has_agent_limit() {
    let mut world = world();
    let limit = Parameter::NewHostAgents.default_value();
    let more = |from: u16| register(None, agents(from..from + 5));
    let refused = world.one(&key(5), more(100));
    assert_eq!(
        refused.rejection(),
        Some(&Rejection::UnprovenHost {
            found: 10,
            limit,
            days: PROVEN_DAYS
        })
    );
    // The day of registration does not count.
    assert_eq!(day(&mut world, &[]), 0);
    for served in 1..=PROVEN_DAYS {
        assert!(!node(&world, 5).unwrap().service.is_proven());
        assert_eq!(day(&mut world, &[]), 0);
        assert_eq!(node(&world, 5).unwrap().service.days, served);
    }
    assert!(world.one(&key(5), more(100)).is_executed());
}

#[test]
fn absent_host_frees_slots_until_it_returns() {
    let mut world = world();
    let clusters = |world: &World| {
        let all = query::clusters(&world.state, SECTOR).unwrap();
        all.iter()
            .map(|cluster| (cluster.agents.len(), cluster.away))
            .collect::<Vec<_>>()
    };
    assert_eq!(clusters(&world), [(10, 0), (10, 0), (5, 0)]);
    day(&mut world, &[]);
    day(&mut world, &[2]);
    assert!(node(&world, 2).unwrap().service.is_away());
    assert_eq!((clusters(&world)[0], sector(&world).away), ((10, 5), 5));
    join(&mut world, 6);
    assert_eq!(
        clusters(&world),
        [(15, 5), (10, 0), (5, 0)],
        "the new node gets the free slots"
    );
    day(&mut world, &[]);
    assert_eq!((clusters(&world)[0], sector(&world).away), ((15, 0), 0));
    // A transaction signed by the node also marks it as online.
    day(&mut world, &[3]);
    assert!(node(&world, 3).unwrap().service.is_away());
    let addresses = vec!["/ip4/192.0.2.3/tcp/7430".to_owned()];
    world.must(
        &key(3),
        Operation::ChangeAddresses(ChangeAddresses {
            addresses: addresses.clone(),
        }),
    );
    let back = node(&world, 3).unwrap();
    assert_eq!(
        (back.addresses, back.service.away_since, sector(&world).away),
        (addresses, None, 0)
    );
}

#[test]
fn single_voter_cannot_mark_node_absent() {
    let mut world = world();
    world.run(2 * PERIOD_MS, vec![]);
    let heads = SectorDigests {
        registry_root: Hash::ZERO,
        conflicts_head: Hash::ZERO,
    };
    let period = world.now().0 / PERIOD_MS - 1;
    let voters = sector(&world).voters;
    let mut liars = voters.iter().map(|voter| key(voter.0 as u8));
    let lie = || {
        Operation::AttestSector(AttestSector {
            sector: SECTOR,
            period,
            heads,
            away: (1..=5).map(NodeId).collect(),
        })
    };
    world.must(&liars.next().unwrap(), lie());
    assert_eq!(sector(&world).away, 0);
    let truth = Operation::AttestSector(AttestSector {
        sector: SECTOR,
        period,
        heads,
        away: [NodeId(5)].into(),
    });
    world.must(&liars.next().unwrap(), truth);
    assert_eq!(sector(&world).away, 5, "two of three agree on node 5 only");
}

#[test]
fn absent_voter_is_replaced_by_proven_host() {
    let mut world = world();
    join(&mut world, 6);
    assert_eq!(sector(&world).voters, [NodeId(1), NodeId(2), NodeId(3)]);
    day(&mut world, &[]);
    day(&mut world, &[2]);
    // Nodes 5 and 6 are not chosen as replacement voters, because they have not been online long
    // enough.
    assert_eq!(
        (sector(&world).voters, sector(&world).replaced),
        (vec![NodeId(1), NodeId(3), NodeId(4)], 1)
    );
    assert_eq!(
        (
            node(&world, 2).unwrap().voter_seats,
            node(&world, 4).unwrap().voter_seats
        ),
        (0, 1)
    );
    day(&mut world, &[2, 3]);
    let voters = sector(&world).voters;
    assert!(
        voters.contains(&NodeId(5)) && !voters.contains(&NodeId(3)),
        "an available node replaces the voter: {voters:?}"
    );
}

#[test]
fn absent_agentless_voter_must_report_back() {
    let mut world = World::of(genesis());
    world.must(&key(1), register(None, agents(10..15)));
    let addresses = vec!["/ip4/192.0.2.2/tcp/7430".to_owned()];
    let report = Operation::ChangeAddresses(ChangeAddresses { addresses });
    world.must(&key(2), report.clone());
    day(&mut world, &[]);
    assert_eq!(sector(&world).voters, [1, 2, 3].map(NodeId));
    day(&mut world, &[2]);
    assert_eq!(sector(&world).voters, [1, 3, 4].map(NodeId));
    day(&mut world, &[3]);
    assert_eq!(
        sector(&world).voters,
        [1, 3, 4].map(NodeId),
        "node 2 is no better"
    );
    world.must(&key(2), report.clone());
    assert!(!world.one(&key(2), report).is_executed(), "once is enough");
    day(&mut world, &[3]);
    assert_eq!(sector(&world).voters, [1, 4, 2].map(NodeId));
    // Registering agents also marks the node as online.
    world.must(&key(3), register(None, agents(30..35)));
    assert_eq!(
        (
            node(&world, 3).unwrap().service.away_since,
            sector(&world).away
        ),
        (None, 0)
    );
}

#[test]
fn idle_nodes_do_not_vote_in_new_sectors() {
    let mut world = world();
    for n in 10..20 {
        world.must(
            &alice(),
            Operation::Transfer(Transfer {
                to: id_of(&key(n)),
                amount: Uftns::ftns(10),
                memo: String::new(),
            }),
        );
        world.must(&key(n), register(Some(node_registration(n)), vec![]));
    }
    // The sector is full, so the next host opens a new one. Neither that host nor the idle nodes
    // become its voters.
    world.must(&key(1), register(None, agents(1_000..1_275)));
    join(&mut world, 20);
    let last = query::sectors(&world.state).unwrap().pop().unwrap();
    assert_eq!(last.id, SectorId(1));
    assert!(
        last.voters.iter().all(|voter| voter.0 <= 4),
        "{:?}",
        last.voters
    );
}

#[test]
fn host_is_removed_after_thirty_days_absent() {
    let mut world = world();
    day(&mut world, &[]);
    let before = node(&world, 5).unwrap();
    let offered = |world: &World| query::agents_of_sector(&world.state, SECTOR).unwrap().len();
    assert_eq!(offered(&world), 25);
    for away in 0..30 {
        assert_eq!(day(&mut world, &[5]), 0, "day {away}");
    }
    assert_eq!(day(&mut world, &[5]), 1);
    assert_eq!((node(&world, 5), offered(&world)), (None, 20));
    assert_eq!(
        query::node_of_account(&world.state, &before.account).unwrap(),
        None
    );
    assert_eq!(
        query::node_of_transport(&world.state, &before.transport_key).unwrap(),
        None
    );
    let record = sector(&world);
    assert_eq!((record.agents, record.away, record.nodes.len()), (20, 0, 4));
    assert!(
        query::agents_of_sector(&world.state, SECTOR)
            .unwrap()
            .iter()
            .all(|agent| agent.node != NodeId(5))
    );
    // The host may register again as a new node with its old key.
    world.must(
        &key(5),
        register(Some(node_registration(5)), agents(50..55)),
    );
    // A validator is never removed for absence. It stays until it is voted out.
    for _ in 0..32 {
        assert_eq!(day(&mut world, &[4]), 0);
    }
    assert!(node(&world, 4).is_some());
}

#[test]
fn voters_must_be_confirmed_reachable() {
    let mut world = world();
    let at = |addresses: &[&str]| {
        Operation::ChangeAddresses(ChangeAddresses {
            addresses: addresses.iter().map(|&at| at.into()).collect(),
        })
    };
    world.must(&key(5), at(&["/ip4/192.0.2.5/tcp/7430"]));
    assert!(
        !node(&world, 5).unwrap().service.is_reachable,
        "its own word is not enough"
    );
    world.must(&key(4), at(&[]));
    day(&mut world, &[]);
    day(&mut world, &[2]);
    assert_eq!(
        sector(&world).voters,
        [NodeId(1), NodeId(2), NodeId(3)],
        "no node is available to replace it"
    );
    assert!(
        world
            .sponsored(&key(5), at(&["/ip4/192.0.2.5/tcp/7430"]), 1)
            .is_executed()
    );
    day(&mut world, &[2]);
    assert_eq!(sector(&world).voters, [NodeId(1), NodeId(3), NodeId(5)]);
}

#[test]
fn daily_address_change_does_not_reset_service() {
    let mut world = world();
    for n in 0..=PROVEN_DAYS {
        let addresses = vec![format!("/ip4/192.0.2.{n}/tcp/7430")];
        world.must(
            &key(5),
            Operation::ChangeAddresses(ChangeAddresses { addresses }),
        );
        day(&mut world, &[]);
    }
    assert!(node(&world, 5).unwrap().service.is_proven());
}
