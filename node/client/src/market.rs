//! Listings, and the delivery of bought blobs. An id that is given as text may be abbreviated.

use mesh30k_api::blobs::BlobRow;
use mesh30k_api::market::{Deliverable, Download, ListingRow, ListingsQuery, Page};
use mesh30k_ledger::types::{AccountId, Hash};

use crate::urls::percent_encode;
use crate::{ApiClient, ClientError};

impl ApiClient {
    /// Searches the listings.
    pub fn listings(&self, query: &ListingsQuery) -> Result<Page<ListingRow>, ClientError> {
        let ListingsQuery {
            words,
            kind,
            seller,
            operators,
            program,
            all,
            offset,
            limit,
        } = query;
        let mut path = format!(
            "/v1/listings?words={}&all={all}&offset={offset}",
            percent_encode(words)
        );
        path.extend(
            kind.as_deref()
                .map(|kind| format!("&kind={}", percent_encode(kind))),
        );
        path.extend(seller.map(|seller| format!("&seller={seller}")));
        path.extend(operators.then_some("&operators=true"));
        path.extend(program.map(|name| format!("&program={}", percent_encode(name.as_str()))));
        path.extend(limit.map(|limit| format!("&limit={limit}")));
        self.get(&path)
    }

    /// Returns a listing, with what `buyer` has paid for it.
    ///
    /// # Errors
    /// Fails with status 404 if there is no such listing.
    pub fn listing(&self, id: &str, buyer: Option<AccountId>) -> Result<ListingRow, ClientError> {
        let query = buyer
            .map(|buyer| format!("?buyer={buyer}"))
            .unwrap_or_default();
        self.get(&format!("/v1/listings/{}{query}", percent_encode(id)))
    }

    /// Asks the seller's node whether it can deliver a listing's blob. Needs the owner token.
    ///
    /// # Errors
    /// Fails if that node is unreachable, lacks a part of the blob, or does not sell it under this
    /// listing.
    pub fn check_listing(&self, id: &Hash) -> Result<Deliverable, ClientError> {
        self.post(&format!("/v1/listings/{id}/check"), &())
    }

    /// Makes the node fetch the blob that `buyer` has bought, and waits for it. Needs the owner
    /// token.
    ///
    /// # Errors
    /// Fails like [`Self::check_listing`], and if the purchase is not for this node. Another call
    /// resumes the download.
    pub fn download_listing(&self, id: &Hash, buyer: AccountId) -> Result<BlobRow, ClientError> {
        self.post_without_timeout(&format!("/v1/listings/{id}/download"), &Download { buyer })
    }
}
