mod world;

use mesh30k_arrival_core::event::{EventKind, Session};
use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId, TimeMs, Uftns};
use mesh30k_types::command::SignedCommand;
use mesh30k_types::time::TimeUs;
use proptest::prelude::*;

use self::world::Fate::{BadLink, Dead, Deaf, Muted, Slow, Up};
use self::world::{HOSTS, World, cluster_of, standing};
use super::BreakerCause::{
    Cascade, Failures, OpenSectors, ProbePassed, Recovered, Reset, TrialFailed, TrialPassed,
};
use super::Mode::{DegradedLight, DegradedModerate, DegradedSevere, Emergency, Full};
use super::mode::ModeSwitch;
use super::*;
use crate::test_support::{context, key};

const SECTOR: Scope = Scope::Sector(SectorId(0));
const CLUSTER: Scope = Scope::Cluster(ClusterId {
    sector: SectorId(0),
    index: 0,
});

fn order(scope: Scope, open_for_ms: u64, issued: TimeMs) -> SignedCommand<BreakerCommand> {
    SignedCommand::sign(
        BreakerCommand {
            scope,
            reason: "drill".to_owned(),
            open_for_ms,
        },
        issued,
        &context(),
        &key(1),
    )
}

fn merge(
    book: &mut BreakerOverrides,
    signed: SignedCommand<BreakerCommand>,
    now: TimeMs,
) -> Result<bool, BreakerCommandError> {
    book.merge(signed, &context(), &[key(1).public()], now)
}

fn manual_overrides(world: &mut World, scope: Scope, open_for_ms: u64) {
    let now = world.now().to_ms();
    assert_eq!(
        merge(&mut world.orders, order(scope, open_for_ms, now), now),
        Ok(true)
    );
}

#[test]
fn bad_link_or_partitioned_prober_confirms_no_failure() {
    let mut world = World::formed();
    world.run(120, BadLink, |host| host < 20);
    assert!(
        world.view.down.is_empty() && world.breakers.is_empty(),
        "{:?}",
        world.view
    );
    for (reached, possible) in [(&[][..], 0), (&[], 5), (&[false], 2)] {
        assert_eq!(
            ProbeOutcome::of_witnesses(reached, possible),
            ProbeOutcome::Unconfirmed
        );
    }
    assert_eq!(ProbeOutcome::of_witnesses(&[false], 1), ProbeOutcome::Down);
}

#[test]
fn one_way_link_failure_changes_nothing() {
    let mut world = World::formed();
    for fate in [Deaf, Muted] {
        world.run(60, fate, |host| host < HOSTS);
        assert_eq!(
            (
                world.view.active,
                world.view.down.len(),
                world.modes.len(),
                world.breakers.len()
            ),
            (600, 0, 0, 0)
        );
    }
}

#[test]
fn breaker_cycle_continues_across_coordinator_change() {
    let mut world = World::formed();
    let passing = |world: &World| {
        (0..100)
            .filter(|lot| world.view.route(CLUSTER, *lot).is_ok())
            .count()
    };
    world.run(15, Dead, |host| host < 5);
    assert_eq!(passing(&world), 100);
    world.run(15, Dead, |host| host < 6);
    world.replace_coordinators();
    for (seconds, dead, percent) in [
        (15, 6, 0),
        (15, 6, 10),
        (60, 8, 0),
        (20, 8, 10),
        (60, 8, 100),
    ] {
        world.run(seconds, Dead, |host| host < dead);
        assert_eq!(passing(&world), percent, "{:?}", world.breakers);
    }
    assert_eq!(
        world.causes(CLUSTER),
        [
            Failures(6),
            ProbePassed,
            TrialFailed,
            ProbePassed,
            TrialPassed
        ]
    );
}

