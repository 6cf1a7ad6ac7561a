//! Downloads from honest and faulty holders.

use futures::future::{join_all, try_join_all};

use super::*;
use crate::store::Capacity;
use crate::transfer::DOWNLOADS_MAX;

/// Returns a responder that serves `bytes` to any node, but denies ranges that end after
/// `limit_bytes`.
pub(super) fn holder(
    mesh: &Mesh,
    bytes: &[u8],
    limit_bytes: u64,
) -> impl FnMut(BlobRequest) -> Option<Bytes> + use<> {
    let capacity = Capacity {
        quota_bytes: 1 << 30,
        is_quota_soft: false,
        disk_reserve_bytes: 0,
    };
    let dir = mesh.dir.path().join(format!("fake-{}", mesh.running.len()));
    let store = Store::open(&dir, id(1), capacity, Metrics::new().unwrap().blobs).unwrap();
    let lease = store.put(id(1), bytes).unwrap();
    move |request| match request {
        BlobRequest::Read { start, end, .. } if end <= limit_bytes => {
            Some(Read::answer(&Some(Data {
                available: u64::MAX,
                encoded: Some(encode_range(&store, &lease, start..end)),
            })))
        }
        _ => Some(Read::answer(&None)),
    }
}

#[tokio::test]
async fn fetches_a_directory_with_many_small_files_once() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let sizes = (0..500).chain([16_383, 16_384, 16_385, 3 * MIB + 1]);
    let files: Vec<_> = sizes.map(|size| content(1, size)).collect();
    let root = owner.put_tree(&files);
    let ticket = owner.ticket(&host, root);
    for (tree, leases) in try_join_all([(); 3].map(|()| host.blobs.fetch_tree(&ticket, root, &[])))
        .await
        .unwrap()
    {
        assert_eq!(
            (tree.files().count(), leases.len()),
            (files.len(), files.len() + 1)
        );
        assert!(leases.iter().all(|lease| on_disk(lease) == lease.blob()));
    }
    assert_eq!(
        owner.metrics.sent_bytes.get(),
        root.size + files.concat().len() as u64
    );
    assert_eq!(host.blobs.missing_bytes(owner.id, &[root]), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn origin_sends_at_most_one_and_a_half_copies_to_four_nodes() {
    let mut mesh = Mesh::new();
    let origin = mesh.start(1).await;
    let hosts = [
        mesh.start(2).await,
        mesh.start(3).await,
        mesh.start(4).await,
        mesh.start(5).await,
    ];
    let blob = origin.put(&content(1, 16 * MIB));
    for lease in join_all(hosts.iter().map(|host| host.fetch(&origin, blob))).await {
        assert_eq!(on_disk(&lease.unwrap()), blob);
    }
    assert!(
        origin.metrics.sent_bytes.get() <= blob.size * 3 / 2,
        "{}",
        origin.metrics.sent_bytes.get()
    );
}

#[tokio::test]
async fn stalling_and_lying_holders_are_dropped() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh
        .start_with(2, |parts| parts.stall_timeout = Duration::from_secs(1))
        .await;
    let patient = mesh
        .start_with(3, |parts| parts.stall_timeout = Duration::from_secs(10))
        .await;
    let bytes = content(1, 2 * MIB);
    let blob = BlobRef::of(&bytes);
    let mut honest = holder(&mesh, &bytes, u64::MAX);
    mesh.fake(4, |_| None).await;
    mesh.fake(5, move |request| {
        let mut data = Read::decode_answer(&honest(request)?).unwrap()?;
        *data.encoded.as_mut()?.last_mut()? ^= 1;
        Some(Read::answer(&Some(data)))
    })
    .await;
    let error = host
        .blobs
        .fetch(&owner.ticket(&host, blob), blob, &[id(4)])
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("node 4: no response within 1s"),
        "{error}"
    );
    let ticket = owner.ticket(&patient, blob);
    let error = patient
        .blobs
        .fetch(&ticket, blob, &[id(5)])
        .await
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("node 5: it sent data that does not match the hash"),
        "{error}"
    );
    owner.put(&bytes);
    assert_eq!(
        on_disk(
            &patient
                .blobs
                .fetch(&ticket, blob, &[id(4), id(5)])
                .await
                .unwrap()
        ),
        blob
    );
}

#[tokio::test]
async fn download_resumes_after_a_restart_and_replaces_damaged_ranges() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bytes = content(1, 8 * MIB);
    let blob = BlobRef::of(&bytes);
    mesh.fake(3, holder(&mesh, &bytes, 7 * MIB as u64)).await;
    assert!(
        host.blobs
            .fetch(&owner.ticket(&host, blob), blob, &[id(3)])
            .await
            .is_err()
    );
    flip_bit(
        &host.dir.join(format!("1/{}-{}.part", blob.hash, blob.size)),
        0,
    );

    let host = mesh.start(2).await;
    owner.put(&bytes);
    assert_eq!(on_disk(&host.fetch(&owner, blob).await.unwrap()), blob);
    assert!(
        owner.metrics.sent_bytes.get() < blob.size,
        "only the reads in flight and the last MiB were missing"
    );
}

