//! Scheduling priority, and the emergencies that affect it.

use crate::common::economy::{attested, priority};
use crate::common::{World, alice, bob, id_of, key, operator, region};
use mesh30k_ledger::features::governance::{ElectedRole, ProposalKind, RoleChange};
use mesh30k_ledger::features::priority::{SchedulingPriority, priority_milli};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{MAX_EMERGENCY_MS, Operation, SignalEmergency};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Declaration, Disaster, Purpose, TimeMs};
use proptest::prelude::*;

fn standing() -> impl Strategy<Value = SchedulingPriority> {
    let purpose = (0..Purpose::ALL.len()).prop_map(|at| Purpose::ALL[at]);
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    (purpose, flags, 0..=1_000_000_u32).prop_map(
        |(purpose, (access, vulnerable, emergency), renewable_ppm)| SchedulingPriority {
            purpose,
            access,
            vulnerable,
            emergency,
            renewable_ppm,
        },
    )
}

proptest! {
    #[test]
    fn purpose_below_the_default_ranks_below_every_other(one in standing(), other in standing()) {
        let is_outranked = one.purpose.is_below_default() && !other.purpose.is_below_default();
        prop_assert!(!is_outranked || priority_milli(&one) < priority_milli(&other));
    }

    #[test]
    fn priority_is_monotonic_in_every_factor(one in standing(), more in 0..1_000_000_u32) {
        let now = priority_milli(&one);
        for better in [
            SchedulingPriority { access: true, ..one },
            SchedulingPriority { vulnerable: true, ..one },
            SchedulingPriority { emergency: true, ..one },
            SchedulingPriority { renewable_ppm: one.renewable_ppm.saturating_add(more).min(1_000_000), ..one },
        ] {
            prop_assert!(priority_milli(&better) >= now);
        }
    }
}

#[test]
fn priority_factors_match_specification() {
    let plain = |purpose| SchedulingPriority {
        purpose,
        access: false,
        vulnerable: false,
        emergency: false,
        renewable_ppm: 0,
    };
    let milli: Vec<_> = Purpose::ALL
        .iter()
        .map(|purpose| priority_milli(&plain(*purpose)))
        .collect();
    assert_eq!(
        milli,
        [5_000, 4_000, 3_500, 3_000, 2_500, 1_000, 1_000, 200, 100]
    );
    let education = SchedulingPriority {
        access: true,
        ..plain(Purpose::Education)
    };
    assert_eq!(
        priority_milli(&education),
        4_000,
        "2.0 for education there, times 2.0 for the region"
    );
    let vulnerable = SchedulingPriority {
        vulnerable: true,
        renewable_ppm: 1_000_000,
        ..plain(Purpose::ClimateScience)
    };
    assert_eq!(priority_milli(&vulnerable), 5_625, "2.5 x 1.5 x 1.5");
    let disaster = SchedulingPriority {
        emergency: true,
        ..plain(Purpose::DisasterResponse)
    };
    assert_eq!(priority_milli(&disaster), 20_000);
    for &purpose in Purpose::ALL {
        assert_eq!(purpose.to_string().parse(), Ok(purpose));
    }
}

fn signal(kind: Disaster, until: Option<TimeMs>) -> Operation {
    Operation::SignalEmergency(SignalEmergency {
        region: region("KE"),
        kind,
        until,
    })
}

/// Signals a flood in Kenya for `ms`, and returns its end.
fn flood(world: &mut World, who: &SecretKey, ms: u64) -> Option<TimeMs> {
    let until = Some(world.now().plus_ms(ms));
    world.must(who, signal(Disaster::Flood, until));
    until
}

fn end(world: &World, kind: Disaster) -> Option<TimeMs> {
    query::emergency(&world.state, region("KE"))
        .unwrap()?
        .0
        .get(&kind)?
        .active_until(world.now())
}

