//! Sector attestations: a period is final once a majority of the sector's voters report the same
//! values.

use crate::common::{self, World, agents, alice, key, register};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::operation::{AttestSector, Effect, Operation, SectorAttested};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Hash, PERIOD_MS, SectorId};
use std::collections::BTreeSet;

fn world() -> World {
    let mut world = World::new();
    for n in 1..=4_u16 {
        let op = register(None, agents(n * 10..n * 10 + 5));
        assert!(world.one(&key(n as u8), op).is_executed());
    }
    world
}

fn word(world: &World, registry: &[u8]) -> AttestSector {
    let heads = SectorDigests {
        registry_root: Hash::of(registry),
        conflicts_head: Hash::ZERO,
    };
    AttestSector {
        sector: SectorId(0),
        period: world.now().0 / PERIOD_MS,
        heads,
        away: BTreeSet::new(),
    }
}

fn said(outcome: &Outcome) -> (u64, bool) {
    match outcome {
        Outcome::Executed {
            effect:
                Effect::SectorAttested(SectorAttested {
                    reports, anchored, ..
                }),
            ..
        } => (*reports, *anchored),
        other => panic!("not anchored: {other:?}"),
    }
}

#[test]
fn voter_majority_finalises_attestation() {
    let mut world = world();
    let voters: Vec<u8> = query::sector(&world.state, SectorId(0))
        .unwrap()
        .unwrap()
        .voters
        .iter()
        .map(|id| id.0 as u8)
        .collect();
    assert!(voters.len() >= 3, "{voters:?}");
    let honest = word(&world, b"true");
    let liar = word(&world, b"false");
    let needed = voters.len() / 2 + 1;
    assert_eq!(
        said(&world.one(&key(voters[0]), Operation::AttestSector(liar.clone()))),
        (1, false)
    );
    for (n, voter) in (1..).zip(&voters[1..]) {
        assert_eq!(
            said(&world.one(&key(*voter), Operation::AttestSector(honest.clone()))),
            (n, n as usize >= needed)
        );
    }
    let record = query::anchor(&world.state, honest.period, SectorId(0))
        .unwrap()
        .unwrap();
    assert_eq!(
        record.anchored,
        (voters.len() > needed).then_some(honest.heads)
    );
    // Each voter may attest only once per period, regardless of the content.
    for op in [honest, liar] {
        let again = world.one(&key(voters[0]), Operation::AttestSector(op));
        assert!(matches!(again.rejection(), Some(Rejection::AlreadyDone(_))));
    }
}

#[test]
fn only_voters_attest_current_or_previous_period() {
    let mut world = world();
    let today = word(&world, b"x");
    assert!(matches!(
        world
            .one(&alice(), Operation::AttestSector(today.clone()))
            .rejection(),
        Some(Rejection::NodeMissing(_))
    ));
    let unknown = AttestSector {
        sector: SectorId(99),
        ..today.clone()
    };
    assert!(matches!(
        world
            .one(&key(1), Operation::AttestSector(unknown))
            .rejection(),
        Some(Rejection::UnknownScope(_))
    ));
    let node = common::node_registration(30);
    assert!(
        world
            .one(&alice(), register(Some(node), vec![]))
            .is_executed()
    );
    assert!(matches!(
        world
            .one(&alice(), Operation::AttestSector(today.clone()))
            .rejection(),
        Some(Rejection::NotVoter { .. })
    ));
    for period in [today.period - 2, today.period + 1, 0, u64::MAX] {
        let op = AttestSector {
            period,
            ..today.clone()
        };
        assert!(matches!(
            world.one(&key(1), Operation::AttestSector(op)).rejection(),
            Some(Rejection::OutOfBounds { .. })
        ));
    }
    assert!(
        world
            .one(
                &key(1),
                Operation::AttestSector(AttestSector {
                    period: today.period - 1,
                    ..today
                })
            )
            .is_executed()
    );
}
