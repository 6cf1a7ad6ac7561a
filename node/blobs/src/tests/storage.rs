//! Restarts, damage and limits on one node.

use std::convert::Infallible;
use std::os::unix::fs::PermissionsExt as _;

use futures::{TryStreamExt as _, stream};

use super::*;
use crate::store::{Capacity, Verified};

#[tokio::test]
async fn restart_keeps_blobs_with_their_owners_and_drops_damaged_ones() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let [good, bad] = [1, 2].map(|seed| node.blobs.put(id(2), &content(seed, MIB)).unwrap());
    flip_bit(bad.path(), 12_345);
    let temp = node.blobs.temp_file();
    std::fs::write(temp.path(), "left by a crash").unwrap();

    let node = mesh.start(1).await;
    assert_eq!(
        on_disk(&node.blobs.get(id(2), &good.blob()).unwrap()),
        good.blob()
    );
    assert!(
        node.blobs.get(id(1), &good.blob()).is_none()
            && node.blobs.get(id(2), &bad.blob()).is_none()
    );
    assert_eq!(
        node.blobs.missing_bytes(id(2), &[good.blob(), bad.blob()]),
        MIB as u64
    );
    assert!(!temp.path().exists());
    assert_eq!(
        node.dir.metadata().unwrap().permissions().mode() & 0o777,
        0o700
    );
}

#[tokio::test]
async fn damaged_content_is_kept_only_if_it_is_pinned() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let leases = [1, 2, 3].map(|seed| node.blobs.put(node.id, &content(seed, 100)).unwrap());
    let [pinned, pinned_before_restart, cached] = &leases;
    node.pin(pinned.blob(), PinSettings::default());
    node.pin(pinned_before_restart.blob(), PinSettings::default());
    flip_bit(pinned.path(), 0);
    flip_bit(cached.path(), 0);
    assert!(!node.blobs.verify(pinned) && !node.blobs.verify(cached));

    flip_bit(pinned_before_restart.path(), 0);
    let node = mesh.start(1).await;
    let blob = pinned_before_restart.blob();
    assert!(node.blobs.get(node.id, &blob).is_none());

    // The repair loop may have found the damage first, and be about to move the file.
    let kept = leases.map(|lease| lease.path().with_extension("damaged"));
    eventually(|| kept[1].exists()).await;
    assert!(kept[0].exists() && !kept[2].exists());
}

#[tokio::test]
async fn verify_reports_damage_to_every_lease_that_may_have_read_it() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let bytes = content(1, 100);
    let [first, second] = [(); 2].map(|()| node.blobs.put(node.id, &bytes).unwrap());
    assert!(node.blobs.verify(&first));
    flip_bit(first.path(), 7);
    assert!(!node.blobs.verify(&first) && node.blobs.get(node.id, &first.blob()).is_none());
    let replaced = node.blobs.put(node.id, &bytes).unwrap();
    assert!(node.blobs.verify(&replaced) && !node.blobs.verify(&second));
    std::fs::write(replaced.path(), "edited").unwrap();
    assert!(node.blobs.get(node.id, &first.blob()).is_none());
}

#[tokio::test]
async fn eviction_spares_leased_pinned_and_uploaded_blobs() {
    let mut mesh = Mesh::new();
    let node = mesh
        .start_with(1, |parts| parts.quota_bytes = 9 * MIB as u64)
        .await;
    let upload = stream::iter([Ok::<_, Infallible>(content(0, 2 * MIB).into())]);
    let uploaded = node.blobs.upload(upload).await.unwrap();
    let leased = node.blobs.put(node.id, &content(1, 2 * MIB)).unwrap();
    let pinned = node.put(&content(2, 2 * MIB));
    node.pin(pinned, PinSettings::default());
    let [evicted, newest] = [3, 4].map(|seed| node.put(&content(seed, 2 * MIB)));
    let is_kept = |blob| node.blobs.get(node.id, &blob).is_some();
    assert_eq!(
        [uploaded, leased.blob(), pinned, newest, evicted].map(is_kept),
        [true, true, true, true, false]
    );

    let error = node.blobs.put(node.id, &content(5, 8 * MIB)).unwrap_err();
    assert!(
        matches!(error, BlobError::Full { limit_bytes, .. } if limit_bytes == 9 * MIB as u64)
            && is_kept(newest)
    );
    assert_eq!(
        node.blobs.remove(&leased.blob().hash.short()).await,
        Err(BlobError::InUse(leased.blob().hash))
    );
    assert_eq!(node.blobs.remove(&pinned.hash.short()).await, Ok(pinned));
    assert_eq!(
        std::fs::read_dir(node.dir.join("1")).unwrap().count(),
        6,
        "three blobs and their outboards"
    );
}