#[test]
fn two_signals_declare_emergency_until_the_earlier_ends() {
    let mut world = World::new();
    flood(&mut world, &key(2), 100_000);
    flood(&mut world, &key(2), 100_000);
    assert_eq!(end(&world, Disaster::Flood), None, "one oracle counts once");
    world.run(100_000, vec![]);
    let earlier = flood(&mut world, &key(1), 100_000);
    assert_eq!(
        end(&world, Disaster::Flood),
        None,
        "the first signal has expired"
    );
    flood(&mut world, &key(2), 200_000);
    assert_eq!(end(&world, Disaster::Flood), earlier);
    assert_eq!(query::emergencies(&world.state).unwrap()[0].0, region("KE"));
    world.run_at(earlier.unwrap());
    assert_eq!(end(&world, Disaster::Flood), None);
    world.must(&key(2), signal(Disaster::Flood, None));
    assert_eq!(query::emergencies(&world.state).unwrap(), []);

    let until = |ms| signal(Disaster::Flood, Some(earlier.unwrap().plus_ms(ms)));
    assert_eq!(
        [alice(), operator()].map(|who| world.refusal(&who, until(1_000))),
        ["missing_role"; 2]
    );
    assert_eq!(world.refusal(&key(1), until(0)), "deadline_passed");
    for ms in [MAX_EMERGENCY_MS + 1_000, u64::MAX] {
        assert_eq!(world.refusal(&key(1), until(ms)), "deadline_too_far");
    }
}

fn oracle(who: &SecretKey, appointed: bool) -> ProposalKind {
    ProposalKind::Role(RoleChange {
        role: ElectedRole::Oracle,
        account: id_of(who),
        appointed,
    })
}

#[test]
fn half_of_the_oracles_cannot_declare_emergency() {
    let mut world = World::new();
    world.pass(oracle(&key(4), true));
    let until = flood(&mut world, &key(1), 100_000);
    flood(&mut world, &key(2), 100_000);
    assert_eq!(end(&world, Disaster::Flood), None);
    flood(&mut world, &key(3), 100_000);
    assert_eq!(end(&world, Disaster::Flood), until);
}

#[test]
fn signal_of_dismissed_oracle_stops_counting_at_once() {
    let mut world = World::new();
    let until = flood(&mut world, &key(1), MAX_EMERGENCY_MS);
    flood(&mut world, &key(2), MAX_EMERGENCY_MS);
    assert_eq!(end(&world, Disaster::Flood), until);
    world.pass(oracle(&key(2), false));
    assert!(Some(world.now()) < until, "the signals have not expired");
    assert_eq!(end(&world, Disaster::Flood), None);
}

#[test]
fn one_liar_can_neither_declare_nor_block_nor_shorten_emergency() {
    let mut world = World::new();
    let liar = key(3);
    for &kind in Disaster::ALL {
        world.must(
            &liar,
            signal(kind, Some(world.now().plus_ms(MAX_EMERGENCY_MS))),
        );
        assert_eq!(end(&world, kind), None);
    }
    let earlier = flood(&mut world, &key(1), 100_000);
    let later = flood(&mut world, &key(2), 200_000);
    assert_eq!(
        end(&world, Disaster::Flood),
        later,
        "no longer than an honest oracle signalled"
    );
    for lie in [Some(world.now().plus_ms(50)), None] {
        world.must(&liar, signal(Disaster::Flood, lie));
        assert_eq!(end(&world, Disaster::Flood), earlier);
    }
    assert_eq!(
        end(&world, Disaster::Fire),
        None,
        "the kinds are independent"
    );
    world.must(&key(1), signal(Disaster::Flood, None));
    assert_eq!(
        end(&world, Disaster::Flood),
        None,
        "an honest oracle can withdraw"
    );
}

#[test]
fn emergency_raises_only_local_disaster_response() {
    let mut world = World::new();
    let priorities = |world: &World| {
        let tasks = [Purpose::DisasterResponse, Purpose::ClimateAdaptation];
        [alice(), bob()].map(|who| tasks.map(|purpose| priority(world, &who, purpose)))
    };
    // The host is 50 % renewable (x 1.25), and Alice is on the access list (x 2).
    let normal = [[2_500; 2], [1_250; 2]];
    assert_eq!(priorities(&world), normal);
    flood(&mut world, &key(1), 100_000);
    flood(&mut world, &key(2), 100_000);
    assert_eq!(priorities(&world), [[2_500 * 4 * 5, 2_500], [1_250; 2]]);
    world.run(100_000, vec![]);
    assert_eq!(priorities(&world), normal);
}

#[test]
fn attested_purpose_raises_priority_for_one_term() {
    let mut world = World::new();
    attested(
        &mut world,
        &bob(),
        Declaration::Purpose(Purpose::ClimateScience),
    );
    let purposes = [
        Purpose::ClimateScience,
        Purpose::ClimateAdaptation,
        Purpose::Luxury,
    ];
    assert_eq!(
        purposes.map(|purpose| priority(&world, &bob(), purpose)),
        [3_125, 1_250, 250]
    );
    world.run(Parameter::TermMs.default_value(), vec![]);
    assert_eq!(priority(&world, &bob(), Purpose::ClimateScience), 1_250);
}
