//! `mesh30k heal`: looks at a part of the mesh, has mended at once what can be, and names what needs a person.
//!
//! It grants no lease and starts no process: it only asks those who alone may (a sector's group, an agent's host and supervisor). So
//! two at once, or one on each side of a partition, make no second instance of anything. See docs/operating/healing.md.

mod host;
mod survey;
mod wire;

use mesh30k_config::datadir::DataDir;
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_p2p::AcceptError;
use mesh30k_runtime::lanes;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

pub use self::host::Healer;
pub(crate) use self::survey::Survey;
pub(crate) use self::wire::Request;
use crate::attached::Attached;
use crate::checkpoints::{HELD_FOLDER, Held, Replicator};
use crate::mesh::MeshHandle;

/// Starts to look after checkpoints, and to obey orders to heal.
pub(crate) fn start(
    data: &DataDir,
    ledger: &LedgerHandle,
    mesh: &MeshHandle,
    attached: &Attached,
    stop: &CancellationToken,
) -> Result<Healer, AcceptError> {
    let (post, folder) = (mesh.post(), data.path().join(HELD_FOLDER));
    let replicator = Replicator {
        ledger: ledger.clone(),
        mesh: mesh.clone(),
        attached: attached.clone(),
        held_folder: folder.clone(),
    };
    let (roster, metrics) = (post.roster().clone(), post.metrics().clone());
    let held = Held { me: mesh.me(), folder, roster, disk: ledger.disk().clone(), metrics };
    let healer = Healer::new(replicator);
    let (copies, orders) = (post.control().accept(lanes::CHECKPOINT)?, post.control().accept(lanes::HEAL)?);
    let kept = (healer.clone(), held, copies, orders, stop.clone());
    spawn_restarted("heal", kept, |(healer, held, copies, orders, stop)| {
        Box::pin(async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = healer.replicator.run() => {}
                () = healer.watch_programs() => {}
                () = held.serve(copies) => {}
                () = healer.serve(orders) => {}
            }
        })
    });
    Ok(healer)
}