#[tokio::test]
async fn full_disk_refuses_new_blobs() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let full = mesh
        .start_with(2, |parts| parts.disk_reserve_bytes = u64::MAX)
        .await;
    assert_eq!(
        full.blobs.put(full.id, b"rain").unwrap_err(),
        BlobError::DiskFull
    );
    assert_eq!(
        full.blobs.prepare_upload(vec![BlobRef::of(b"rain")]).await,
        Err(BlobError::DiskFull)
    );
    assert_eq!(
        full.fetch(&owner, owner.put(b"rain")).await.unwrap_err(),
        BlobError::DiskFull
    );
}

#[tokio::test]
async fn streams_round_trip_and_never_deliver_all_of_a_damaged_blob() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    for size in [0, 1, MIB, 2 * MIB + 1] {
        let bytes = content(1, size);
        let chunks = bytes
            .chunks(100_000)
            .map(|chunk| Ok::<_, Infallible>(chunk.to_vec().into()));
        let blob = node.blobs.upload(stream::iter(chunks)).await.unwrap();
        assert_eq!(
            node.blobs.prepare_upload(vec![BlobRef::of(&bytes)]).await,
            Ok(Vec::new())
        );
        let lease = node.blobs.open(&blob.hash.short()).unwrap();
        assert!(
            node.blobs
                .read(lease.clone(), true)
                .try_collect::<Vec<_>>()
                .await
                .unwrap()
                .concat()
                == bytes
        );
        if size > 0 {
            flip_bit(lease.path(), 0);
            assert!(
                node.blobs
                    .read(lease, true)
                    .try_collect::<Vec<_>>()
                    .await
                    .is_err()
            );
            assert!(node.blobs.get(node.id, &blob).is_none());
        }
    }
}

#[tokio::test]
async fn large_upload_is_stored_with_the_outboard_of_an_import() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    // The outboard of this size is written in more than one piece.
    let bytes = Bytes::from(content(1, 17 * MIB + 1));
    let chunks = bytes
        .chunks(100_000)
        .map(|chunk| Ok::<_, Infallible>(bytes.slice_ref(chunk)));
    let blob = node.blobs.upload(stream::iter(chunks)).await.unwrap();
    let uploaded = node.blobs.get_if_verified(node.id, &blob).unwrap();
    assert_eq!([blob, on_disk(&uploaded)], [BlobRef::of(&bytes); 2]);

    let file = node.blobs.temp_link(uploaded.path()).unwrap();
    let imported = node.blobs.import(id(2), file.path()).unwrap();
    let [ours, expected] =
        [uploaded, imported].map(|it| std::fs::read(it.path().with_extension("obao")).unwrap());
    assert!(ours == expected);
}

#[tokio::test]
async fn failed_upload_leaves_no_file() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let body = stream::iter([Ok(content(1, 20 * MIB).into()), Err("cut")]);
    let error = node.blobs.upload(body).await.unwrap_err();
    assert_eq!(error.to_string(), "the upload failed: cut");
    eventually(|| std::fs::read_dir(node.dir.join("tmp")).unwrap().count() == 0).await;
    assert_eq!(node.blobs.usage().0, 0);
}

#[tokio::test]
async fn holder_hashes_what_it_sends_only_if_it_has_not_verified_the_file() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let [unchecked, after_restart] =
        [1, 2].map(|seed| node.blobs.put(node.id, &content(seed, MIB)).unwrap());
    let is_sent = async |node: &Node, blob| {
        let lease = node.blobs.keep_result(node.id, &blob).unwrap();
        node.blobs
            .read(lease, false)
            .try_collect::<Vec<_>>()
            .await
            .is_ok()
    };
    flip_bit(unchecked.path(), 0);
    flip_bit(after_restart.path(), 0);

    assert!(is_sent(&node, unchecked.blob()).await);
    let node = mesh.start(1).await;
    assert!(!is_sent(&node, after_restart.blob()).await);
}

#[tokio::test]
async fn unreadable_directory_is_not_mistaken_for_a_plain_file() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let root = node
        .blobs
        .get(node.id, &node.put_tree(&[b"listed".to_vec()]))
        .unwrap();
    std::fs::write(root.path(), "").unwrap();
    assert!(matches!(
        node.blobs.store.files(&root),
        Err(BlobError::Io(_))
    ));
}

