//! Who may read what.

use mesh30k_ledger::features::topology::SectorRecord;
use mesh30k_ledger::types::SectorId;

use super::*;
use crate::wire::{Claim, PROVEN_BYTES_MAX, Pack, ReadPack, ReadProof};

#[tokio::test]
async fn reads_without_a_matching_ticket_look_like_reads_of_absent_blobs() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let other = mesh.start(3).await;
    let secret = owner.put(b"secret");
    let tree = owner.put_tree(&[b"listed".to_vec()]);
    let listed = BlobRef::of(b"listed");
    let absent = BlobRef::of(b"absent");
    let control = &mesh.running[&2].0;
    let peer = mesh.running[&1].0.local_peer_id();
    let read = async |ticket: Ticket, tree, blob, start, end| {
        let claim = Claim { ticket, tree, blob };
        let proof = call(
            control,
            peer,
            ReadProof {
                claim: claim.clone(),
                start,
                end,
            },
        )
        .await
        .unwrap();
        let data = call(
            control,
            peer,
            Read {
                claim,
                start,
                end,
                verify: false,
            },
        )
        .await
        .unwrap();
        assert_eq!(
            proof.is_some(),
            data.is_some(),
            "a proof needs the same rights"
        );
        data
    };
    let edited = |mut ticket: Ticket, edit: &dyn Fn(&mut Ticket)| {
        edit(&mut ticket);
        ticket
    };
    for (ticket, tree, blob) in [
        (owner.ticket(&reader, secret), None, secret),
        (owner.ticket(&reader, tree), Some(tree), listed),
    ] {
        assert!(matches!(
            read(ticket, tree, blob, 0, 6).await,
            Some(Data {
                encoded: Some(_),
                ..
            })
        ));
    }
    let own_tree = reader.put_tree(&[b"secret".to_vec()]);
    let denied = [
        (owner.ticket(&reader, absent), None, absent),
        (
            owner
                .blobs
                .ticket(reader.id, &[tree], &[], std::time::Duration::from_secs(60)),
            Some(tree),
            listed,
        ),
        (owner.ticket(&reader, listed), None, secret),
        (owner.ticket(&other, secret), None, secret),
        (owner.ticket(&reader, tree), Some(tree), secret),
        (reader.ticket(&reader, secret), None, secret),
        (reader.ticket(&reader, own_tree), Some(own_tree), secret),
        (
            edited(reader.ticket(&reader, secret), &|ticket| {
                ticket.owner = id(1)
            }),
            None,
            secret,
        ),
        (
            edited(owner.ticket(&reader, listed), &|ticket| {
                ticket.blobs.push(secret.hash)
            }),
            None,
            secret,
        ),
        (
            edited(owner.ticket(&other, secret), &|ticket| {
                ticket.grantee = id(2)
            }),
            None,
            secret,
        ),
        (
            edited(owner.ticket(&reader, secret), &|ticket| {
                ticket.expires.0 += 1
            }),
            None,
            secret,
        ),
    ];
    for (case, (ticket, tree, blob)) in denied.into_iter().enumerate() {
        assert_eq!(read(ticket, tree, blob, 0, 6).await, None, "case {case}");
    }
    for (start, end) in [
        (0, 0),
        (1, 6),
        (0, 7),
        (6, 0),
        (0, u64::MAX),
        (u64::MAX - 1, u64::MAX),
    ] {
        assert_eq!(
            read(owner.ticket(&reader, secret), None, secret, start, end).await,
            None
        );
    }
    let ticket = owner.ticket(&reader, secret);
    assert!(!ticket.is_expired(ticket.expires.0) && ticket.is_expired(ticket.expires.0 + 61_000));
}

#[tokio::test]
async fn pack_has_only_files_that_the_tickets_directory_lists() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let secret = owner.put(b"secret");
    let inner = Tree::new(BTreeMap::from([("a".to_owned(), TreeEntry::File(secret))])).unwrap();
    let files = [
        b"listed".to_vec(),
        inner.to_bytes(),
        content(1, 16_384),
        content(1, 16_385),
    ];
    let root = owner.put_tree(&files);
    let [listed, inner, block, large] = files.map(|bytes| BlobRef::of(&bytes));
    let control = &mesh.running[&2].0;
    let peer = mesh.running[&1].0.local_peer_id();
    let read = async |ticket: &Ticket, tree, blob, files| {
        let directory = Claim {
            ticket: ticket.clone(),
            tree,
            blob,
        };
        call(control, peer, ReadPack { directory, files })
            .await
            .unwrap()
    };

    let ticket = owner.ticket(&reader, root);
    assert_eq!(
        read(
            &ticket,
            None,
            root,
            vec![secret, listed, BlobRef::of(b"absent")]
        )
        .await,
        Some(Pack {
            is_present: vec![false, true, false],
            content: b"listed".to_vec()
        })
    );
    assert_eq!(read(&ticket, Some(root), inner, vec![secret]).await, None);
    assert_eq!(read(&ticket, None, inner, vec![secret]).await, None);
    for beyond_limit in [vec![large], vec![listed; 513], vec![block; 17]] {
        assert_eq!(read(&ticket, None, root, beyond_limit).await, None);
    }

    let forged = Ticket {
        owner: owner.id,
        ..reader.ticket(&reader, root)
    };
    let for_a_file = owner.blobs.ticket(reader.id, &[root], &[], TIMEOUT);
    for ticket in [forged, for_a_file, owner.ticket(&owner, root)] {
        assert_eq!(read(&ticket, None, root, vec![listed]).await, None);
    }
}

