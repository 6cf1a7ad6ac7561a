//! Fixed limits on the reads in flight, and the choice of a read's connection.
//!
//! The limits bound memory. TCP controls the speed.

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::budget::{BudgetPermit, KeyedBudget};
use mesh30k_runtime::lanes::{self, Lane};

use super::plan::SMALL_BYTES;
use crate::store::BLOCK_BYTES;
use crate::wire::READ_BYTES_MAX;

/// Maximum number of concurrent reads from one peer. The peer's rate limit allows twice as many.
pub(super) const READS_MAX: usize = 64;
/// Maximum size of one peer's responses that have been requested but not yet written. It is twice
/// Linux's default limit for a TCP send buffer, so TCP reaches its own limit first.
const PEER_BYTES_MAX: usize = 8 << 20;
/// Like [`PEER_BYTES_MAX`], but for all peers together.
const TOTAL_BYTES_MAX: usize = 32 << 20;
/// The part of a peer's responses that may use the main connection. A few tiny files then need no
/// bulk connection.
const MAIN_BYTES_MAX: usize = 64 << 10;

/// The reads in flight, of all downloads. Downloads from one peer take turns.
pub(super) struct InFlight {
    reads: KeyedBudget<NodeId>,
    bytes: KeyedBudget<NodeId>,
    main_bytes: KeyedBudget<NodeId>,
}

/// Room for one read, released on drop.
pub(super) struct Grant {
    _read: BudgetPermit,
    bytes: BudgetPermit,
    main_bytes: Option<BudgetPermit>,
}

impl InFlight {
    pub(super) fn new() -> Self {
        Self {
            reads: KeyedBudget::without_total(READS_MAX),
            bytes: KeyedBudget::new(PEER_BYTES_MAX, TOTAL_BYTES_MAX),
            main_bytes: KeyedBudget::without_total(MAIN_BYTES_MAX),
        }
    }

    /// Waits until there is room for the largest read of a download.
    pub(super) async fn acquire(&self, node: NodeId, download_bytes: u64) -> Grant {
        let read_bytes = download_bytes.min(READ_BYTES_MAX) as usize;
        Grant {
            _read: self.reads.of(node).acquire(1).await,
            bytes: self.bytes.of(node).acquire(read_bytes).await,
            main_bytes: None,
        }
    }

    /// Shrinks a grant to the actual size of its read, and returns the lane to use for that read.
    pub(super) fn assign(
        &self,
        grant: &mut Grant,
        node: NodeId,
        download_bytes: u64,
        read_bytes: u64,
    ) -> Lane {
        grant.bytes.shrink_to(read_bytes as usize);

        // Small whole downloads and single blocks, which are often just probes, may use the main
        // connection.
        if read_bytes == download_bytes || read_bytes <= BLOCK_BYTES {
            grant.main_bytes = self
                .main_bytes
                .of(node)
                .try_acquire(read_bytes as usize)
                .ok();
        }
        match grant.main_bytes {
            Some(_) => lanes::BLOB,
            None if download_bytes <= SMALL_BYTES => lanes::BLOB.bulk(),
            None => lanes::BLOB.long_bulk(),
        }
    }
}
