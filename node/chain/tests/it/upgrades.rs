//! Protocol upgrades on a running chain.

use bytes::Bytes;
use mesh30k_chain::{GetBlocks, LedgerHandle};
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::operation::{Operation, SignalVersion};
use mesh30k_ledger::query;
use mesh30k_ledger::types::Height;
use mesh30k_p2p::{Control, MAX_STRIKES, PeerId, RequestError};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::call;

use super::FINAL;
use super::fixture::{Mesh, bare_peer};

/// Waits until the newest version is active, and returns the height of its first block.
async fn activation(ledger: &LedgerHandle) -> Height {
    let mut finals = ledger.reader().finals();
    let activated = async {
        loop {
            let record = ledger.reader().read(query::protocol).unwrap();
            if record.version == NEWEST_VERSION {
                return record.since;
            }
            finals.changed().await.unwrap();
        }
    };
    tokio::time::timeout(FINAL, activated)
        .await
        .expect("the member signals its version")
}

/// Asks for all blocks from the height `from` on, and returns the heights in the answer.
async fn served_heights(client: &Control, server: PeerId, from: Height) -> Vec<u64> {
    let request = GetBlocks {
        from,
        to: Height(u64::MAX),
    };
    let blocks = call(client, server, request).await.unwrap().unwrap();
    blocks
        .iter()
        .map(|(block, _)| block.header.height.0)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_mesh_upgrades_by_itself_and_a_sync_answer_ends_there() {
    let mesh = Mesh::start_private(NEWEST_VERSION - 1).await;
    let ledger = &mesh.nodes[0].ledger;
    let since = activation(ledger).await;

    // Any transaction makes a block under the new rules.
    let operation = Operation::SignalVersion(SignalVersion {
        version: NEWEST_VERSION,
    });
    ledger.wallet().execute(operation, |_| ()).await.unwrap();
    let mut finals = ledger.reader().finals();
    tokio::time::timeout(FINAL, finals.wait_for(|tip| tip.height >= since))
        .await
        .unwrap()
        .unwrap();

    let client = bare_peer(&mesh, 77).await;
    let server = mesh.nodes[0].control.local_peer_id();
    assert_eq!(
        served_heights(&client, server, Height(1)).await,
        Vec::from_iter(1..since.0)
    );
    assert_eq!(
        served_heights(&client, server, since).await.first(),
        Some(&since.0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_sync_and_transaction_requests_cause_no_ban() {
    let mesh = Mesh::start_private(NEWEST_VERSION).await;
    let server = &mesh.nodes[0].control;
    let later = bare_peer(&mesh, 77).await;
    for lane in [lanes::SYNC, lanes::TX] {
        for _ in 0..=MAX_STRIKES {
            let answer = later
                .request(
                    server.local_peer_id(),
                    lane,
                    Bytes::from_static(&[u8::MAX]),
                    FINAL,
                )
                .await;
            assert_eq!(
                server.counters().node.misbehaviour,
                0,
                "an unknown request on {lane} is a strike"
            );
            assert_eq!(answer, Err(RequestError::Unsupported), "{lane}");
        }
    }
}
