//! One noun a file.

pub(crate) mod agent;
pub(crate) mod carbon;
pub(crate) mod contribution;
pub(crate) mod dashboard;
pub(crate) mod describe;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod freeze;
pub(crate) mod gov;
pub(crate) mod join;
pub(crate) mod key;
pub(crate) mod ledger;
pub(crate) mod market;
pub(crate) mod mcp;
pub(crate) mod mesh;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod prove;
pub(crate) mod quota;
pub(crate) mod recover;
pub(crate) mod stake;
pub(crate) mod task;
pub(crate) mod testnet;
pub(crate) mod token;
pub(crate) mod update;
