//! Fuzz target for executing ledger operations. The ledger must handle any operation that decodes.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::invariants;
use mesh30k_ledger::operation::Operation;
use std::sync::LazyLock;

use crate::common::{World, alice, bob, key, mesh, operator};
use crate::scene::{Scene, scene};

/// The number of accounts that can sign.
const SIGNERS: u8 = 7;
/// The maximum number of blocks per input.
const BLOCKS_MAX: usize = 6;

static SCENE: LazyLock<Scene> = LazyLock::new(scene);
/// A private mesh in which each of [`mesh::examples`] can succeed.
pub static PRIVATE: LazyLock<World> = LazyLock::new(|| {
    let mut world = mesh::mesh(3);
    world.must(&key(1), mesh::invite(&world, 9, 1, false));
    world
});
/// A signer number for the founder of [`PRIVATE`]. An input runs in that mesh if its first signer
/// is at least this.
pub const FOUNDER: u8 = 129;

/// A block with one transaction.
#[derive(Debug, Clone, BorshSerialize, BorshDeserialize)]
pub struct Step {
    pub signer: u8,
    /// The time since the previous block, in milliseconds.
    pub after_ms: u32,
    pub op: Operation,
}

/// Executes the input's steps in order. The ledger is prepared so that every kind of operation can
/// succeed. Each step must be executed or rejected atomically and must preserve the invariants.
pub fn operations(bytes: &[u8]) {
    let Ok(steps) = decode::<Vec<Step>>(bytes, 1 << 16) else {
        return;
    };
    let start = if steps.first().is_some_and(|step| step.signer >= FOUNDER) {
        &*PRIVATE
    } else {
        &SCENE.world
    };
    let mut world = World {
        genesis: start.genesis.clone(),
        context: start.context,
        state: start.state.clone(),
    };
    for step in steps.into_iter().take(BLOCKS_MAX) {
        let signed = world.signed(&signer(step.signer), step.op);
        let (_, execution) = match world.try_run(u64::from(step.after_ms).max(1), vec![signed]) {
            Ok(done) => done,
            Err(void) => panic!("a block of one well-signed transaction is void: {void}"),
        };
        invariants::check_step(&world.state, &execution.changes)
            .expect("a step keeps the invariants");
        assert!(!execution.outcomes[0].to_string().is_empty());
        world.state.apply(execution.changes);
    }
    invariants::check(&world.state).expect("the state keeps the invariants");
}

fn signer(number: u8) -> mesh30k_ledger::keys::SecretKey {
    match number % SIGNERS {
        0 => alice(),
        1 => bob(),
        2 => operator(),
        host => key(host - 2),
    }
}
