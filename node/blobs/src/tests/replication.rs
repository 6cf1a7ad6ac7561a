//! Replicas and their repair.

use super::*;

fn opt_in(parts: &mut BlobParts) {
    parts.replica_bytes = 4 * MIB as u64;
}

async fn replicas(owner: &Node, blob: BlobRef, holds: impl Fn(&[NodeId]) -> bool) -> Vec<NodeId> {
    let mut found = Vec::new();
    eventually(|| {
        found = owner.blobs.find(&blob.hash.short()).unwrap().replicas;
        holds(&found)
    })
    .await;
    found
}

#[tokio::test]
async fn lost_replica_is_replaced_on_a_node_that_opted_in() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let opted_out = mesh.start(2).await;
    let hosts = [
        mesh.start_with(3, opt_in).await,
        mesh.start_with(4, opt_in).await,
        mesh.start_with(5, opt_in).await,
    ];
    let blob = owner.put_tree(&[content(1, MIB), content(2, 9)]);
    let too_large = owner.put(&content(3, 5 * MIB));
    for blob in [too_large, blob] {
        owner.pin(
            blob,
            PinSettings {
                copies: 2,
                ..Default::default()
            },
        );
    }
    let lost = replicas(&owner, blob, |nodes| nodes.len() == 2).await[0];
    mesh.kill(lost.0 as u8).await;
    replicas(&owner, blob, |nodes| {
        nodes.len() == 2 && !nodes.contains(&lost)
    })
    .await;
    let alive = || hosts.iter().filter(|host| host.id != lost);
    assert!(
        alive()
            .all(|host| host.blobs.tree(owner.id, &blob).is_ok() && host.blobs.list(0).len() == 1)
    );
    assert_eq!(opted_out.blobs.usage().0, 0);

    owner.blobs.remove(&blob.hash.short()).await.unwrap();
    eventually(|| alive().all(|host| host.blobs.list(0).is_empty())).await;
}

#[tokio::test]
async fn replica_survives_a_restart_serves_a_public_blob_and_restores_the_owner() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start_with(2, opt_in).await;
    let blob = owner.put(&content(1, 2 * MIB));
    owner.pin(
        blob,
        PinSettings {
            copies: 1,
            is_public: true,
            ..Default::default()
        },
    );
    replicas(&owner, blob, |nodes| nodes == [id(2)]).await;
    let own_dir = owner.dir.join("1");
    drop((owner, host));
    mesh.kill(1).await;

    let _host = mesh.start_with(2, opt_in).await;
    let reader = mesh.start(3).await;
    assert_eq!(
        reader
            .blobs
            .obtain(&blob.hash.to_string(), None)
            .await
            .unwrap()
            .blob,
        blob
    );

    std::fs::remove_dir_all(own_dir).unwrap();
    let owner = mesh.start(1).await;
    eventually(|| owner.blobs.get(owner.id, &blob).is_some()).await;
}

#[tokio::test]
async fn revoked_share_ends_the_tickets_at_the_owner_and_at_replicas() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let _host = mesh.start_with(2, opt_in).await;
    let _reader = mesh.start(3).await;
    let tree = owner.put_tree(&[b"rain".to_vec()]);
    let control = &mesh.running[&3].0;
    let [owners_peer, hosts_peer] = [1, 2].map(|node| mesh.running[&node].0.local_peer_id());
    let is_readable = async |peer, ticket: &Ticket| {
        let claim = crate::wire::Claim {
            ticket: ticket.clone(),
            tree: Some(tree),
            blob: BlobRef::of(b"rain"),
        };
        let read = Read {
            verify: false,
            claim,
            start: 0,
            end: 4,
        };
        call(control, peer, read).await.unwrap().is_some()
    };

    let private = PinSettings {
        copies: 1,
        ..Default::default()
    };
    let by_node = PinSettings {
        allowed_nodes: vec![id(3)],
        ..private.clone()
    };
    let by_account = PinSettings {
        allowed_accounts: vec![record(3).account],
        ..private.clone()
    };
    let public = PinSettings {
        is_public: true,
        ..private.clone()
    };
    for shared in [by_node, by_account, public] {
        owner.pin(tree, shared);
        replicas(&owner, tree, |nodes| nodes == [id(2)]).await;
        let found = call(control, owners_peer, Find { hash: tree.hash }).await;
        let ticket = found.unwrap().unwrap().ticket;
        assert!(is_readable(owners_peer, &ticket).await && is_readable(hosts_peer, &ticket).await);

        owner.pin(tree, private.clone());
        assert!(!is_readable(owners_peer, &ticket).await);
        let refused = async {
            while is_readable(hosts_peer, &ticket).await {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, refused).await.unwrap();
    }
}

