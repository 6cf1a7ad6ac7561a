//! Storage faults: a disk returns a stale or misdirected record.
//!
//! A validator that executes a block on such a state must never compute the same commitment as the
//! healthy validators. Its vote then does not count, and the validator halts.

use crate::common::{World, alice, bob, id_of, operator};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::execute;
use mesh30k_ledger::invariants;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::state::{ChangeSet, MemoryState, StateRead as _};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};

fn key_of(id: AccountId) -> Vec<u8> {
    [b"a".as_slice(), &id.0].concat()
}

fn pay(world: &mut World) -> Block {
    let op = Operation::Transfer(Transfer {
        to: id_of(&bob()),
        amount: Uftns(7),
        memo: String::new(),
    });
    let signed = world.signed(&alice(), op);
    world.block(10, vec![signed])
}

/// Returns the state with one record replaced and the Merkle trees unchanged.
fn with(state: &MemoryState, key: Vec<u8>, value: Vec<u8>) -> MemoryState {
    let mut state = state.clone();
    state.apply(ChangeSet::from([(key, Some(value))]));
    state
}

/// Returns the commitment of executing `block` on `state`, or `None` if execution fails.
fn commitment(state: &MemoryState, block: &Block) -> Option<Hash> {
    execute(state, block)
        .ok()
        .map(|execution| execution.commitment.hash())
}

#[test]
fn stale_record_never_yields_honest_commitment() {
    let mut world = World::new();
    let genesis = world.state.clone();
    let block = pay(&mut world);
    world
        .state
        .apply(execute(&world.state, &block).unwrap().changes);
    let next = pay(&mut world);
    let honest = commitment(&world.state, &next).unwrap();
    let read = |state: &MemoryState, id| state.get(&key_of(id)).unwrap().unwrap();
    let payer = id_of(&alice());
    let receiver = id_of(&bob());
    let other = id_of(&operator());
    let wrong = [
        (
            "the payer's record from before",
            payer,
            read(&genesis, payer),
        ),
        (
            "the receiver's record from before",
            receiver,
            read(&genesis, receiver),
        ),
        (
            "another's record for the payer's",
            payer,
            read(&world.state, other),
        ),
        (
            "another's record for the receiver's",
            receiver,
            read(&world.state, other),
        ),
    ];
    for (what, id, record) in wrong {
        let state = with(&world.state, key_of(id), record);
        assert_ne!(commitment(&state, &next), Some(honest), "{what}");
        invariants::check(&state).expect_err(what);
    }
    // A corrupt record that the block does not touch is detected only on later access or by the
    // full invariant check.
    let untouched = with(&world.state, key_of(other), read(&world.state, receiver));
    assert_eq!(commitment(&untouched, &next), Some(honest));
    invariants::check(&untouched).expect_err("an untouched record is another's");
}
