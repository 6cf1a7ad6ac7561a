//! Raft tests, including openraft's storage suite and seeded simulations.
#![allow(unreachable_pub)]

mod backpressure;
mod byzantine;
mod corruption;
mod frames;
mod keys;
#[cfg(feature = "rocksdb")]
mod newest_log;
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