#[test]
fn mesh_recovers_within_30s_after_half_returns() {
    for seconds in [35, 900] {
        let mut world = World::formed();
        world.run(seconds, Dead, |host| host < 3 * HOSTS);
        assert_eq!(
            (world.view.mode, world.view.state(SECTOR)),
            (Some(DegradedSevere), BreakerState::Open)
        );
        assert_eq!(world.causes(Scope::Global)[0], OpenSectors(3));
        assert_eq!(
            world.view.route(Scope::Sector(SectorId(5)), 1).is_ok(),
            seconds == 900
        );
        world.run(30, Up, |_| true);
        assert_eq!(
            (world.view.mode, world.view.tripped().len()),
            (Some(Full), 0),
            "{:?}",
            world.breakers
        );
    }
}

#[test]
fn only_doubling_failures_count_as_cascade() {
    for (dead, causes) in [([2, 7, 20], vec![Cascade]), ([7, 14, 20], vec![])] {
        let mut world = World::formed();
        for (seconds, dead) in [10, 10, 15].into_iter().zip(dead) {
            world.run(seconds, Dead, |host| {
                host.is_multiple_of(5) && host / 5 < dead
            });
        }
        assert_eq!(world.causes(SECTOR), causes);
    }
}

#[test]
fn slow_agents_are_avoided_and_trip_breaker() {
    let mut world = World::formed();
    for (seconds, slow, is_avoided) in [
        (10, 2, false),
        (10, 2, true),
        (20, 6, true),
        (30, 0, false),
        (700, 1, false),
    ] {
        world.run(seconds, Slow, |host| host < slow);
        assert_eq!(
            world.view.avoids(SectorId(0), NodeId(0), AgentId(0)),
            is_avoided,
            "{slow} for {seconds} s"
        );
    }
    assert_eq!(world.causes(CLUSTER), [Failures(6), Recovered]);
}

#[test]
fn unproven_hosts_cannot_affect_mode_or_breakers() {
    let mut world = World::formed();
    let newcomer = |host| LedgerHostRecord {
        service: Service::default(),
        bond: Uftns::ftns(1_000),
        ..standing(host)
    };
    let hosts = (0..600).map(|host| {
        if host >= 590 {
            standing(host)
        } else {
            newcomer(host)
        }
    });
    world.rules.census = HostWeights::take(&hosts.collect::<Vec<_>>(), 8);
    world.run(120, Dead, |host| host < 590);
    assert_eq!(
        (
            world.view.down.len(),
            world.modes.len(),
            world.breakers.len()
        ),
        (590, 0, 0)
    );

    // Hosts without a service history have no effect as cluster leads either.
    world.run(120, Muted, |host| host >= 590);
    world.run(30, Dead, |host| host < 590);
    assert_eq!((world.modes.len(), world.breakers.len()), (0, 0));

    // Hosts without a service history have no effect as coordinators either.
    let now = world.now();
    let open = BreakerStatus {
        cause: Cascade,
        since: world.now(),
    };
    let breakers = (0..6)
        .map(|id| Scope::Sector(SectorId(id)))
        .chain([Scope::Global])
        .map(|scope| (scope, open));
    let all = || (0..600).map(NodeId).collect();
    let slow = (0..600).map(AgentId).collect();
    let breakers = breakers.collect();
    let lie = SectorHealth {
        unseen: all(),
        absent: all(),
        down: all(),
        unsteady: all(),
        slow,
        breakers,
        orders: None,
    };
    for sector in (0..5).map(SectorId) {
        let mut kept = lie.clone();
        kept.confine(
            |scope| scope == Scope::Sector(sector),
            |host| cluster_of(host.0).sector == sector,
        );
        assert_eq!(
            [
                kept.unseen.len(),
                kept.absent.len(),
                kept.unsteady.len(),
                kept.slow.len()
            ],
            [100, 100, 100, 0]
        );
        world.mesh.on_health(now, sector, kept);
    }
    let view = world.mesh.poll(now, &world.rules, &world.orders);
    assert_eq!(
        (
            view.active,
            view.down.len(),
            view.route(Scope::Sector(SectorId(5)), 1)
        ),
        (10, 590, Ok(()))
    );
}

