//! Private meshes: admission, removal, validators, equal votes and the faucet.

mod faucet;
mod model;
mod model_names;
mod rewind;
mod temporary;
mod usage;
mod votes;

use crate::common::mesh::{
    self, admit, application, invite, members, mesh, remove, revoke, rotate_validator, seat, token,
};
use crate::common::{World, agents, id_of, key, node_registration, register, transport_key};
use mesh30k_ledger::export;
use mesh30k_ledger::features::members::{
    InvitedRole, MAX_INVITATION_MS, MAX_INVITATIONS, MAX_MEMBERS,
};
use mesh30k_ledger::features::topology::{SectorDigests, TopologyChanges};
use mesh30k_ledger::genesis::{Genesis, GenesisError};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Done, Limit, Rejection};
use mesh30k_ledger::types::*;

#[track_caller]
fn rejection(world: &mut World, from: &SecretKey, op: Operation) -> Rejection {
    *world
        .one(from, op)
        .rejection()
        .expect("the operation was executed")
}

/// Executes a block with at most one operation from the founder, and returns what a roster would
/// see of it.
fn topology_after(world: &mut World, op: Option<Operation>) -> TopologyChanges {
    let transactions = op.map(|op| world.signed(&key(1), op)).into_iter().collect();
    TopologyChanges::of(&world.run(10, transactions).1.changes).unwrap()
}

fn freeze(world: &World) -> Operation {
    Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "drill".into(),
        until: world.now().plus_ms(60_000),
    })
}

#[test]
fn genesis_has_one_member() {
    let world = mesh(1);
    assert_eq!(
        (query::network_kind(&world.state).unwrap(), members(&world)),
        (NetworkKind::Private, vec![1])
    );
    let read: Genesis =
        serde_json::from_str(&serde_json::to_string(&world.genesis).unwrap()).unwrap();
    assert_eq!(read, world.genesis);
    let several = Genesis {
        founder: mesh::genesis().founder,
        ..crate::common::genesis()
    };
    assert_eq!(several.initial_changes(), Err(GenesisError::Founder));
}

#[test]
fn admitted_member_gets_free_name_and_pays_nothing() {
    let mut world = mesh(2);
    world.must(&key(1), invite(&world, 3, 1, false));
    let admission = application(&world, 3, 3);
    assert_eq!(admission.check(&world.state, world.now()).unwrap(), Ok(()));
    let changes = topology_after(&mut world, Some(Operation::AdmitMember(admission.clone())));
    assert!(
        matches!(&changes.nodes[..], [node] if node.id == NodeId(3) && node.service.is_reachable)
    );
    assert_eq!(
        admission.check(&world.state, world.now()).unwrap(),
        Err(Rejection::AlreadyMember(NodeId(3)))
    );
    let names: Vec<_> = query::members(&world.state)
        .unwrap()
        .iter()
        .map(|member| member.name.to_string())
        .collect();
    assert_eq!(names, ["pc", "pc-2", "pc-3"]);
    assert_eq!(
        world.must(&key(3), register(None, agents(0..20))).1.fee(),
        Uftns::ZERO
    );
    world.must(
        &key(3),
        Operation::ChangeAddresses(ChangeAddresses {
            addresses: vec!["/ip4/10.0.0.3/tcp/1".into()],
        }),
    );
    assert!(
        query::node(&world.state, NodeId(3))
            .unwrap()
            .unwrap()
            .service
            .is_reachable
    );
}

#[test]
fn admin_can_freeze_in_block_of_admission_and_membership_passes_freeze() {
    let mut world = mesh(1);
    world.must(&key(1), invite(&world, 2, 1, true));
    let both = vec![
        world.signed(&key(1), admit(&world, 2, 2)),
        world.signed(&key(2), freeze(&world)),
    ];
    assert!(
        world
            .run(10, both)
            .1
            .outcomes
            .iter()
            .all(|outcome| outcome.is_executed())
    );
    world.must(&key(2), invite(&world, 3, 1, false));
    world.must(&key(2), admit(&world, 3, 3));
    world.must(&key(1), seat(&[1, 2, 3]));
    world.must(&key(1), remove(2));
    let op = freeze(&world);
    assert_eq!(
        rejection(&mut world, &key(2), op).code(),
        "not_enough_operators"
    );
}

