//! Invalid input for every operation: zero, maximum, overflow, self-reference, wrong state, wrong
//! owner, duplicate, too late and too early.
//!
//! Each case must produce a typed rejection with a one-line message, follow a fixed order of
//! checks, and change only the sender's nonce and fee.

mod governance;
mod governance_history;
mod history;
mod market;
mod nodes;
mod private_history;
mod scene;
mod table;

use crate::common::{World, key, mesh};
use crate::update_agents;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::invariants;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::Operation;
use scene::{examples, scene, unchanged};
use std::collections::BTreeSet;

/// Executes the blocks that trigger every rejection.
pub fn run_history() {
    history::history();
}

/// Calls `each` with a valid example of every operation, its sender, and the ledger on which it
/// succeeds.
pub fn for_examples(mut each: impl FnMut(&World, SecretKey, Operation)) {
    let scene = scene();
    let mut private = mesh::mesh(3);
    for (who, op) in examples(&scene) {
        each(&scene.world, who, op);
    }
    private.must(&key(1), mesh::invite(&private, 9, 1, false));
    for op in mesh::examples(&private) {
        each(&private, key(1), op);
    }
    each(
        &update_agents::world(),
        key(1),
        update_agents::update(&[1], true),
    );
    let (checking, operations) = crate::readiness::examples();
    for op in operations {
        each(&checking, key(1), op);
    }
    let (world, operations) = crate::governance::examples::valid();
    for (who, op) in operations {
        each(&world, who, op);
    }
}

#[test]
fn every_operation_has_valid_example() {
    let mut kinds = BTreeSet::new();
    for_examples(|world, who, op| {
        let signed = world.signed(&who, op.clone());
        let outcome = world.try_run(1, vec![signed]).unwrap().1.outcomes.remove(0);
        assert!(outcome.is_executed(), "{op:?}: {outcome:?}");
        kinds.insert(encode(&op)[0]);
    });
    // The first byte is the enum variant. The value after the last known variant must fail to
    // decode.
    let last = *kinds.last().unwrap();
    assert_eq!(kinds.len(), usize::from(last) + 1, "a kind is missing");
    assert!(
        decode::<Operation>(&[last + 1; 300], 300).is_err(),
        "a kind was added and has no example here"
    );
}

mod extended {
    use super::*;

    /// Overwrites each span of 1, 4, 8, 20 and 32 bytes in each operation, first with zeros and then
    /// with ones. This produces the minimum and maximum of every field, and ids that do not exist. If
    /// the operation still decodes, it must be executed or rejected atomically.
    #[test]
    #[ignore = "is slow: make test-all"]
    fn extreme_field_values_are_handled_atomically() {
        let mut tried = 0_u32;
        let mut refused = 0_u32;
        for_examples(|world, who, op| {
            let bytes = encode(&op);
            for width in [1, 4, 8, 20, 32] {
                for at in 1..=bytes.len().saturating_sub(width) {
                    for fill in [0x00, 0xff] {
                        let mut damaged = bytes.clone();
                        damaged[at..at + width].fill(fill);
                        let Ok(changed) = decode::<Operation>(&damaged, damaged.len()) else {
                            continue;
                        };
                        if changed == op {
                            continue;
                        }
                        let signed = world.signed(&who, changed.clone());
                        let (_, execution) = world.try_run(1, vec![signed]).unwrap();
                        invariants::check_step(&world.state, &execution.changes)
                            .unwrap_or_else(|breach| panic!("{changed:?}: {breach}"));
                        tried += 1;
                        let outcome = &execution.outcomes[0];
                        assert!(!outcome.to_string().is_empty(), "{outcome:?}");
                        if !outcome.is_executed() {
                            let sender = changed.sender(crate::common::id_of(&who));
                            unchanged(&world.state, &sender, &execution.changes, outcome);
                            refused += 1;
                        }
                    }
                }
            }
        });
        assert!(
            tried > 5_000 && refused > 3_000,
            "{tried} tried, {refused} refused"
        );
    }
}