#[test]
fn lead_faking_slowness_isolates_only_own_cluster() {
    let mut world = World::formed();
    for (seconds, slow) in [(10, 3), (10, 9), (30, 30)] {
        world.run(seconds, Slow, |host| host < slow);
    }
    assert_eq!(world.breakers, [(CLUSTER, Failures(9))]);
}

#[test]
fn direct_probe_clears_host_despite_withheld_heartbeats() {
    let mut world = World::formed();
    for (fate, down) in [(Dead, 5), (BadLink, 5), (Muted, 0), (Dead, 5)] {
        world.run(40, fate, |host| host < 5);
        assert_eq!(
            (world.view.down.len(), world.view.active as usize),
            (down, 600 - down)
        );
    }
}

#[test]
fn repeated_breaker_reports_trip_mesh_only_once() {
    for ahead_us in [0, 3_600_000_000] {
        let mut world = World::formed();
        world.cut_off = [0, 1].into();
        for _ in 0..150 {
            let open = BreakerStatus {
                cause: Cascade,
                since: world.now().plus_us(ahead_us),
            };
            for sector in [0, 1].map(SectorId) {
                let lie = SectorHealth {
                    breakers: [(Scope::Sector(sector), open)].into(),
                    ..SectorHealth::default()
                };
                world.mesh.on_health(world.now(), sector, lie);
            }
            world.run(1, Up, |_| true);
        }
        assert_eq!(
            world.causes(Scope::Global),
            [OpenSectors(2), ProbePassed, TrialPassed]
        );
    }
}

#[test]
fn mode_is_unset_while_mesh_forms() {
    let mut world = World::unheard();
    for (seconds, heard) in [(25, 75), (8, 150), (8, 300), (8, 590)] {
        world.run(seconds, Dead, |host| host >= heard);
        assert_eq!(
            (world.view.mode, u64::from(world.view.active)),
            (None, heard)
        );
    }
    world.run(8, Dead, |host| host >= 595);
    assert_eq!(world.modes, [Full]);
}

#[test]
fn mode_is_unset_without_counted_agents() {
    let mut world = World::formed();
    for sector in 0..6 {
        manual_overrides(&mut world, Scope::Sector(SectorId(sector)), 60_000);
    }
    world.run(1, Up, |_| true);
    assert_eq!(
        (world.view.mode, world.view.active, world.view.counted),
        (Some(Full), 600, 600)
    );
    world.rules.census = HostWeights::default();
    world.run(1, Up, |_| true);
    assert_eq!(world.view.mode, None);
}

#[test]
fn bond_threshold_switches_to_bonded_weights() {
    let weights = |ftns, unproven_agents_max| {
        let hosts = [0, 1, 2].map(|host| LedgerHostRecord {
            agents: 70,
            bond: Uftns::ftns(ftns),
            ..standing(host)
        });
        Vec::from_iter(
            HostWeights::take(&hosts, unproven_agents_max)
                .hosts(SectorId(0))
                .map(|(_, agents)| agents),
        )
    };
    assert_eq!(
        [weights(0, 0), weights(99, 8), weights(100, 8)],
        [vec![70; 3], vec![8; 3], vec![70, 30]]
    );
}

#[test]
fn silent_sectors_degrade_mode_until_manually_isolated() {
    let mut world = World::formed();
    world.cut_off = [0, 1].into();
    world.run(40, Up, |_| true);
    world.mesh = MeshMonitor::default();
    world.run(50, Up, |_| true);
    assert_eq!(world.view.mode, None);
    world.run(10, Up, |_| true);
    manual_overrides(&mut world, SECTOR, 60_000);
    manual_overrides(&mut world, Scope::Sector(SectorId(1)), 60_000);
    world.run(80, Up, |_| true);
    assert_eq!(
        world.modes,
        [DegradedModerate, DegradedModerate, Full, DegradedModerate]
    );
}

