//! Delivery of blobs that are sold on the market.

use std::sync::atomic::{AtomicU32, Ordering};

use super::*;
use crate::Sale;

const LISTING: Hash = Hash([1; 32]);
const BUYER: AccountId = AccountId([7; 20]);

fn offer(seller: &Node, blob: BlobRef) -> Sale {
    seller.pin(
        blob,
        PinSettings {
            listings: vec![LISTING],
            ..Default::default()
        },
    );
    Sale {
        listing: LISTING,
        blob,
        seller: seller.id,
    }
}

#[tokio::test]
async fn blob_goes_only_to_the_buyers_node_under_an_offered_listing() {
    let mut mesh = Mesh::new();
    // The buyer has paid for every listing, including forged ones.
    let paid = |parts: &mut BlobParts| {
        parts.delivery_node = Arc::new(|buyer, _| (*buyer == BUYER).then_some(id(2)))
    };
    let seller = mesh.start_with(1, paid).await;
    let buyer = mesh.start(2).await;
    let other = mesh.start(3).await;
    let sale = offer(&seller, seller.put_tree(&[content(1, MIB)]));
    let secret = seller.put(b"secret");
    seller.pin(secret, PinSettings::default());
    for forged in [
        Sale {
            listing: Hash([2; 32]),
            ..sale
        },
        Sale {
            blob: secret,
            ..sale
        },
    ] {
        assert!(matches!(
            buyer.blobs.check_sale(forged).await,
            Err(BlobError::NotFound(_))
        ));
        assert!(matches!(
            buyer.blobs.obtain_bought(forged, BUYER).await,
            Err(BlobError::NotFound(_))
        ));
    }
    for (node, account) in [(&other, BUYER), (&buyer, record(2).account)] {
        let request = Purchase {
            listing: LISTING,
            blob: sale.blob,
            buyer: Some(account),
        };
        let control = &mesh.running[&(node.id.0 as u8)].0;
        let peer = mesh.running[&1].0.local_peer_id();
        let status = call(control, peer, request).await.unwrap();
        assert!(matches!(status, Some(SaleStatus::ForSale { .. })));
    }
    assert!(
        buyer
            .blobs
            .obtain(&sale.blob.hash.to_string(), Some(seller.id))
            .await
            .is_err()
    );
    assert!(
        buyer
            .blobs
            .obtain_bought(sale, BUYER)
            .await
            .unwrap()
            .is_complete
    );
    assert!(buyer.blobs.tree(buyer.id, &sale.blob).is_ok());
}

#[tokio::test]
async fn download_waits_for_the_sellers_ledger() {
    let mut mesh = Mesh::new();
    let lookups = AtomicU32::new(0);
    let lagging = move |_: &AccountId, _: &Hash| {
        (lookups.fetch_add(1, Ordering::Relaxed) > 0).then_some(id(2))
    };
    let seller = mesh
        .start_with(1, |parts| parts.delivery_node = Arc::new(lagging))
        .await;
    let buyer = mesh.start(2).await;
    let sale = offer(&seller, seller.put(b"rain"));
    assert_eq!(
        buyer.blobs.obtain_bought(sale, BUYER).await.unwrap().blob,
        sale.blob
    );
    mesh.kill(1).await;
    assert!(
        buyer.blobs.obtain_bought(sale, BUYER).await.is_ok(),
        "the buyer's own copy is enough"
    );
}

#[tokio::test]
async fn check_fails_if_a_file_is_missing_or_the_blob_exceeds_the_quota() {
    let mut mesh = Mesh::new();
    let seller = mesh.start(1).await;
    let buyer = mesh.start(2).await;
    let small = mesh
        .start_with(3, |parts| parts.quota_bytes = 1 << 19)
        .await;
    let file = content(1, MIB);
    let sale = offer(&seller, seller.put_tree(std::slice::from_ref(&file)));
    assert_eq!(
        buyer.blobs.check_sale(sale).await,
        Ok(sale.blob.size + MIB as u64)
    );
    assert!(matches!(
        small.blobs.check_sale(sale).await,
        Err(BlobError::Full { .. })
    ));
    std::fs::remove_file(
        seller
            .blobs
            .get(seller.id, &BlobRef::of(&file))
            .unwrap()
            .path(),
    )
    .unwrap();
    for node in [&buyer, &seller] {
        assert!(matches!(
            node.blobs.check_sale(sale).await,
            Err(BlobError::NotFound(_))
        ));
    }
}
