//! Snapshot sync tests with faulty sources: corrupt chunks, a disconnect, a forged manifest and a
//! panicking request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain::{GetChunk, GetManifest, ManifestPart, SyncRequest};
use mesh30k_consensus::finality::snapshot::{ChunkInfo, Manifest, Pair};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{Hash, Height, Uftns};
use mesh30k_p2p::{ConnectionPlan, Control, PeerId};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{Request as _, call};
use mesh30k_runtime::supervise::spawn;
use tokio::sync::Notify;

use super::FINAL;
use super::fixture::{Mesh, SNAPSHOT_AFTER_BLOCKS, bare_peer, connect, crowd, transfer};
use super::panicking_store::PanickingStore;

const BYTES_MAX: usize = 4 << 20;
/// Snapshot refresh threshold. It far exceeds the test's block count, so each validator creates
/// only one snapshot.
const SNAPSHOT_REFRESH_BLOCKS: u64 = 4_000;
/// Manifest page size. It is small so that every manifest needs several pages.
const PART_BYTES: usize = 100;
const ANSWER: Duration = Duration::from_secs(10);

/// How a proxy peer alters a validator's responses.
enum PeerBehaviour {
    /// Forwards responses unchanged.
    Honest,
    /// Sends at most [`PART_BYTES`] of the manifest at this height per response.
    InParts(Height),
    /// Serves a forged manifest whose last chunk lacks an account. When that chunk is requested,
    /// the peer signals `asked` and waits for `may` before it responds.
    Invents {
        list: Vec<u8>,
        last: (u32, Vec<u8>),
        asked: Arc<Notify>,
        may: Arc<Notify>,
    },
    /// Corrupts one byte of every chunk.
    Lies,
    /// Sends one chunk, signals `sent`, waits for `may` and disconnects.
    Vanishes { sent: Arc<Notify>, may: Arc<Notify> },
}

/// Serves the sync lane by proxying requests to a validator.
async fn pretend(control: Control, validator: PeerId, conduct: PeerBehaviour) {
    let mut inbox = control.accept(lanes::SYNC).unwrap();
    while let Some(inbound) = inbox.recv().await {
        let request = decode(&inbound.body, BYTES_MAX);
        let is_chunk = matches!(request, Ok(SyncRequest::GetChunk { .. }));
        let answer = control
            .request(validator, lanes::SYNC, inbound.body, ANSWER)
            .await
            .unwrap();
        let reply = inbound.reply.unwrap();
        match &conduct {
            PeerBehaviour::Invents { list, .. }
                if matches!(request, Ok(SyncRequest::GetManifest)) =>
            {
                let real: Option<ManifestPart> = decode(&answer, BYTES_MAX).unwrap();
                let bytes = list.clone();
                reply.send(GetManifest::answer(
                    &real.map(|real| ManifestPart { bytes, ..real }),
                ));
            }
            PeerBehaviour::Invents {
                last: (last, bytes),
                asked,
                may,
                ..
            } if matches!(request, Ok(SyncRequest::GetChunk { index, .. }) if index == *last) => {
                asked.notify_one();
                may.notified().await;
                reply.send(GetChunk::answer(&Some(bytes.clone())));
            }
            PeerBehaviour::InParts(height) => match decode(&answer, BYTES_MAX) {
                Ok(Some(ManifestPart { bytes: rest, .. })) if rest.len() > PART_BYTES => {
                    reply.send(GetManifest::answer(&Some(ManifestPart {
                        height: *height,
                        bytes: rest[..PART_BYTES].to_vec(),
                        is_last: false,
                    })));
                }
                _ => reply.send(answer),
            },
            PeerBehaviour::Lies if is_chunk => {
                let mut bytes = answer.to_vec();
                *bytes.last_mut().unwrap() ^= 1;
                reply.send(Bytes::from(bytes));
            }
            PeerBehaviour::Vanishes { sent, may } if is_chunk => {
                reply.send(answer);
                sent.notify_one();
                may.notified().await;
                control.shutdown().await;
                return;
            }
            _ => reply.send(answer),
        }
    }
}

