//! Temporary members.

use super::*;
use crate::common::mesh::{free_batch, invite_as};

/// Returns a mesh of three members and the temporary member 4, which joined with invitation 9.
fn mesh_with_temporary() -> World {
    let mut world = mesh(3);
    world.must(&key(1), invite_as(&world, 9, 1_000, InvitedRole::Temporary));
    world.must(&key(1), admit(&world, 4, 9));
    world
}

#[test]
fn has_no_seat_and_no_vote() {
    let mut world = mesh_with_temporary();
    assert_eq!(
        rejection(&mut world, &key(1), seat(&[1, 2, 4])),
        Rejection::TemporaryMember(NodeId(4))
    );
    assert!(
        !query::member(&world.state, NodeId(4))
            .unwrap()
            .unwrap()
            .may_vote(world.now())
    );
}

#[test]
fn validator_removes_only_temporary_members() {
    let mut world = mesh_with_temporary();
    assert_eq!(
        rejection(&mut world, &key(2), remove(4)).code(),
        "not_operator"
    );
    world.must(&key(1), seat(&[2]));
    for _ in 0..3 {
        world.run(10, Vec::new());
    }
    assert_eq!(
        rejection(&mut world, &key(2), remove(3)).code(),
        "not_operator"
    );
    world.must(&key(2), remove(4));
}

#[test]
fn departure_frees_the_place_and_keeps_the_work_recordable() {
    let mut world = mesh_with_temporary();
    world.must(&key(4), remove(4));
    for machine in 5..80 {
        let node = NodeId(machine.into());
        world.must(&key(1), admit(&world, machine, 9));
        assert_eq!(
            query::member(&world.state, node)
                .unwrap()
                .unwrap()
                .name
                .as_str(),
            "pc-4"
        );
        world.must(&key(machine), remove(node.0));
        world.must(
            &key(1),
            Operation::RecordFreeWork(RecordFreeWork {
                batch: node.0,
                host: node,
                ..free_batch()
            }),
        );
    }
    assert_eq!(members(&world), [1, 2, 3]);
    let invitations = query::invitations(&world.state).unwrap();
    assert!(
        invitations
            .iter()
            .find(|it| it.key == token(9).public())
            .unwrap()
            .admitted
            .is_empty()
    );
}

#[test]
fn is_not_listed_among_the_removed_members() {
    let mut world = mesh_with_temporary();
    let permanent = [3, 2].map(|node| {
        query::node(&world.state, NodeId(node))
            .unwrap()
            .unwrap()
            .transport_key
    });
    world.must(&key(1), seat(&[2]));
    for node in 2..=4 {
        world.must(&key(1), remove(node));
    }
    assert_eq!(query::removed_members(&world.state).unwrap(), permanent);
}