#[tokio::test]
async fn holder_rebuilds_a_damaged_outboard_and_drops_damaged_content() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let next = mesh.start(3).await;
    let original = owner.blobs.put(owner.id, &content(1, MIB)).unwrap();
    let blob = original.blob();
    flip_bit(&original.path().with_extension("obao"), 0);
    let copy = host.fetch(&owner, blob).await.unwrap();

    flip_bit(copy.path(), 0);
    assert!(!host.blobs.verify(&copy));
    assert_eq!(on_disk(&host.fetch(&owner, blob).await.unwrap()), blob);

    flip_bit(original.path(), 500_000);
    assert!(next.fetch(&owner, blob).await.is_err() && owner.blobs.get(owner.id, &blob).is_none());
    assert_eq!(
        on_disk(
            &next
                .blobs
                .fetch(&owner.ticket(&next, blob), blob, &[host.id])
                .await
                .unwrap()
        ),
        blob
    );
}

#[tokio::test]
async fn download_evicts_only_for_the_bytes_that_arrive() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh
        .start_with(2, |parts| parts.quota_bytes = 9 * MIB as u64)
        .await;
    let cached = [1, 2, 3, 4].map(|seed| host.put(&content(seed, 2 * MIB)));
    let count_cached = || {
        cached
            .iter()
            .filter(|blob| host.blobs.contains(host.id, blob))
            .count()
    };
    for name in 0..3 {
        let never_sent = BlobRef {
            hash: Hash([name; 32]),
            size: 4 * MIB as u64,
        };
        assert!(matches!(
            host.fetch(&owner, never_sent).await,
            Err(BlobError::Unavailable { .. })
        ));
    }
    assert_eq!(count_cached(), 4);
    let too_large = BlobRef {
        hash: Hash::ZERO,
        size: u64::MAX,
    };
    assert!(matches!(
        host.fetch(&owner, too_large).await,
        Err(BlobError::Full { .. })
    ));

    host.fetch(&owner, owner.put(&content(5, 4 * MIB)))
        .await
        .unwrap();
    assert_eq!(count_cached(), 2);
    assert_eq!(
        host.blobs.store.used_bytes(),
        crate::quota_bytes(8 * MIB as u64)
    );
    assert_eq!(
        std::fs::read_dir(host.dir.join("1")).unwrap().count(),
        2,
        "one blob and its outboard"
    );
}

#[tokio::test]
async fn silent_owner_holds_a_bounded_number_of_files_and_delays_no_other_owner() {
    let mut mesh = Mesh::new();
    let silent = mesh.start(1).await;
    let host = mesh.start(2).await;
    let other = mesh.start(3).await;
    mesh.fake(1, |_| None).await;
    // A blob of one block would hold no file. These each hold their content and their outboard.
    let blobs = (0..DOWNLOADS_MAX + 16).map(|number| BlobRef {
        hash: Hash::of(&number.to_le_bytes()),
        size: 1 << 15,
    });
    let fetches = join_all(blobs.map(|blob| host.fetch(&silent, blob)));
    let started =
        || std::fs::read_dir(host.dir.join(silent.id.to_string())).map_or(0, Iterator::count);
    let check = async {
        eventually(|| started() >= 2 * DOWNLOADS_MAX as usize).await;
        host.fetch(&other, other.put(b"other")).await.unwrap();
        assert_eq!(started(), 2 * DOWNLOADS_MAX as usize);
    };
    tokio::select! {
        _ = fetches => panic!("the downloads have ended"),
        () = check => {}
    }
}

mod extended {
    use super::*;

    /// A relay closes a circuit after 64 MiB.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "is slow: make test-all"]
    async fn download_continues_across_relay_circuits() {
        let mut mesh = Mesh::new();
        let relay = mesh.connect(1, |config| config.is_relay = true).await;
        let address = format!(
            "{}/p2p/{}",
            relay.listen_addresses()[0],
            relay.local_peer_id()
        );
        let mut nodes = Vec::new();
        for number in [2, 3] {
            let behind_nat = |config: &mut Config| {
                (config.listen, config.bootstrap) = (vec![], vec![address.parse().unwrap()])
            };
            let control = mesh.connect(number, behind_nat).await;
            control.listen_at_relays(true).unwrap();
            eventually(|| control.is_listening_at_relay()).await;
            nodes.push(mesh.serve(number, control, |_| {}));
        }
        let blob = nodes[0].put(&content(1, 140 * MIB));
        assert_eq!(
            on_disk(&nodes[1].fetch(&nodes[0], blob).await.unwrap()),
            blob
        );
        assert!(
            mesh.running[&3]
                .0
                .peer(&mesh.running[&2].0.local_peer_id())
                .is_none_or(|peer| peer.is_relayed())
        );
    }
}
