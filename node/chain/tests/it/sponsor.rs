//! Sponsored transactions on a running chain.

use mesh30k_chain::{SponsorAnswer, SponsorRequest};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{ChangeAddresses, Operation};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::clock;
use mesh30k_runtime::request::call;

use super::fixture::Mesh;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_request_gets_the_id_of_its_pending_attempt() {
    let mesh = Mesh::start(2, 1).await;
    // Without a quorum, the first attempt stays pending.
    mesh.nodes[1].control.shutdown().await;
    let sponsor = &mesh.nodes[0];
    let identity = NodeIdentity::load_or_create(&mesh.home(0).join("keys")).unwrap();
    let key = SecretKey::from_seed([7; 32]);
    let mut tx = Transaction::new(
        &mesh.genesis.context(),
        KeyPolicy::single(key.public()).account(),
        0,
        TimeMs(clock::wall_ms() + 600_000),
        Uftns::ftns(1),
        Operation::ChangeAddresses(ChangeAddresses { addresses: vec![] }),
    );
    tx.sponsor = Some(sponsor.ledger.wallet().account());
    let mut first = tx.clone().sign(&[&key]);
    first.add_sponsor_signature(&identity.account());
    let id = sponsor.ledger.transactions().submit(first).unwrap();

    tx.valid_until = tx.valid_until.plus_ms(1);
    let again = SponsorRequest {
        signed: Box::new(tx.sign(&[&key])),
        solution: None,
    };
    let peer = sponsor.control.local_peer_id();
    let answer = call(&mesh.nodes[2].control, peer, again).await.unwrap();
    assert!(matches!(answer, SponsorAnswer::Sponsored(pending) if pending == id));
}