#[test]
fn rejects_invalid_invitations_and_seatings() {
    let mut world = mesh(3);
    let now = world.now();
    let key_of_token = token(9).public();
    let until = |expires| {
        Operation::CreateInvitation(CreateInvitation {
            key: key_of_token,
            expires,
            uses: 1,
            role: InvitedRole::Member,
        })
    };
    for (code, from, op) in [
        ("out_of_bounds", 1, invite(&world, 9, 0, false)),
        ("out_of_bounds", 1, invite(&world, 9, 65, false)),
        ("deadline_passed", 1, until(now)),
        (
            "deadline_too_far",
            1,
            until(now.plus_ms(MAX_INVITATION_MS + 1_000)),
        ),
        ("already_done", 1, invite(&world, 2, 1, false)),
        ("not_operator", 2, revoke(2)),
        ("unknown_invitation", 1, revoke(9)),
        ("unknown_node", 1, remove(9)),
        ("unknown", 2, seat(&[2])),
        ("bad_seating", 1, seat(&[1, 1, 2])),
        ("unknown_node", 1, seat(&[1, 2, 9])),
        ("already_done", 1, seat(&[1])),
    ] {
        assert_eq!(
            rejection(&mut world, &key(from), op.clone()).code(),
            code,
            "{op:?}"
        );
    }
}

#[test]
fn plain_validator_cannot_move_the_seats_alone() {
    let mut world = mesh(5);
    world.must(&key(1), seat(&[1, 2, 3]));
    for _ in 0..3 {
        world.run(10, Vec::new());
    }
    let context = world.context;
    let epoch = query::epoch(&world.state).unwrap();
    let approved = |nodes: &[u64], signer: u8, epoch: Epoch| {
        let validators: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
        let approval = Some(SeatValidators::approve(
            &context,
            epoch,
            &validators,
            &key(signer),
        ));
        SeatValidators {
            validators,
            approval,
        }
    };
    let valid = approved(&[2, 3, 4], 3, epoch);
    for invalid in [
        SeatValidators {
            approval: None,
            ..valid.clone()
        },
        SeatValidators {
            approval: valid.approval,
            ..approved(&[2, 4, 5], 3, epoch)
        },
        approved(&[2, 3, 4], 2, epoch),
        approved(&[2, 3, 4], 4, epoch),
        approved(&[2, 3, 4], 3, Epoch(0)),
        approved(&[2], 3, epoch),
    ] {
        let op = Operation::SeatValidators(invalid);
        assert_eq!(
            rejection(&mut world, &key(2), op),
            Rejection::NotOperator(NodeId(2))
        );
    }
    world.must(&key(2), Operation::SeatValidators(valid));
}

#[test]
fn new_validator_key_is_used_from_next_seating() {
    let mut world = mesh(2);
    let [to_used_key, to_new_key] = [52, 99].map(|new_key| rotate_validator(&world, 1, new_key));
    let taken = Rejection::AlreadyDone(Done::ValidatorKeyInUse(key(52).public()));
    assert_eq!(rejection(&mut world, &key(1), to_used_key), taken);
    let seated = query::validator_set(&world.state).unwrap();
    world.must(&key(1), to_new_key);
    assert_eq!(query::validator_set(&world.state).unwrap(), seated);
    world.must(&key(1), seat(&[1]));
    assert_eq!(
        query::next_validator_set(&world.state).unwrap().0[0].key,
        key(99).public()
    );
}

#[test]
fn applicant_cannot_reuse_keys_of_member() {
    let mut world = mesh(2);
    world.must(&key(1), invite(&world, 3, 1, true));
    let taken = key(52).public();
    let copy = Application {
        validator_key: taken,
        ..application(&world, 3, 3).application
    };
    let op = Operation::AdmitMember(copy.sign(&world.context, &token(3), &key(3), &key(52)));
    assert_eq!(
        rejection(&mut world, &key(1), op),
        Rejection::AlreadyDone(Done::ValidatorKeyInUse(taken))
    );
}

