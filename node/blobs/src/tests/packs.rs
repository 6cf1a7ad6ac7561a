//! Downloads of many small files with one request.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::wire::{Pack, ReadPack};

fn small_files(count: u64, size: usize) -> Vec<Vec<u8>> {
    (0..count).map(|seed| content(seed, size)).collect()
}

/// Returns a responder that has `files`, and answers only requests for packs.
fn pack_holder(files: &[Vec<u8>]) -> impl Fn(BlobRequest) -> Pack + use<> {
    let stored: BTreeMap<_, _> = files
        .iter()
        .map(|it| (BlobRef::of(it), it.clone()))
        .collect();
    move |request| {
        let BlobRequest::ReadPack { files, .. } = request else {
            panic!("{request:?} is not for a pack");
        };
        Pack {
            is_present: files.iter().map(|it| stored.contains_key(it)).collect(),
            content: files
                .iter()
                .filter_map(|it| stored.get(it))
                .flatten()
                .copied()
                .collect(),
        }
    }
}

#[tokio::test]
async fn small_files_share_requests_within_both_limits() {
    for (files, expected) in [(small_files(1_025, 10), 3), (small_files(17, 16_384), 2)] {
        let mut mesh = Mesh::new();
        let owner = mesh.start(1).await;
        let host = mesh.start(2).await;
        let root = owner.put_tree(&files);
        let ticket = owner.ticket(&host, root);
        let listing = std::fs::read(owner.blobs.get(owner.id, &root).unwrap().path()).unwrap();
        host.blobs.put(owner.id, &listing).unwrap();

        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let respond = pack_holder(&files);
        mesh.fake(1, move |request| {
            counted.fetch_add(1, Ordering::Relaxed);
            Some(ReadPack::answer(&Some(respond(request))))
        })
        .await;

        let (_, leases) = host.blobs.fetch_tree(&ticket, root, &[]).await.unwrap();
        assert_eq!(leases.len(), files.len() + 1);
        assert!(leases.iter().all(|lease| on_disk(lease) == lease.blob()));
        assert_eq!(requests.load(Ordering::Relaxed), expected);
    }
}

#[tokio::test]
async fn pack_is_completed_from_holders_that_each_lack_a_file() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let partial = mesh.start(3).await;
    let files = small_files(20, 100);
    let root = owner.put_tree(&files);
    let [first, second] = [0, 1].map(|index| BlobRef::of(&files[index]));
    let ticket = owner.ticket(&partial, root);
    partial.blobs.fetch_tree(&ticket, root, &[]).await.unwrap();
    eventually(|| partial.blobs.store.remove(owner.id, &first).is_ok()).await;
    flip_bit(owner.blobs.get(owner.id, &second).unwrap().path(), 0);

    let ticket = owner.ticket(&host, root);
    let error = host.blobs.fetch_tree(&ticket, root, &[]).await.unwrap_err();
    assert!(matches!(error, BlobError::Unavailable { hash, .. } if hash == second.hash));
    assert!(!owner.blobs.contains(owner.id, &second));

    host.blobs.remove_foreign(owner.id);
    let before = host.metrics.received_bytes.get();
    let fetched = host.blobs.fetch_tree(&ticket, root, &[id(3)]).await;
    assert!(fetched.unwrap().1.iter().all(|it| on_disk(it) == it.blob()));
    assert!(host.metrics.received_bytes.get() - before <= root.size + 2_000);
}

#[tokio::test]
async fn malformed_pack_is_rejected() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let files = small_files(3, 100);
    let root = owner.put_tree(&files);
    host.fetch(&owner, root).await.unwrap();

    let mut edits = [
        |pack: &mut Pack| pack.content[0] ^= 1,
        |pack: &mut Pack| pack.is_present.clear(),
        |pack: &mut Pack| pack.content.truncate(99),
    ]
    .into_iter();
    let respond = pack_holder(&files);
    mesh.fake(1, move |request| {
        let mut pack = respond(request);
        edits.next()?(&mut pack);
        Some(ReadPack::answer(&Some(pack)))
    })
    .await;

    let ticket = owner.ticket(&host, root);
    for _ in 0..3 {
        let error = host.blobs.fetch_tree(&ticket, root, &[]).await.unwrap_err();
        assert!(error.to_string().contains("does not match"), "{error}");
        assert_eq!(host.blobs.missing_bytes(owner.id, &[root]), 300);
    }
}

#[tokio::test]
async fn pack_takes_over_the_files_of_a_cancelled_download() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let files = small_files(10, 100);
    let root = owner.put_tree(&files);
    let busy = BlobRef::of(&files[5]);
    let lease = host.blobs.store.admit_download(owner.id, busy, owner.id);
    let lease = lease.unwrap();
    let other_download = lease.download().lock().await;

    let ticket = owner.ticket(&host, root);
    let cancel = async {
        eventually(|| host.metrics.received_bytes.get() == root.size + 900).await;
        drop(other_download);
    };
    let (fetched, ()) = tokio::join!(host.blobs.fetch_tree(&ticket, root, &[]), cancel);
    assert_eq!(fetched.unwrap().1.len(), 11);
    assert_eq!(on_disk(&lease), busy);
}

#[tokio::test]
async fn small_files_count_towards_the_owners_quota() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh
        .start_with(2, |parts| parts.quota_bytes = 2 * MIB as u64)
        .await;
    let root = owner.put_tree(&small_files(40, 10));
    let ticket = owner.ticket(&host, root);
    let error = host.blobs.fetch_tree(&ticket, root, &[]).await.unwrap_err();
    assert!(matches!(error, BlobError::Full { .. }), "{error}");
    assert_eq!(owner.metrics.sent_bytes.get(), root.size);
}
