//! Raft tests, including openraft's storage suite and seeded simulations.
#![allow(unreachable_pub)]

mod backpressure;
mod byzantine;
mod corruption;
#[cfg(feature = "rocksdb")]
mod crash_recovery;
mod frames;
mod keys;
mod paused;
mod read_only;
#[cfg(feature = "rocksdb")]
mod real;
mod recorder;
mod sim;
mod slow;
mod split_vote;
mod step_down;
mod suite;
mod wire;
