//! Fuzz target for the output of the WebAssembly module that aggregates carbon data.
//!
//! This file also includes two sandbox modules with `#[path]`. The task message definitions depend on them.

#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/tasks/sandbox/src/aggregate.rs"]
mod aggregate;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../node/tasks/sandbox/src/error.rs"]
mod error;

use aggregate::CarbonAggregate;
pub use error::ExecutionError;

/// Stub type. It exists only so that a doc link in the included source resolves.
pub struct Limits;

/// Decodes two outputs of the carbon module and checks that merging is commutative.
pub fn task_output(bytes: &[u8]) {
    let half = bytes.len() / 2;
    let (first, second) = (bytes.get(..half).unwrap_or_default(), bytes.get(half..).unwrap_or_default());
    let _ = CarbonAggregate::decode(bytes);
    let (Ok(first), Ok(second)) = (CarbonAggregate::decode(first), CarbonAggregate::decode(second)) else { return };
    let (mut one, mut other) = (first.clone(), second.clone());
    assert_eq!(one.merge(&second).is_ok(), other.merge(&first).is_ok());
    assert!(one == other || (one == first && other == second), "the order of slices matters");
}
