//! The name of a model stands for one file.

use std::collections::BTreeMap;

use crate::common::economy::{content, offer, publish, world};
use crate::common::mesh::{mesh, remove};
use crate::common::{World, alice, bob, id_of, key};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Publish, Unlist};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId};
use proptest::prelude::*;

fn model(name: &str, file: &str, node: u8) -> Publish {
    let mut publish = offer(Item::Model(content(file)), 0, 0, 0);
    publish.terms.title = name.to_owned();
    publish.terms.node = Some(NodeId(node.into()));
    publish
}

/// Returns the listing of each name, as `reader` sees them.
fn names(world: &World, reader: &SecretKey) -> BTreeMap<String, Hash> {
    let models = query::models(&world.state, &id_of(reader), 100).unwrap();
    models
        .into_iter()
        .map(|(id, listing)| (listing.terms.title, id))
        .collect()
}

#[test]
fn only_the_publisher_or_an_operator_replaces_or_removes_a_model() {
    let mut world = mesh(3);
    let first = publish(&mut world, &key(2), model("tuned", "v1", 2));
    assert_eq!(
        world.refusal(&key(3), Operation::Publish(model("tuned", "forged", 3))),
        "not_owner"
    );
    assert_eq!(
        world.refusal(&key(3), Operation::Unlist(Unlist { listing: first })),
        "not_owner"
    );
    // An older listing cannot take the name by changing its title either.
    publish(&mut world, &key(3), model("other", "forged", 3));
    assert_eq!(
        world.refusal(&key(3), Operation::Publish(model("tuned", "forged", 3))),
        "not_owner"
    );

    let second = publish(&mut world, &key(2), model("tuned", "v2", 2));
    assert_eq!(names(&world, &key(3))["tuned"], second);
    world.must(&key(1), Operation::Unlist(Unlist { listing: second }));
    assert!(!names(&world, &key(3)).contains_key("tuned"));
}

#[test]
fn name_of_a_removed_member_is_free() {
    let mut world = mesh(3);
    publish(&mut world, &key(2), model("tuned", "v1", 2));
    world.must(&key(1), remove(2));
    let second = publish(&mut world, &key(3), model("tuned", "v2", 3));
    assert_eq!(names(&world, &key(1))["tuned"], second);
}

#[test]
fn each_account_of_a_public_network_has_its_own_names() {
    let mut world = world();
    let ids = [alice(), bob()].map(|seller| publish(&mut world, &seller, model("tuned", "v1", 1)));
    assert_eq!(
        [alice(), bob()].map(|reader| names(&world, &reader)["tuned"]),
        ids
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn names_are_exactly_the_open_listings(steps in prop::collection::vec((1..=3_u8, "[ab]", "[xyz]", any::<bool>()), 1..30)) {
        let mut world = mesh(3);
        for (member, name, file, is_removal) in steps {
            let op = match names(&world, &key(1)).get(&name) {
                Some(&listing) if is_removal => Operation::Unlist(Unlist { listing }),
                _ => Operation::Publish(model(&name, &file, member)),
            };
            world.one(&key(member), op);
            let mut open = query::listings(&world.state, &Hash::ZERO, 100).unwrap();
            open.retain(|(_, listing)| listing.is_open);
            let mut open: Vec<_> = open.into_iter().map(|(id, listing)| (listing.terms.title, id)).collect();
            open.sort();
            prop_assert_eq!(open, Vec::from_iter(names(&world, &key(1))));
        }
    }
}