#[test]
fn protection_after_a_restart_keeps_files_without_hashing_them() {
    let dir = tempfile::tempdir().unwrap();
    let capacity = Capacity {
        quota_bytes: 1 << 30,
        is_quota_soft: false,
        disk_reserve_bytes: 0,
    };
    let open = || Store::open(dir.path(), id(1), capacity, Metrics::new().unwrap().blobs).unwrap();
    let before = open();
    let output = before.put(id(1), b"output").unwrap();
    let input = before.put(id(1), b"input").unwrap().blob();
    let listing = Tree::new(BTreeMap::from([("a".to_owned(), TreeEntry::File(input))])).unwrap();
    let root = before.put(id(1), &listing.to_bytes()).unwrap().blob();
    // Hashing would find this loss, and give no lease.
    let after = open();
    std::fs::remove_file(output.path()).unwrap();

    let protection = after.protect(&[output.blob(), BlobRef::of(b"absent")], &[root]);
    let retentions = || [output.blob(), input, root].map(|blob| after.retention(&blob));
    assert_eq!(retentions(), [crate::Retention::Protected; 3]);
    drop(protection);
    assert_eq!(retentions(), [crate::Retention::Evictable; 3]);
}

#[tokio::test]
async fn one_question_reads_a_bounded_amount_of_listings() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    // Each listing has more than half of the maximum size, and names one absent file of one byte.
    let [first, second] = [b"a", b"b"].map(|absent| {
        let file = TreeEntry::File(BlobRef::of(absent));
        let entries = (0..40_000).map(|number| (format!("{number:0200}"), file.clone()));
        node.put(&Tree::new(entries.collect()).unwrap().to_bytes())
    });
    assert_eq!(node.blobs.missing_bytes(node.id, &[first; 16]), 1);
    assert_eq!(node.blobs.missing_bytes(node.id, &[first, second]), 1);
}

#[tokio::test]
async fn blob_that_the_user_fetches_needs_room_only_once() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let file = owner.put(&content(1, 3 * MIB));
    let directory = owner.put_tree(&[content(2, 2 * MIB), content(3, MIB)]);
    for (number, blob) in [(2, file), (3, directory)] {
        let reader = mesh
            .start_with(number, |parts| parts.quota_bytes = 4 * MIB as u64)
            .await;
        let cached = reader.put(b"cached");
        owner.pin(
            blob,
            PinSettings {
                is_public: true,
                ..Default::default()
            },
        );
        assert!(
            reader
                .blobs
                .obtain(&blob.hash.to_string(), Some(owner.id))
                .await
                .unwrap()
                .is_complete
        );
        assert!(reader.blobs.contains(reader.id, &cached));
    }
}

#[tokio::test]
async fn progress_counts_the_complete_and_the_partial_files_of_a_directory() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let files = [content(1, 100), content(2, MIB)];
    let root = owner.put_tree(&files);
    assert_eq!(reader.blobs.received_bytes(root.hash), 0);
    reader.fetch(&owner, root).await.unwrap();
    reader.blobs.put(owner.id, &files[0]).unwrap();

    let large = owner.blobs.get(owner.id, &BlobRef::of(&files[1])).unwrap();
    let lease = reader
        .blobs
        .store
        .admit_download(owner.id, large.blob(), reader.id)
        .unwrap();
    let partial = Store::begin(&lease).unwrap();
    for range in [0..16_384, 65_536..131_072] {
        let encoded = encode_range(&owner.blobs.store, &large, range.clone());
        partial
            .write(&Verified::decode(large.blob(), range, &encoded).unwrap())
            .unwrap();
    }
    assert_eq!(
        reader.blobs.received_bytes(root.hash),
        root.size + 100 + 16_384 + 65_536
    );
}

#[tokio::test]
async fn only_an_interrupted_download_is_discarded() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let files = [content(1, 100), content(2, MIB)];
    let root = owner.put_tree(&files);
    reader.fetch(&owner, root).await.unwrap();
    reader.blobs.put(owner.id, &files[0]).unwrap();
    let lease = reader
        .blobs
        .store
        .admit_download(owner.id, BlobRef::of(&files[1]), reader.id)
        .unwrap();
    Store::begin(&lease).unwrap();
    let partial = lease.path().with_extension("part");
    assert!(reader.blobs.store.remove_incomplete(&root).is_err() && partial.exists());

    drop(lease);
    let whole = reader.blobs.put(owner.id, b"whole").unwrap().blob();
    for blob in [root, whole] {
        reader.blobs.discard_download(blob).await.unwrap();
    }
    assert!(!partial.exists() && !reader.blobs.contains(owner.id, &root));
    assert!(reader.blobs.contains(owner.id, &whole));
}

