//! The parts of the node that plans use.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_agents::Attached;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_blobs::{BlobLease, Blobs, TempFile};
use mesh30k_chain::LedgerHandle;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::store::Store;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_models::Gateway;
use mesh30k_plans_core::value::{Contents, ValueError};
use mesh30k_tasks::TaskHandle;
pub(crate) use mesh30k_tasks::{blocking, now};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use tokio_util::sync::CancellationToken;

/// The dependencies of the plan service.
pub struct Services {
    pub ledger: LedgerHandle,
    /// Provides the registry and freezes.
    pub mesh: MeshHandle,
    /// Starts events.
    pub arrival: ArrivalHandle,
    pub blobs: Blobs,
    /// The node's own state.
    pub store: Store,
    pub tasks: TaskHandle,
    pub attached: Attached,
    pub gateway: Gateway,
    /// The node's keys. Its account key signs approvals.
    pub identity: Arc<NodeIdentity>,
    /// The node's data directory. Plans are stored below it, and cannot read or write it.
    pub data_dir: PathBuf,
    /// Stops the service when cancelled.
    pub shutdown: CancellationToken,
}

impl Services {
    /// Leases one of this node's own blobs. Blocks.
    pub(crate) fn lease(&self, blob: BlobRef) -> Result<BlobLease, Failure> {
        let missing = || {
            format!(
                "file {} is no longer in the blob store; run the plan again",
                blob.hash.short()
            )
        };
        self.blobs
            .get(self.mesh.me(), &blob)
            .ok_or_else(|| Failure::not_found(missing()))
    }

    /// Creates a file that can become a blob, if the disk has room for `size` bytes. Blocks. The
    /// blob store's own check comes only after the write, when a full disk would already have
    /// stopped the ledger.
    pub(crate) fn temp_file(&self, size: u64) -> io::Result<(TempFile, File)> {
        let temp = self.blobs.temp_file();
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(temp.path())?;
        let disk = rustix::fs::fstatvfs(&file)?;
        let room = disk
            .f_bavail
            .saturating_mul(disk.f_frsize)
            .saturating_sub(self.ledger.disk().limits().resume_bytes);
        if size > room {
            return Err(io::Error::other(format!(
                "it has {size} bytes, but the node's disk has room for {room}"
            )));
        }
        Ok((temp, file))
    }
}

impl Contents for Services {
    fn read(&self, blob: BlobRef) -> Result<Vec<u8>, ValueError> {
        let lease = self.lease(blob).map_err(ValueError::Unreadable)?;
        let unreadable = |error| Failure::internal(format!("cannot read a stored file: {error}"));
        std::fs::read(lease.path())
            .map_err(unreadable)
            .map_err(ValueError::Unreadable)
    }
}
