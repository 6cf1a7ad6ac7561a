//! Operator-triggered repair (`mesh30k doctor --fix`).
//!
//! Checks a part of the mesh, repairs what can be repaired automatically, and lists what needs an
//! operator. The node that receives the command runs four stages, each of which depends on the
//! previous ones:
//!
//! 1. Probe the hosts. The [`Healer`] on each host repairs agent checkpoints and restarts programs.
//! 2. Wait for the failover of missing coordinators and cluster leads.
//! 3. Reload the context of quarantined agents.
//! 4. Determine which circuit breakers can be closed.
//!
//! Healing never grants a lease or starts a process itself. It only asks the component responsible:
//! a sector's Raft group, or an agent's host and supervisor. Concurrent runs, even on both sides of
//! a partition, therefore cannot create duplicate instances. Any node may request a dry run, but a
//! repair needs a signed operator command.
//!
//! See docs/guides/troubleshooting.md.

mod host;
mod run;
mod wire;

use mesh30k_chain::LedgerHandle;
use mesh30k_home::config::datadir::DataDir;
use mesh30k_p2p::AcceptError;
use mesh30k_runtime::lanes;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

pub use self::host::Healer;
pub use self::run::HealRun;
pub use self::wire::{DryRun, HealRequest, Order};
use mesh30k_agents::checkpoints::{REPLICA_DIR, ReplicaStore};
use mesh30k_agents::{Attached, Replicator};
use mesh30k_membership::mesh::MeshHandle;

/// Starts agent checkpoint replication and the handler for heal commands.
pub fn start(
    data: &DataDir,
    ledger: &LedgerHandle,
    mesh: &MeshHandle,
    attached: &Attached,
    stop: &CancellationToken,
) -> Result<Healer, AcceptError> {
    let transport = mesh.transport();
    let folder = data.path().join(REPLICA_DIR);
    let replicator = Replicator {
        ledger: ledger.clone(),
        mesh: mesh.clone(),
        attached: attached.clone(),
        replica_dir: folder.clone(),
    };

    let roster = transport.roster().clone();
    let metrics = transport.metrics().clone();
    let replica_store = ReplicaStore {
        me: mesh.me(),
        folder,
        roster,
        disk: ledger.disk().clone(),
        metrics,
    };
    let healer = Healer::new(replicator);

    let copies = transport.control().accept(lanes::CHECKPOINT)?;
    let orders = transport.control().accept(lanes::HEAL)?;
    let state = (healer.clone(), replica_store, copies, orders, stop.clone());
    spawn_restarted(
        "heal",
        state,
        |(healer, replica_store, copies, orders, stop)| {
            Box::pin(async {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = healer.replicator.run() => {}
                    () = healer.watch_programs() => {}
                    () = replica_store.serve(&healer.replicator.ledger, copies) => {}
                    () = healer.serve(orders) => {}
                }
            })
        },
    );
    Ok(healer)
}