#[tokio::test]
async fn host_that_only_claims_to_store_a_replica_is_not_counted() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let checks = Arc::new(tokio::sync::Semaphore::new(0));
    let counted = Arc::clone(&checks);
    mesh.fake(2, move |request| {
        counted.add_permits(matches!(request, BlobRequest::Read { .. }).into());
        Some(ReplicaOrder::answer(&Some(ReplicaStatus::Stored)))
    })
    .await;
    let blob = owner.put(b"rain");
    owner.pin(
        blob,
        PinSettings {
            copies: 1,
            ..Default::default()
        },
    );
    eventually(|| checks.available_permits() >= 2).await;
    assert_eq!(
        (
            owner.blobs.find(&blob.hash.short()).unwrap().replicas,
            owner.metrics.missing_replicas.get()
        ),
        (vec![], 1)
    );
}

#[tokio::test]
async fn file_that_looks_like_a_directory_shares_only_itself() {
    let mut mesh = Mesh::new();
    let owner = mesh
        .start_with(1, |parts| {
            parts.delivery_node = Arc::new(|_, _| Some(id(3)))
        })
        .await;
    let host = mesh.start_with(2, opt_in).await;
    let reader = mesh.start(3).await;
    let secret = BlobRef::of(b"secret");
    let bait = owner.put_tree(&[b"secret".to_vec()]);
    let hash = bait.hash.to_string();
    let listing = Hash([1; 32]);
    let settings = PinSettings {
        copies: 1,
        is_public: true,
        listings: vec![listing],
        ..Default::default()
    };
    owner.blobs.pin(&hash, settings.clone()).unwrap();
    replicas(&owner, bait, |nodes| nodes == [id(2)]).await;
    assert!(host.blobs.get(owner.id, &secret).is_none());

    let purchase = Purchase {
        listing,
        blob: bait,
        buyer: Some(record(3).account),
    };
    let control = &mesh.running[&3].0;
    let peers = [1, 2].map(|source| mesh.running[&source].0.local_peer_id());
    let Ok(Some(SaleStatus::Bought { ticket, .. })) = call(control, peers[0], purchase).await
    else {
        panic!("no ticket")
    };
    let mut tickets = vec![ticket];
    for peer in peers {
        let found = call(control, peer, Find { hash: bait.hash }).await;
        tickets.push(found.unwrap().unwrap().ticket);
    }
    for ticket in tickets {
        assert!(ticket.names(reader.id, &bait.hash) && !ticket.covers_files_of(&bait.hash));
    }
    let obtained = reader.blobs.obtain(&hash, Some(owner.id)).await.unwrap();
    assert!(obtained.is_complete && !obtained.is_directory);
    assert!(reader.blobs.get(reader.id, &secret).is_none());

    let as_directory = owner.blobs.pin(
        &hash,
        PinSettings {
            is_directory: true,
            ..settings
        },
    );
    assert!(matches!(as_directory, Err(BlobError::Invalid(_))));
    owner.blobs.remove(&hash).await.unwrap();
    assert!(owner.blobs.get(owner.id, &secret).is_some());
}