#[tokio::test]
async fn proofs_and_packs_end_with_their_share() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let files = [b"listed".to_vec(), vec![0; PROVEN_BYTES_MAX as usize + 1]];
    let root = owner.put_tree(&files);
    let [small, large] = files.map(|bytes| BlobRef::of(&bytes));
    let allowed_nodes = vec![reader.id];
    owner.pin(
        root,
        PinSettings {
            allowed_nodes,
            ..Default::default()
        },
    );
    let control = &mesh.running[&2].0;
    let peer = mesh.running[&1].0.local_peer_id();
    let found = call(control, peer, Find { hash: root.hash }).await.unwrap();
    let directory = Claim {
        ticket: found.unwrap().ticket,
        tree: None,
        blob: root,
    };
    let is_proven = async |end| {
        let claim = Claim {
            tree: Some(root),
            blob: large,
            ..directory.clone()
        };
        let proof = call(
            control,
            peer,
            ReadProof {
                claim,
                start: 0,
                end,
            },
        )
        .await;
        proof.unwrap().is_some()
    };
    let is_packed = async || {
        let request = ReadPack {
            directory: directory.clone(),
            files: vec![small],
        };
        call(control, peer, request).await.unwrap().is_some()
    };

    assert!(is_proven(PROVEN_BYTES_MAX).await && is_packed().await);
    assert!(!is_proven(large.size).await);
    owner.pin(root, PinSettings::default());
    assert!(!is_proven(PROVEN_BYTES_MAX).await && !is_packed().await);
}

#[tokio::test]
async fn removed_validator_reads_nothing_while_it_is_in_the_roster() {
    let mut mesh = Mesh::new();
    let owner = mesh
        .start_with(1, |parts| {
            parts.must_refuse = Arc::new(|node| node == id(3))
        })
        .await;
    let member = mesh.start(2).await;
    let removed = mesh.start(3).await;
    let blob = owner.put(b"shared");
    owner.pin(
        blob,
        PinSettings {
            is_public: true,
            ..Default::default()
        },
    );
    assert!(removed.fetch(&owner, blob).await.is_err());
    assert!(
        removed
            .blobs
            .obtain(&blob.hash.to_string(), Some(owner.id))
            .await
            .is_err()
    );
    member.fetch(&owner, blob).await.unwrap();
}

#[tokio::test]
async fn one_owner_cannot_use_what_a_host_holds_for_another() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let thief = mesh.start(3).await;
    let secret = owner.put(b"secret");
    host.fetch(&owner, secret).await.unwrap();
    assert_eq!(
        [owner.id, thief.id].map(|owner| host.blobs.missing_bytes(owner, &[secret])),
        [0, 6]
    );
    assert!(matches!(
        host.fetch(&thief, secret).await,
        Err(BlobError::Unavailable { .. })
    ));
    let mut forged = thief.ticket(&host, secret);
    forged.owner = owner.id;
    assert_eq!(
        host.blobs.fetch(&forged, secret, &[]).await.unwrap_err(),
        BlobError::BadTicket(secret.hash)
    );
}

#[tokio::test]
async fn ticket_for_a_file_does_not_open_it_as_a_directory() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let host = mesh.start(2).await;
    let bait = owner.put_tree(&[b"secret".to_vec()]);
    host.fetch(&owner, BlobRef::of(b"secret")).await.unwrap();
    let ticket = owner.blobs.ticket(host.id, &[bait], &[], TIMEOUT);
    assert_eq!(
        host.blobs.fetch_tree(&ticket, bait, &[]).await.err(),
        Some(BlobError::BadTicket(bait.hash))
    );
}

