//! Node diagnostics, used by `doctor` and `join`.
//!
//! A node that cannot join has many possible causes: keys, disk space, ports, DNS, a firewall, a
//! proxy or the clock. This module finds the cause and suggests a fix, whether or not the node is
//! running.
//!
//! It works in two stages:
//! 1. `facts` inspects the machine, probes the bootstrap nodes and queries the local API. It
//!    changes nothing.
//! 2. `checks` turns those facts into a list of `Finding`s. It performs no I/O, so tests can supply
//!    any fault.
//!
//! `reset` asks the server of a stalled test network whether that network still exists.
//! `set_aside` finds the data that the node could not read, and has kept.
//!
//! `checklist` formats the findings. Causes are listed before their consequences, so the user can
//! start with the first failure.

pub(crate) mod checklist;
pub(crate) mod checks;
pub(crate) mod facts;
pub(crate) mod reset;
mod set_aside;
#[cfg(test)]
mod tests;
