//! Node profiles and join times.

use std::collections::BTreeMap;

use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::export::{export, import};
use mesh30k_ledger::operation::{NodeProfile, Operation, SetProfile};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::rejection::{Done, Field, Rejection};
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::types::{NodeId, is_unprintable};
use mesh30k_ledger::{invariants, query};
use proptest::prelude::*;

use crate::common::{World, alice, genesis, id_of, key};
use crate::hosts::{day, world_of};

pub fn set(name: &str, contact: &str) -> Operation {
    let profile = NodeProfile {
        name: name.to_owned(),
        contact: contact.to_owned(),
    };
    Operation::SetProfile(SetProfile { profile })
}

/// Returns a ledger with the genesis nodes 1 to 4, and node 5, which has registered later.
fn world(protocol_version: u64) -> World {
    let mut genesis = genesis();
    genesis.parameters.extend([
        (Parameter::ProtocolVersion, protocol_version),
        (Parameter::StateGrowthPerDay, 1_000_000),
    ]);
    world_of(genesis)
}

fn named(world: &World, start: &str) -> Vec<u64> {
    let nodes = query::nodes_named(&world.state, start, 10).unwrap();
    nodes.into_iter().map(|node| node.0).collect()
}

fn exported(world: &World) -> Vec<String> {
    let mut lines = Vec::new();
    export(&world.state, |line| lines.push(line)).unwrap();
    lines
}

#[test]
fn earlier_protocol_has_no_profiles_and_no_join_times() {
    let world = world(2);
    assert_eq!(query::join_time(&world.state, NodeId(5)).unwrap(), None);

    // A block with the operation is invalid, because an earlier release could not decode it.
    let signed = world.signed(&key(5), set("a", ""));
    let Err(BlockError::VoidTransaction { rejection, .. }) = world.try_run(1, vec![signed]) else {
        panic!("the block must be invalid")
    };
    let inactive = Rejection::ProtocolInactive {
        needed: 3,
        active: 2,
    };
    assert_eq!(rejection, inactive);
}

#[test]
fn names_are_found_by_their_start_in_any_case() {
    let mut world = world(3);
    world.must(&key(1), set("Harbour Lab", ""));
    world.must(&key(2), set("harbour", ""));
    world.must(&key(5), set("HARBOUR", ""));
    assert_eq!(named(&world, "Harb"), [2, 5, 1]);
    assert_eq!(named(&world, "harbour l"), [1]);
    assert!(named(&world, "lab").is_empty());
}

#[test]
fn profile_pays_the_state_fee() {
    let mut world = world(3);
    let mut cost = |op| {
        let before = world.balance(&id_of(&key(5)));
        world.must(&key(5), op);
        before - world.balance(&id_of(&key(5)))
    };
    cost(set("", "a"));
    let same_size = cost(set("", "b"));
    assert_eq!(cost(set("", &"c".repeat(101))), same_size + 100);
}

#[test]
fn rejects_invalid_profiles() {
    let mut world = world(3);
    let longest = || set(&"é".repeat(16), &"c".repeat(128));
    world.must(&key(5), longest());
    let mut reject = |from, op| *world.one(&from, op).rejection().unwrap();

    for (op, expected) in [
        (set(&"n".repeat(33), ""), Field::NodeName),
        (set("", &"c".repeat(129)), Field::Contact),
    ] {
        let found = reject(key(5), op);
        assert!(matches!(found, Rejection::OutOfBounds { field, .. } if field == expected));
    }
    for letter in ['\0', '\n', '\u{1b}', '\u{202e}', '\u{200b}'] {
        let text = format!("a{letter}");
        for op in [set(&text, ""), set("", &text)] {
            assert_eq!(reject(key(5), op), Rejection::ControlInTitle(letter.into()));
        }
    }
    assert_eq!(
        reject(alice(), set("a", "")),
        Rejection::NodeMissing(id_of(&alice()))
    );
    for (from, op) in [(key(5), longest()), (key(1), set("", ""))] {
        assert_eq!(reject(from, op), Rejection::AlreadyDone(Done::ProfileSet));
    }
    assert_eq!(named(&world, "é"), [5], "a rejection changes nothing");
}

/// The forbidden characters are a rule of the ledger.
#[test]
fn forbidden_characters_are_pinned() {
    let forbidden = ('\0'..=char::MAX).filter(|letter| is_unprintable(*letter));
    let codes: Vec<u64> = forbidden.map(u64::from).collect();
    assert_eq!(
        (codes.len(), codes.iter().sum::<u64>()),
        (4_194, 3_766_972_912)
    );
}

#[test]
fn profile_and_join_time_go_when_the_node_leaves() {
    let mut world = world(3);
    let joined = query::join_time(&world.state, NodeId(5)).unwrap();
    assert_eq!(joined, Some(world.now()));
    world.must(&key(5), set("harbour", "ops@example.org"));

    let lines = exported(&world);
    let mut imported = MemoryState::new();
    imported.apply(import(lines.iter().map(String::as_str)).unwrap());
    assert!(lines.iter().any(|line| line.contains("ops@example.org")));
    assert_eq!(query::join_time(&imported, NodeId(5)).unwrap(), joined);

    day(&mut world, &[]);
    while day(&mut world, &[5]) == 0 {}
    assert_eq!(query::node_profile(&world.state, NodeId(5)).unwrap(), None);
    assert_eq!(query::join_time(&world.state, NodeId(5)).unwrap(), None);
    assert!(named(&world, "").is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn index_of_names_follows_random_changes(
        changes in proptest::collection::vec((1..=5_u8, "[aAb]{0,2}", "c?"), 1..20),
    ) {
        let mut world = world(3);
        let mut expected = BTreeMap::new();
        for (node, name, contact) in changes {
            world.one(&key(node), set(&name, &contact));
            expected.insert(u64::from(node), NodeProfile { name, contact });
        }
        invariants::check(&world.state).unwrap();

        let mut by_name = Vec::new();
        for (node, profile) in expected {
            if !profile.name.is_empty() {
                by_name.push((profile.name.to_lowercase(), node));
            }
            let stored = query::node_profile(&world.state, NodeId(node)).unwrap();
            prop_assert_eq!(stored, Some(profile).filter(|it| *it != NodeProfile::default()));
        }
        by_name.sort();
        prop_assert_eq!(named(&world, ""), Vec::from_iter(by_name.into_iter().map(|it| it.1)));
    }
}
