//! Downloads that take blocks from local copies.

use std::io::Write as _;

use super::transfer::holder;
use super::*;
use crate::LocalCopy;
use crate::store::BLOCK_BYTES;
use crate::wire::{PROVEN_BYTES_MAX, ReadProof};

fn copy(bytes: &[u8], offset: u64) -> LocalCopy {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    LocalCopy { file, offset }
}

fn outboard(lease: &BlobLease) -> Vec<u8> {
    std::fs::read(lease.path().with_extension("obao")).unwrap()
}

impl Node {
    /// Returns the number of bytes that the download has received.
    async fn fetch_copied(&self, owner: &Self, bytes: &[u8], copies: Vec<LocalCopy>) -> u64 {
        let original = owner.blobs.put(owner.id, bytes).unwrap();
        let blob = original.blob();
        let before = self.metrics.received_bytes.get();
        let ticket = owner.ticket(self, blob);
        let fetched = self.blobs.fetch_with_copies(&ticket, blob, &[], copies);
        let fetched = fetched.await.unwrap();

        assert_eq!(on_disk(&fetched), blob);
        assert!(outboard(&fetched) == outboard(&original));
        drop(fetched);
        self.blobs.store.remove(owner.id, &blob).unwrap();
        self.metrics.received_bytes.get() - before
    }

    /// Fetches a directory with one file. Returns the number of the file's bytes that it received.
    async fn fetch_version(&self, owner: &Self, bytes: &[u8]) -> u64 {
        let root = owner.put_tree(&[bytes.to_vec()]);
        let before = self.metrics.received_bytes.get();
        let ticket = owner.ticket(self, root);
        let tree = self.blobs.fetch_shared_tree(&ticket, root, &[]).await;

        let blob = BlobRef::of(bytes);
        assert_eq!(on_disk(tree.unwrap().find(&blob.hash).unwrap()), blob);
        self.metrics.received_bytes.get() - before - root.size
    }
}

#[tokio::test]
async fn only_the_blocks_that_no_copy_has_are_downloaded() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bytes = content(1, 3 * MIB + 100);
    let size = bytes.len() as u64;
    let mut rewritten = bytes.clone();
    rewritten[MIB / 2..2 * MIB + 1].fill(0);

    let cases = [
        (vec![copy(&bytes, 0)], 0),
        (vec![copy(&[&bytes[..], b"longer"].concat(), 0)], 0),
        (vec![copy(&bytes[..3 * MIB + 99], 0)], 100),
        (vec![copy(&rewritten, 0)], 3 * MIB as u64 / 2 + BLOCK_BYTES),
        // Like stdout and stderr in an archive. No copy has the whole of the block between them.
        (
            vec![
                copy(&bytes[77..MIB + 5], 77),
                copy(&bytes[MIB + 5..], MIB as u64 + 5),
            ],
            2 * BLOCK_BYTES,
        ),
        (vec![copy(&rewritten, 0), copy(&bytes, 0)], 0),
        (vec![copy(&bytes, 1)], size),
        (vec![copy(&content(2, 3 * MIB), 0)], size),
        (
            vec![copy(&[], 0), copy(&bytes, size), copy(&bytes, u64::MAX)],
            size,
        ),
    ];
    for (case, (copies, expected)) in cases.into_iter().enumerate() {
        let received = host.fetch_copied(&owner, &bytes, copies).await;
        assert_eq!(received, expected, "case {case}");
    }
    assert_eq!(host.blobs.store.used_bytes(), 0);
}

#[tokio::test]
async fn copy_may_need_several_proofs_and_leave_many_gaps() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bytes = content(1, PROVEN_BYTES_MAX as usize + MIB);
    let mut edited = bytes.clone();
    let edits = (0..bytes.len()).step_by(7 * BLOCK_BYTES as usize);
    for at in edits.clone() {
        edited[at] ^= 1;
    }
    assert_eq!(
        host.fetch_copied(&owner, &bytes, vec![copy(&edited, 0)])
            .await,
        edits.len() as u64 * BLOCK_BYTES
    );
}

#[tokio::test]
async fn unreadable_copy_or_damaged_outboard_does_not_fail_the_download() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bytes = content(1, MIB);

    let mut file = File::create(mesh.dir.path().join("write-only")).unwrap();
    file.write_all(&bytes).unwrap();
    let unreadable = vec![LocalCopy { file, offset: 0 }];
    assert_eq!(
        host.fetch_copied(&owner, &bytes, unreadable).await,
        MIB as u64
    );

    let original = owner.blobs.put(owner.id, &bytes).unwrap();
    flip_bit(&original.path().with_extension("obao"), 100);
    assert_eq!(
        host.fetch_copied(&owner, &bytes, vec![copy(&bytes, 0)])
            .await,
        0
    );
}

#[tokio::test]
async fn proof_of_another_blob_does_not_make_a_copy_match() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bytes = content(1, MIB);
    let other = content(2, MIB);
    let blob = BlobRef::of(&bytes);
    let wrong_proof = outboard(&owner.blobs.put(owner.id, &other).unwrap());
    let mut honest = holder(&mesh, &bytes, u64::MAX);
    mesh.fake(1, move |request| match request {
        BlobRequest::ReadProof { .. } => Some(ReadProof::answer(&Some(wrong_proof.clone()))),
        request => honest(request),
    })
    .await;

    let ticket = owner.ticket(&host, blob);
    let copies = vec![copy(&other, 0)];
    let fetched = host.blobs.fetch_with_copies(&ticket, blob, &[], copies);
    assert_eq!(on_disk(&fetched.await.unwrap()), blob);
}

#[tokio::test]
async fn changed_file_of_a_directory_sends_only_its_changed_blocks() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let mut bytes = content(1, 3 * MIB + 100);
    assert_eq!(host.fetch_version(&owner, &bytes).await, bytes.len() as u64);

    bytes.extend(content(2, 1_000));
    assert_eq!(host.fetch_version(&owner, &bytes).await, 1_100);
    bytes[MIB] ^= 1;
    assert_eq!(host.fetch_version(&owner, &bytes).await, BLOCK_BYTES);

    // Damage in the earlier version is not copied.
    let earlier = host.blobs.get(owner.id, &BlobRef::of(&bytes)).unwrap();
    flip_bit(earlier.path(), 0);
    bytes.truncate(2 * MIB);
    assert_eq!(host.fetch_version(&owner, &bytes).await, BLOCK_BYTES);
}

#[tokio::test]
async fn owner_learns_nothing_about_the_file_that_another_has_at_the_same_path() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let other = mesh.start(3).await;
    let mut bytes = content(1, 2 * MIB);
    host.fetch_version(&owner, &bytes).await;
    bytes.push(0);
    assert_eq!(host.fetch_version(&other, &bytes).await, bytes.len() as u64);
}

#[tokio::test]
async fn new_version_fits_a_quota_that_has_no_room_for_both() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh
        .start_with(2, |parts| parts.quota_bytes = 6 * MIB as u64)
        .await;
    let mut bytes = content(1, 2 * MIB);
    let earlier = BlobRef::of(&bytes);
    host.fetch_version(&owner, &bytes).await;
    bytes.push(0);
    assert_eq!(host.fetch_version(&owner, &bytes).await, 1);
    assert!(!host.blobs.contains(owner.id, &earlier));
}
