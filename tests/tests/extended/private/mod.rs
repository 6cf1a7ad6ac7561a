//! Private meshes, set up with the commands that a user types.

mod arm;
mod clocks;
mod confinement;
mod damage;
mod debug_log;
mod durability;
mod failover;
mod freezes;
mod incompatible;
mod invitations;
mod models;
pub(crate) mod modified_member;
mod nat;
mod power_cut;
mod pruning;
mod recovery;
mod serving;
mod split_model;
mod strangers;
mod tunnels;
mod upgrades;