fn import_result(node: &Node, bytes: &[u8]) -> BlobLease {
    let file = node.blobs.temp_file();
    std::fs::write(file.path(), bytes).unwrap();
    node.blobs.import_result(node.id, file.path()).unwrap()
}

#[tokio::test]
async fn result_above_the_quota_survives_a_restart_and_stays_until_it_is_collected() {
    let mut mesh = Mesh::new();
    let small = |parts: &mut BlobParts| parts.quota_bytes = MIB as u64;
    let host = mesh.start_with(1, small).await;
    let cached = host.put(b"cached");
    let bytes = content(1, 2 * MIB);
    let result = import_result(&host, &bytes);
    let blob = result.blob();
    drop(import_result(&host, &bytes));
    host.put(b"input");
    assert!(
        host.blobs.contains(host.id, &cached),
        "a result takes no room from other blobs"
    );

    let host = mesh.start_with(1, small).await;
    host.blobs.store.trim().unwrap();
    assert!(host.blobs.keep_result(id(2), &blob).is_none());
    let result = host.blobs.keep_result(host.id, &blob).unwrap();
    host.blobs.put(id(2), b"another input").unwrap();
    let requester = mesh.start(2).await;
    let ticket = host
        .blobs
        .ticket(requester.id, &[blob], &[], Duration::from_secs(7 * 86_400));
    assert_eq!(
        on_disk(&requester.blobs.fetch(&ticket, blob, &[]).await.unwrap()),
        blob
    );

    drop(result);
    eventually(|| {
        host.blobs.store.trim().is_ok() && host.blobs.retention(&blob) == crate::Retention::Absent
    })
    .await;
}

#[tokio::test]
async fn truncated_result_is_not_kept() {
    let mut mesh = Mesh::new();
    let host = mesh.start(1).await;
    let result = import_result(&host, b"result");
    std::fs::write(result.path(), "").unwrap();
    assert!(
        mesh.start(1)
            .await
            .blobs
            .keep_result(host.id, &result.blob())
            .is_none()
    );
}

#[tokio::test]
async fn parts_share_the_leases_of_a_directory_but_other_owners_do_not() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let other = mesh.start(3).await;
    let files: Vec<_> = (0..80).map(|seed| content(seed, 100)).collect();
    let root = owner.put_tree(&files);
    let ticket = owner.ticket(&host, root);
    let fetch = || host.blobs.fetch_shared_tree(&ticket, root, &[]);
    let (first, second) = tokio::try_join!(fetch(), fetch()).unwrap();
    assert!(
        Arc::ptr_eq(&first, &second)
            && Arc::ptr_eq(&first, &host.blobs.share_tree(owner.id, &root).unwrap())
    );
    for blob in files.iter().map(|bytes| BlobRef::of(bytes)) {
        assert_eq!(on_disk(first.find(&blob.hash).unwrap()), blob);
    }

    assert!(host.blobs.shared_tree(other.id, &root).is_none());
    let own_ticket = other.ticket(&host, root);
    let forged = Ticket {
        owner: owner.id,
        ..own_ticket.clone()
    };
    for ticket in [
        own_ticket,
        forged,
        owner.blobs.ticket(host.id, &[root], &[], TIMEOUT),
    ] {
        assert!(
            host.blobs
                .fetch_shared_tree(&ticket, root, &[])
                .await
                .is_err()
        );
    }

    let damaged = first.find(&Hash::of(&files[0])).unwrap();
    flip_bit(damaged.path(), 0);
    assert!(!host.blobs.verify(damaged) && host.blobs.shared_tree(owner.id, &root).is_none());
    fetch().await.unwrap();
    assert_eq!(on_disk(damaged), damaged.blob());
}

#[tokio::test]
async fn shared_directory_is_in_use_only_while_a_part_holds_it() {
    let mut mesh = Mesh::new();
    let node = mesh
        .start_with(1, |parts| parts.quota_bytes = 2 * MIB as u64)
        .await;
    let root = node.put_tree(&[content(1, 3 * MIB / 2)]);
    let share = || node.blobs.share_tree(node.id, &root).unwrap();
    let large = content(2, 3 * MIB / 2);
    let held = share();
    assert!(node.blobs.put(node.id, &large).is_err());
    drop(held);
    assert!(node.blobs.shared_tree(node.id, &root).is_some());
    assert_eq!(node.blobs.retention(&root), crate::Retention::Evictable);
    drop(share());
    node.blobs.put(node.id, &large).unwrap();
    assert!(node.blobs.shared_tree(node.id, &root).is_none());
}