#[test]
fn manually_closed_breaker_ignores_old_failures() {
    let mut world = World::formed();
    world.run(15, Dead, |host| host < 6);
    manual_overrides(&mut world, CLUSTER, 0);
    world.run(15, Dead, |host| host < 6);
    assert_eq!(world.view.state(CLUSTER), BreakerState::Closed);
    world.run(15, Dead, |host| host < 12);
    assert_eq!(world.causes(CLUSTER), [Failures(6), Reset, Failures(6)]);
}

#[test]
fn invalid_breaker_commands_are_rejected() {
    let mut book = BreakerOverrides::default();
    let now = TimeMs(MAX_OPEN_MS);
    let forged = SignedCommand {
        order: order(CLUSTER, 1, now).order,
        ..order(SECTOR, 1, now)
    };
    let early = order(SECTOR, 1, now.plus_ms(61_000));
    for refused in [
        forged,
        early,
        order(Scope::Global, 1, now),
        order(SECTOR, MAX_OPEN_MS + 1, now),
    ] {
        assert!(
            merge(&mut book, refused.clone(), now).is_err(),
            "{refused:?}"
        );
    }
    assert_eq!(
        merge(&mut book, order(SECTOR, MAX_OPEN_MS, TimeMs(0)), now),
        Ok(false)
    );
    assert_eq!(book.digest(), None);
}

#[test]
fn worse_modes_restrict_more_mesh_wide_events_and_no_others() {
    // An event for one agent is not mesh-wide.
    let event = |priority, agents, signer| {
        let mut event = EventKind::Cascade.event(
            mesh30k_arrival_core::event::Strategy::Hold,
            TimeUs(0),
            Vec::new(),
            &[0; 32],
        );
        event.priority = priority;
        let session = Session::grant(&context(), &key(1), key(signer).public(), TimeUs::MAX);
        let signed = event.sign_by_session(&context(), &key(signer), session);
        Demand::of_event(
            &signed,
            agents,
            agents > 1,
            &[key(1).public(), key(2).public()],
        )
    };
    for (demand, has_second_operator, last_allowed) in [
        (event(0, 1, 9), true, Emergency),
        (event(0, 2, 1), true, Full),
        (event(1, 2, 1), true, DegradedLight),
        (event(2, 1_001, 1), true, DegradedLight),
        (event(2, 1_000, 1), true, DegradedModerate),
        (event(3, 5_000, 1), true, DegradedModerate),
        (event(3, 2, 9), false, DegradedSevere),
        (event(3, 5_000, 2), true, Emergency),
        (event(3, 5_000, 1), false, Emergency),
    ] {
        for mode in [
            Full,
            DegradedLight,
            DegradedModerate,
            DegradedSevere,
            Emergency,
        ] {
            assert_eq!(
                mode.forbids(&demand, has_second_operator).is_some(),
                mode > last_allowed,
                "{mode}: {demand:?}"
            );
        }
    }
}