/// A member could otherwise take a key that its owner gives up during a vote to make it an operator
/// key, or the key of a pending application.
#[test]
fn member_cannot_take_another_account_key() {
    let mut world = mesh(3);
    let rotate =
        |to: u8| Operation::RotateKey(RotateKey::Account(KeyPolicy::single(key(to).public())));
    for (from, to) in [(2, 99), (3, 2), (3, 4)] {
        assert_eq!(
            rejection(&mut world, &key(from), rotate(to)),
            Rejection::MemberKeyFixed
        );
    }
}

#[test]
fn member_cannot_claim_a_pending_validator_key() {
    let mut world = mesh(3);
    let pending = rotate_validator(&world, 2, 99);
    assert_eq!(
        rejection(&mut world, &key(3), pending.clone()),
        Rejection::KeyUnproven(key(99).public())
    );
    world.must(&key(2), pending);
}

/// Machine 3 has an invitation of its own, and copies a key and its proof from the application of
/// machine 2.
#[test]
fn applicant_cannot_claim_the_keys_of_a_pending_application() {
    let mut world = mesh(1);
    world.must(&key(1), invite(&world, 2, 1, true));
    world.must(&key(1), invite(&world, 3, 1, false));
    let pending = application(&world, 2, 2);
    let own = application(&world, 3, 3).application;
    let account_key = key(2).public();
    let validator_key = key(52).public();
    let node = node_registration(3).sign(&world.context, &id_of(&key(2)), &transport_key(3));
    let sign = |claim: Application| claim.sign(&world.context, &token(3), &key(3), &key(53));
    let with_account_key = sign(Application {
        account_key,
        node,
        ..own.clone()
    });
    let with_validator_key = sign(Application {
        validator_key,
        ..own
    });
    for (copied, claim) in [
        (
            account_key,
            AdmitMember {
                account_signature: pending.account_signature,
                ..with_account_key
            },
        ),
        (
            validator_key,
            AdmitMember {
                validator_signature: pending.validator_signature,
                ..with_validator_key
            },
        ),
    ] {
        assert_eq!(
            rejection(&mut world, &key(1), Operation::AdmitMember(claim)),
            Rejection::KeyUnproven(copied)
        );
    }
    world.must(&key(1), Operation::AdmitMember(pending));
}

#[test]
fn applicant_cannot_claim_account_of_former_member() {
    let mut world = mesh(2);
    world.must(&key(1), remove(2));
    world.must(&key(1), invite(&world, 3, 1, false));
    let account_key = key(2).public();
    let node = node_registration(3).sign(&world.context, &id_of(&key(2)), &transport_key(3));
    let claim = Application {
        account_key,
        node,
        ..application(&world, 3, 3).application
    };
    let op = Operation::AdmitMember(claim.sign(&world.context, &token(3), &key(2), &key(53)));
    assert_eq!(
        rejection(&mut world, &key(1), op),
        Rejection::AlreadyDone(Done::KeyRetired(account_key))
    );
}

#[test]
fn members_operators_and_invitations_are_bounded() {
    let mut world = mesh(1);
    let limit = |rejection| {
        if let Rejection::TooMany { what, .. } = rejection {
            what
        } else {
            panic!("{rejection}")
        }
    };
    world.must(&key(1), invite(&world, 0, 64, true));
    world.must(&key(1), invite(&world, 1, 48, false));
    for n in 2..=16 {
        world.must(&key(1), admit(&world, n, 0));
    }
    let op = admit(&world, 17, 0);
    assert_eq!(limit(rejection(&mut world, &key(1), op)), Limit::Operators);
    for n in 17..=64 {
        world.must(&key(1), admit(&world, n, 1));
    }
    assert_eq!(members(&world).len(), MAX_MEMBERS);
    let op = admit(&world, 65, 0);
    assert_eq!(limit(rejection(&mut world, &key(1), op)), Limit::Members);
    // The last of these takes the place of the invitation that is used up.
    for number in 2..=256 {
        world.must(&key(1), invite(&world, number, 1, false));
    }
    assert_eq!(
        query::invitations(&world.state).unwrap().len(),
        MAX_INVITATIONS
    );
    let op = invite(&world, 257, 1, false);
    assert_eq!(
        limit(rejection(&mut world, &key(1), op)),
        Limit::Invitations
    );
}