/// Fetches the last chunk of a validator's snapshot.
async fn last_chunk_of(
    control: &Control,
    validator: PeerId,
    manifest: &Manifest,
) -> (u32, Vec<Pair>) {
    let index = u32::try_from(manifest.chunks.len() - 1).unwrap();
    let height = manifest.height();
    let chunk = call(control, validator, GetChunk { height, index }).await;
    (index, decode(&chunk.unwrap().unwrap(), BYTES_MAX).unwrap())
}

async fn manifest_of(control: &Control, validator: PeerId) -> Manifest {
    let part = call(control, validator, GetManifest).await.unwrap();
    Manifest::decode(&part.unwrap().bytes).unwrap()
}

fn chunks(mesh: &Mesh, outcome: &str) -> usize {
    let text = mesh.metrics.last().unwrap().encode(None).unwrap();
    let name = format!("mesh30k_sync_chunks_total{{outcome=\"{outcome}\"}} ");
    text.lines()
        .find_map(|line| line.strip_prefix(&name))
        .map_or(0, |number| number.parse().unwrap())
}

/// Starts two validators and produces enough blocks that a joining node needs a snapshot.
pub(crate) async fn ahead(accounts: u32) -> Mesh {
    // With only two validators, a joining node also asks non-validator peers for a snapshot,
    // regardless of connection order.
    let mesh = Mesh::start_with(2, 0, crowd(accounts), SNAPSHOT_REFRESH_BLOCKS).await;
    for nonce in 0..SNAPSHOT_AFTER_BLOCKS + 2 {
        let id = mesh.nodes[0]
            .ledger
            .transactions()
            .submit(transfer(&mesh, nonce, Uftns::ftns(1)))
            .unwrap();
        for node in &mesh.nodes {
            node.ledger
                .transactions()
                .wait_final(&id, FINAL)
                .await
                .unwrap();
        }
    }
    mesh
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sync_survives_corrupt_and_disconnecting_sources() {
    let mut mesh = ahead(14_000).await;
    let liar = bare_peer(&mesh, 50).await;
    let vanisher = bare_peer(&mesh, 51).await;
    let validators: Vec<PeerId> = mesh
        .nodes
        .iter()
        .map(|node| node.control.local_peer_id())
        .collect();
    let manifests =
        futures::future::join_all(validators.iter().map(|peer| manifest_of(&liar, *peer))).await;
    let content = manifests[0].content();
    assert!(
        manifests.iter().all(|one| one.content() == content),
        "a block came between them"
    );
    let height = manifests[0].height();
    let all = manifests[0].chunks.len();
    assert!(all >= 7, "{all} chunks");

    let sent = Arc::new(Notify::new());
    let may = Arc::new(Notify::new());
    let conduct = PeerBehaviour::Vanishes {
        sent: Arc::clone(&sent),
        may: Arc::clone(&may),
    };
    spawn(
        "pretender",
        pretend(liar.clone(), validators[0], PeerBehaviour::Lies),
    );
    spawn(
        "pretender",
        pretend(vanisher.clone(), validators[0], conduct),
    );
    mesh.join_alone().await;
    let newcomer = mesh.nodes.last().unwrap();
    connect(&newcomer.control, &liar);
    connect(&newcomer.control, &vanisher);
    tokio::time::timeout(FINAL, sent.notified())
        .await
        .expect("nothing was asked of the peers that there are");
    let arrived = async {
        while chunks(&mesh, "kept") == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(FINAL, arrived)
        .await
        .expect("no chunk was kept");
    mesh.introduce_last();
    may.notify_one();

    let mut finals = newcomer.ledger.reader().finals();
    tokio::time::timeout(FINAL, finals.wait_for(|tip| tip.height >= height))
        .await
        .unwrap()
        .unwrap();
    assert!(
        newcomer
            .ledger
            .reader()
            .store()
            .block(Height(1))
            .unwrap()
            .is_none(),
        "it has the history"
    );
    assert_eq!(
        chunks(&mesh, "kept"),
        all,
        "what came before one was gone stayed"
    );
    assert!(chunks(&mesh, "wrong") >= 1, "the liar was not found out");
    let served: u64 = mesh.metrics[..2]
        .iter()
        .map(|metrics| metrics.sync_chunks_served.get())
        .sum();
    assert!(
        served >= (all + chunks(&mesh, "wrong")) as u64,
        "{served} served: what was changed on the way, too"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_snapshot_falls_back_to_next_offer() {
    let mut mesh = ahead(4_000).await;
    let inventor = bare_peer(&mesh, 50).await;
    // An ordinary node answers no Kademlia lookups, so the newcomer cannot find the validators yet.
    inventor.set_plan(ConnectionPlan {
        is_ordinary: true,
        ..ConnectionPlan::default()
    });
    let validator = mesh.nodes[0].control.local_peer_id();
    let honest = manifest_of(&inventor, validator).await;
    let (last, mut pairs) = last_chunk_of(&inventor, validator, &honest).await;
    pairs.pop().unwrap();
    let bytes = encode(&pairs);
    let mut made_up = honest.clone();
    let line = ChunkInfo {
        hash: Hash::of(&bytes),
        bytes: u32::try_from(bytes.len()).unwrap(),
    };
    *made_up.chunks.last_mut().unwrap() = line;
    let asked = Arc::new(Notify::new());
    let may = Arc::new(Notify::new());
    let conduct = PeerBehaviour::Invents {
        list: made_up.encode(),
        last: (last, bytes),
        asked: Arc::clone(&asked),
        may: Arc::clone(&may),
    };
    spawn("pretender", pretend(inventor.clone(), validator, conduct));

    mesh.join_alone().await;
    let newcomer = mesh.nodes.last().unwrap();
    connect(&newcomer.control, &inventor);
    tokio::time::timeout(FINAL, asked.notified())
        .await
        .expect("it did not take what the only peer offers");
    mesh.introduce_last();
    let introduced = async {
        while newcomer.control.peers().len() < 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(FINAL, introduced)
        .await
        .expect("the validators were not reached");
    may.notify_one();

    let mut finals = newcomer.ledger.reader().finals();
    tokio::time::timeout(FINAL, finals.wait_for(|tip| tip.height >= honest.height()))
        .await
        .unwrap()
        .unwrap();
    assert!(
        newcomer
            .ledger
            .reader()
            .store()
            .block(Height(1))
            .unwrap()
            .is_none(),
        "it has the history"
    );
    assert_eq!(
        chunks(&mesh, "kept"),
        2 * honest.chunks.len(),
        "one was taken whole, and then the other"
    );
    assert_eq!(chunks(&mesh, "wrong"), 0, "each chunk was as its list says");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manifest_is_downloaded_in_parts() {
    let mut mesh = ahead(0).await;
    let source = bare_peer(&mesh, 50).await;
    let validator = mesh.nodes[0].control.local_peer_id();
    let manifest = manifest_of(&source, validator).await;
    assert!(manifest.encode().len() > 3 * PART_BYTES);
    spawn(
        "pretender",
        pretend(
            source.clone(),
            validator,
            PeerBehaviour::InParts(manifest.height()),
        ),
    );
    mesh.join_alone().await;
    let newcomer = mesh.nodes.last().unwrap();
    connect(&newcomer.control, &source);

    let mut finals = newcomer.ledger.reader().finals();
    tokio::time::timeout(
        FINAL,
        finals.wait_for(|tip| tip.height >= manifest.height()),
    )
    .await
    .unwrap()
    .unwrap();
    assert_eq!(chunks(&mesh, "kept"), manifest.chunks.len());
    assert!(
        newcomer
            .ledger
            .reader()
            .store()
            .block(Height(1))
            .unwrap()
            .is_none(),
        "it followed block by block"
    );
}

/// The store panics once, inside the only running request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panicked_request_is_retried_with_single_source() {
    let mut mesh = ahead(0).await;
    let source = bare_peer(&mesh, 50).await;
    let validator = mesh.nodes[0].control.local_peer_id();
    let height = manifest_of(&source, validator).await.height();
    spawn(
        "pretender",
        pretend(source.clone(), validator, PeerBehaviour::Honest),
    );
    let store = Arc::new(PanickingStore::default());
    mesh.join_alone_on(store.clone()).await;
    let newcomer = mesh.nodes.last().unwrap();

    // A snapshot request looks up the trusted validator set, which triggers the panic.
    store.break_once();
    connect(&newcomer.control, &source);

    let mut finals = newcomer.ledger.reader().finals();
    tokio::time::timeout(FINAL, finals.wait_for(|tip| tip.height >= height))
        .await
        .expect("it waits for ever")
        .unwrap();
    assert!(store.is_broken(), "no request ended in a defect");
}