proptest! {
    #[test]
    fn mode_changes_only_after_dwell_time(spells in prop::collection::vec((0..=100_u32, 1..25_usize), 1..30)) {
        let mut switch = ModeSwitch::default();
        let mut mode = Full;
        let mut shares = Vec::new();
        switch.poll(TimeUs(0), 100, 100, true);
        for share in spells.into_iter().flat_map(|(share, seconds)| vec![share; seconds]) {
            shares.push(share);
            let next = switch.poll(TimeUs(shares.len() as i64 * 1_000_000), share, 100, false).unwrap();
            let all = |holds: &dyn Fn(u32) -> bool| shares.iter().rev().take_while(|share| holds(**share)).count();
            let below = [101, 95, 80, 60, 30, 0];
            let from = [97, 82, 62, 32, 0];
            prop_assert!(next <= mode || all(&|share| share < below[next as usize]) > 10);
            prop_assert!(next >= mode || all(&|share| share >= from[next as usize]) > 10);
            prop_assert!(all(&|share| share < below[next as usize + 1]) <= 22, "it stays too long");
            mode = next;
        }
    }

    #[test]
    fn override_merge_is_commutative_and_idempotent(drawn in prop::collection::vec((any::<bool>(), 0..3_u64, 0..4_u64), 0..6)) {
        let orders = drawn.iter().map(|(is_wide, ms, at)| order(if *is_wide { SECTOR } else { CLUSTER }, *ms, TimeMs(*at)));
        let mut one = BreakerOverrides::default();
        let mut other = BreakerOverrides::default();
        for signed in orders.clone().rev() {
            merge(&mut one, signed, TimeMs(9)).unwrap();
        }
        for signed in orders.clone().chain(orders) {
            merge(&mut other, signed, TimeMs(9)).unwrap();
        }
        prop_assert_eq!(one.digest(), other.digest());
    }
}

#[test]
fn dead_sector_shows_within_a_minute_in_a_large_mesh() {
    let hosts: Vec<_> = (0..100)
        .map(|id| LedgerHostRecord {
            sector: SectorId(id),
            ..standing(u64::from(id) + 1)
        })
        .collect();
    let thresholds = Thresholds {
        cluster_failures: 3,
        sector_failures: 3,
        global_sectors: 3,
    };
    let rules = HealthRules {
        thresholds,
        census: HostWeights::take(&hosts, 0),
        has_second_operator: false,
    };
    let mut mesh = MeshMonitor::default();
    // Summaries are sent every 100 s and announcements every 20 s. Sector 7 dies after second 200.
    for second in 0..400 {
        let now = TimeUs(second * 1_000_000);
        for sector in (0..100)
            .filter(|id| *id != 7 || second <= 200)
            .map(SectorId)
        {
            if second % 100 == 0 {
                mesh.on_health(now, sector, SectorHealth::default());
            }
            if second % 20 == 0 {
                mesh.on_announcement(now, sector);
            }
        }
        let silent = Vec::from_iter(mesh.poll(now, &rules, &BreakerOverrides::default()).silent);
        assert_eq!(
            silent,
            Vec::from_iter((second > 260).then_some(SectorId(7))),
            "at second {second}"
        );
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn flapping_hosts_barely_affect_steady_hosts() {
        // Test two cases. In the first, flapping hosts are spread over clusters and time. In the second
        // (the worst case), ten hosts of one cluster flap in sync.
        for is_bunched in [false, true] {
            let flaps = |host: u64| {
                if is_bunched {
                    host % HOSTS < 10
                } else {
                    host.is_multiple_of(10)
                }
            };
            let mut world = World::formed();
            let mut barred = 0;
            for second in 0..3_600 {
                let phase = |host| {
                    if is_bunched {
                        second
                    } else {
                        second + host / 10 * 7
                    }
                };
                world.run(1, Dead, |host| flaps(host) && phase(host) % 40 < 20);
                assert!(
                    world.view.down.iter().all(|host| flaps(host.0)),
                    "{:?}",
                    world.view.down
                );
                let is_barred = |host| {
                    world
                        .view
                        .route(Scope::Cluster(cluster_of(host)), second)
                        .is_err()
                };
                barred += (0..600)
                    .filter(|host| !flaps(*host) && is_barred(*host))
                    .count();
                assert!(
                    second < 120 || world.view.mode == Some(DegradedLight),
                    "{:?} at {second} s",
                    world.modes
                );
            }
            // Each of the six breakers opens once, at the first simultaneous failure. It then closes
            // and stays closed.
            assert_eq!(
                world.breakers.len(),
                if is_bunched { 12 } else { 0 },
                "{:?}",
                world.breakers
            );
            assert!(
                barred < 540 * 3_600 / 500,
                "{barred} seconds of steady hosts were lost, more than 0.2 %"
            );
        }
    }
}