#[test]
fn removing_online_host_frees_its_cluster() {
    let mut world = mesh(3);
    world.must(&key(2), register(None, agents(0..40)));
    world.must(&key(3), register(None, agents(40..41)));
    assert_eq!(
        topology_after(&mut world, Some(remove(2))).removed_nodes,
        [NodeId(2)]
    );
    let sector = query::sector(&world.state, SectorId(0)).unwrap().unwrap();
    assert_eq!(
        (sector.nodes, sector.agents, sector.away, sector.first_open),
        (vec![NodeId(3)], 1, 0, 0)
    );
    assert_eq!(query::agent(&world.state, AgentId(1)).unwrap(), None);
}

#[test]
fn sole_validator_leaves_after_seat_has_moved() {
    let mut world = mesh(1);
    world.must(&key(1), register(None, agents(0..1)));
    world.must(&key(1), invite(&world, 2, 1, true));
    world.must(&key(1), admit(&world, 2, 2));
    world.must(&key(2), remove(1));
    world.run(PERIOD_MS, vec![]);
    assert!(
        query::member(&world.state, NodeId(1))
            .unwrap()
            .unwrap()
            .is_leaving
    );
    world.must(&key(1), seat(&[2]));
    let last_of_epoch = topology_after(&mut world, None);
    assert!(
        matches!(&last_of_epoch.sectors[..], [sector] if sector.voters == [NodeId(2)] && sector.generation == 1)
    );
    assert_eq!(
        members(&world),
        [1, 2],
        "the old validator must still certify the last block of its epoch"
    );
    assert_eq!(topology_after(&mut world, None).removed_nodes.len(), 1);
    assert_eq!(members(&world), [2]);
}

#[test]
fn absent_members_keep_their_place() {
    let mut world = mesh(3);
    world.must(&key(1), seat(&[1, 2, 3]));
    world.must(&key(2), register(None, agents(0..2)));
    let before = (
        query::nodes(&world.state).unwrap(),
        query::sectors(&world.state).unwrap(),
    );
    for _ in 0..3 {
        world.run(31 * PERIOD_MS, vec![]);
        let heads = SectorDigests {
            registry_root: Hash::ZERO,
            conflicts_head: Hash::ZERO,
        };
        let period = period_of(world.now());
        let away = [NodeId(2), NodeId(3)].into();
        let report = Operation::AttestSector(AttestSector {
            sector: SectorId(0),
            period,
            heads,
            away,
        });
        world.must(&key(1), report.clone());
        world.must(&key(3), report);
    }
    assert_eq!(
        (
            query::nodes(&world.state).unwrap(),
            query::sectors(&world.state).unwrap()
        ),
        before
    );
    assert_eq!(
        world.balance(&id_of(&key(1))),
        0,
        "a private mesh pays no rewards or dividends"
    );
}

#[test]
fn export_round_trips_with_readable_records() {
    let mut world = mesh(2);
    world.must(&key(2), mesh::claim());
    let mut lines = Vec::new();
    export::export(&world.state, |line| lines.push(line)).unwrap();
    for kind in [
        "member",
        "invitation",
        "network_kind",
        "faucet_claim",
        "faucet_period",
    ] {
        assert!(
            lines
                .iter()
                .any(|line| line.contains(&format!("\"kind\":\"{kind}\""))),
            "{kind}"
        );
    }
    export::import(lines.iter().map(String::as_str)).unwrap();
}