#[tokio::test]
async fn pin_decides_which_nodes_obtain_a_blob() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let readers = [
        mesh.start(2).await,
        mesh.start(3).await,
        mesh.start(4).await,
    ];
    let blob = owner.put_tree(&[content(1, MIB), Vec::new()]);
    let allowed = PinSettings {
        allowed_nodes: vec![id(2)],
        allowed_accounts: vec![record(3).account],
        ..Default::default()
    };
    let public = PinSettings {
        is_public: true,
        ..Default::default()
    };
    for (settings, expected) in [
        (PinSettings::default(), [false; 3]),
        (allowed, [true, true, false]),
        (public, [true; 3]),
    ] {
        owner.pin(blob, settings);
        for (reader, is_allowed) in readers.iter().zip(expected) {
            let result = reader
                .blobs
                .obtain(&blob.hash.to_string(), Some(owner.id))
                .await;
            assert!(if is_allowed {
                result.unwrap().is_directory
            } else {
                matches!(result, Err(BlobError::NotFound(_)))
            });
            assert_eq!(reader.blobs.tree(reader.id, &blob).is_ok(), is_allowed);
        }
    }
}

#[tokio::test]
async fn public_fetch_refuses_a_blob_that_is_shared_only_with_this_node() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let blob = owner.put(b"weights");
    let hash = blob.hash.to_string();
    owner.pin(
        blob,
        PinSettings {
            allowed_nodes: vec![reader.id],
            ..Default::default()
        },
    );
    assert!(
        matches!(
            owner.blobs.obtain_public(&hash, None).await,
            Err(BlobError::NotFound(_))
        ),
        "a private copy"
    );
    for from in [Some(owner.id), None] {
        assert!(matches!(
            reader.blobs.obtain_public(&hash, from).await,
            Err(BlobError::NotFound(_))
        ));
    }
    owner.pin(
        blob,
        PinSettings {
            is_public: true,
            ..Default::default()
        },
    );
    assert_eq!(
        reader
            .blobs
            .obtain_public(&hash, Some(owner.id))
            .await
            .unwrap()
            .blob,
        blob
    );
}

#[tokio::test]
async fn public_blob_is_found_in_another_sector_of_a_large_mesh() {
    let mut mesh = Mesh::new();
    let sector = |number, nodes| SectorRecord {
        id: SectorId(number),
        agents: 0,
        away: 0,
        clusters: 0,
        first_open: 0,
        nodes,
        voters: vec![id(3)],
        replaced: 0,
        generation: 0,
    };
    let nodes = (1..100).map(|number| NodeRecord {
        sector: Some(SectorId(u32::from(number != 2))),
        ..record(number)
    });
    let sectors = vec![sector(0, vec![id(2)]), sector(1, vec![id(1)])];
    let changes = TopologyChanges {
        nodes: nodes.collect(),
        sectors,
        ..TopologyChanges::default()
    };
    mesh.roster.store(Roster::default().with(&changes));
    let owner = mesh.start(1).await;
    let reader = mesh.start(2).await;
    let _voter = mesh.start(3).await;
    let public = owner.put(b"public");
    let private = owner.put(b"private");
    owner.pin(
        private,
        PinSettings {
            allowed_nodes: vec![reader.id],
            ..Default::default()
        },
    );
    owner.pin(
        public,
        PinSettings {
            is_public: true,
            ..Default::default()
        },
    );
    let found = async {
        while reader
            .blobs
            .obtain(&public.hash.to_string(), None)
            .await
            .is_err()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, found).await.unwrap();
    let unannounced = reader.blobs.obtain(&private.hash.to_string(), None).await;
    assert!(
        matches!(unannounced, Err(BlobError::NotFound(_))),
        "only public blobs are announced"
    );
}

#[tokio::test]
async fn unknown_request_type_is_unsupported_and_no_strike() {
    let mut mesh = Mesh::new();
    let node = mesh.start(1).await;
    let peer = mesh.roster.load().peer_of(node.id).unwrap();
    let newer = mesh.connect(2, |_| {}).await;
    for _ in 0..3 * mesh30k_p2p::MAX_STRIKES {
        let answer = newer
            .request(peer, lanes::BLOB, vec![u8::MAX].into(), TIMEOUT)
            .await;
        assert_eq!(answer, Err(mesh30k_p2p::RequestError::Unsupported));
    }
}

#[tokio::test]
async fn ticket_with_far_more_blobs_than_a_job_needs_does_not_decode() {
    let mut mesh = Mesh::new();
    let owner = mesh.start(1).await;
    let ticket = |count: usize| {
        owner
            .blobs
            .ticket(id(2), &vec![BlobRef::of(b"file"); count], &[], TIMEOUT)
    };
    let largest_job = ticket(mesh30k_types::job::MOUNTS_MAX + 2);
    assert_eq!(
        borsh::from_slice::<Ticket>(&encode(&largest_job)).unwrap(),
        largest_job
    );
    assert!(borsh::from_slice::<Ticket>(&encode(&ticket(1_000))).is_err());
}
