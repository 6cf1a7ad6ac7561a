//! The buyer's side of a sale on the market.
//!
//! Anyone can publish a listing that names any node and any hash. A node therefore delivers a blob
//! only under the listings in its [pin](crate::PinSettings::listings), and only to the node that
//! the ledger records for the buyer.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_types::blob::BlobRef;
use tokio::time::Instant;

use super::{BlobInfo, Blobs};
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::wire::{Purchase, SaleStatus};

/// Interval between requests to a seller whose ledger does not have the purchase yet.
const PAYMENT_POLL: Duration = Duration::from_millis(250);

/// A blob that a listing offers.
#[derive(Clone, Copy, Debug)]
pub struct Sale {
    pub listing: Hash,
    pub blob: BlobRef,
    /// The node that delivers the blob, according to the listing.
    pub seller: NodeId,
}

impl Sale {
    fn failure(&self, reason: &str) -> BlobError {
        BlobError::Unavailable {
            hash: self.blob.hash,
            reasons: format!("node {}: {reason}", self.seller),
        }
    }

    fn refusal(&self) -> BlobError {
        let seller = self.seller;
        let hash = self.blob.hash.short();
        let listing = self.listing.short();
        BlobError::NotFound(format!(
            "node {seller} no longer has all of blob {hash}, or does not sell it under listing \
             {listing}; the seller can fix this by running `mesh30k market offer` on that node"
        ))
    }
}

impl Blobs {
    /// Checks that a purchase could be delivered. Returns the size that the seller states, in
    /// bytes.
    ///
    /// # Errors
    /// Fails if the seller is unreachable, lacks a part of the blob or does not sell it, or if it
    /// exceeds this node's quota.
    pub async fn check_sale(&self, sale: Sale) -> Result<u64, BlobError> {
        let SaleStatus::ForSale {
            total_bytes,
            quota_bytes,
        } = self.ask_seller(sale, None).await?
        else {
            return Err(sale.refusal());
        };
        let bytes = quota_bytes.max(sale.blob.size);
        let limit_bytes = self.store.capacity.quota_bytes;
        if bytes <= limit_bytes {
            Ok(total_bytes)
        } else {
            Err(BlobError::Full { bytes, limit_bytes })
        }
    }

    /// Makes a blob that `buyer` has paid for one of this node's own blobs. Another call resumes a
    /// failed download.
    ///
    /// # Errors
    /// Fails like [`Self::check_sale`], and if the seller does not see the purchase within the
    /// stall timeout.
    pub async fn obtain_bought(&self, sale: Sale, buyer: AccountId) -> Result<BlobInfo, BlobError> {
        // Use a local copy only if it is a single file or is pinned. An unpinned directory listing
        // could come from the seller and name this node's private blobs.
        if let Ok(leases) = self.obtain_known(self.store.me, sale.blob).await
            && (leases.len() == 1 || self.repair.pins.get(&sale.blob.hash).is_some())
        {
            return self.adopt_all(sale.blob.hash, leases).await;
        }

        // The seller's ledger may lag behind the buyer's, so wait until it has the purchase.
        let deadline = Instant::now() + self.transfer.stall_timeout;
        let (ticket, holders) = loop {
            match self.ask_seller(sale, Some(buyer)).await? {
                SaleStatus::Bought { ticket, holders } => break (ticket, holders),
                SaleStatus::ForSale { .. } if Instant::now() < deadline => {
                    tokio::time::sleep(PAYMENT_POLL).await
                }
                SaleStatus::ForSale { .. } => {
                    return Err(sale.failure("its ledger has no purchase for this node yet"));
                }
            }
        };

        self.check_ticket(&ticket, &sale.blob)?;
        let leases = self
            .transfer
            .fetch_for_user(&ticket, sale.blob, &holders)
            .await?;
        self.adopt_all(sale.blob.hash, leases).await
    }

    async fn ask_seller(
        &self,
        sale: Sale,
        buyer: Option<AccountId>,
    ) -> Result<SaleStatus, BlobError> {
        let Sale {
            listing,
            blob,
            seller,
            ..
        } = sale;
        let status = if seller == self.store.me {
            let server = Arc::clone(&self.server);
            on_pool(move || Ok(server.deliver(seller, &listing, blob, buyer))).await?
        } else {
            let answer = self
                .transfer
                .ask(
                    seller,
                    Purchase {
                        listing,
                        blob,
                        buyer,
                    },
                )
                .await;
            answer.map_err(|error| sale.failure(&error.to_string()))?
        };
        status.ok_or_else(|| sale.refusal())
    }
}
