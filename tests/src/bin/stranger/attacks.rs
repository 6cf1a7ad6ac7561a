//! The attacks of the adversarial peer, one function each. None of them needs funds.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use libp2p::Multiaddr;
use libp2p::identity::Keypair;
use mesh30k_chain::{Announced, Announcement, SyncRequest, TxMessage};
use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::format::{AppendRequest, Vote};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Hash, Height, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use tokio::time::{Instant, sleep, timeout_at};

use crate::peer::{Kind, Peer};
use crate::registration;

/// The number of requests sent without reading a response.
const UNREAD_REQUESTS: u64 = 100_000;
/// The number of idle connections opened from one machine.
const IDLE_CONNECTIONS: usize = 200;
/// The size of a junk message, close to the gossip limit.
const NOISE_BYTES: usize = 60 << 10;
/// The range of node ids to try. This peer does not know which id the ledger assigned to it.
const NODE_NUMBERS: std::ops::RangeInclusive<u64> = 1..=64;
/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(20);

/// Returns 32 random bytes.
pub(crate) fn random() -> [u8; 32] {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("this system has random bytes");
    bytes
}

pub(crate) fn new_key() -> SecretKey {
    SecretKey::from_seed(random())
}

/// The target and the deadline of an attack.
#[derive(Clone)]
pub(crate) struct AttackTarget {
    pub(crate) genesis: Genesis,
    pub(crate) target: Multiaddr,
    pub(crate) until: Instant,
}

impl AttackTarget {
    pub(crate) fn chain(&self) -> String {
        format!("{}-{}", self.genesis.chain, self.genesis.hash().short())
    }

    async fn connect(&self) -> Result<Peer> {
        Peer::connect(&self.chain(), &self.target, Keypair::generate_ed25519()).await
    }

    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }
}

/// Claims to be the leader of the validators' Raft group, with the highest possible term. Returns
/// the number of accepted claims.
pub(crate) async fn usurp(aim: &AttackTarget) -> Result<u64> {
    let store_id = Hash(random());
    let peer = registration::member(aim, &new_key(), store_id).await?;
    let mut lane = peer.lane("raft").await?;
    let mut obeyed = 0;
    while !aim.is_over() {
        for number in NODE_NUMBERS {
            let claim = AppendRequest {
                vote: Vote::new_committed(u64::MAX, number),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            // The frame is the version, the sender, the `Append` variant, and no proof of election.
            let frame = postcard::to_vec(&(
                1_u8,
                number,
                StoreId::from(store_id.0),
                2_u32,
                claim,
                None::<()>,
            ))?;
            let body = [&[0][..], &GroupId::global(0, 0).key(), &frame].concat();
            lane.send(Kind::Request, number, &body).await?;
            let (kind, answer) = lane.answer().await?;
            // Kind 2 is a response. The `Append` variant follows the version and the sender.
            obeyed += u64::from(kind == 2 && is_appended(&answer));
        }
        sleep(PAUSE).await;
    }
    Ok(obeyed)
}

fn is_appended(answer: &[u8]) -> bool {
    let read = postcard::take_from_bytes::<(u8, u64, StoreId, u32)>(answer);
    read.is_ok_and(|((_, _, _, variant), _)| variant == 2)
}

/// Sybil attack: repeatedly registers hosts with many agents, each with new keys. Returns the
/// number of sponsored registrations.
pub(crate) async fn register(aim: &AttackTarget) -> Result<u64> {
    let agents = match aim.genesis.parameters.get(Parameter::NewHostAgents) {
        0 => 512,
        allowed => usize::try_from(allowed)?,
    };
    let mut sponsored = 0;
    while !aim.is_over() {
        let key = Keypair::generate_ed25519();
        let account = new_key();
        let one = async {
            let peer = Peer::connect(&aim.chain(), &aim.target, key.clone()).await?;
            registration::sponsored(aim, &peer, &key, &account, Hash(random()), agents).await
        };
        match timeout_at(aim.until, one).await {
            Ok(Ok(())) => sponsored += 1,
            _ => sleep(PAUSE).await,
        }
    }
    Ok(sponsored)
}

/// Returns a payment from the account of `owner`, signed by `key`.
fn payment(
    context: &ChainContext,
    owner: PublicKey,
    nonce: u64,
    key: &SecretKey,
) -> SignedTransaction {
    let op = Operation::Transfer(Transfer {
        to: AccountId([7; 20]),
        amount: Uftns(1),
        memo: "x".repeat(200),
    });
    let account = KeyPolicy::single(owner).account();
    let valid_until = TimeMs(wall_ms() + 3_600_000);
    Transaction::new(context, account, nonce, valid_until, Uftns::ftns(1), op).sign(&[key])
}

/// Floods the mempools with transactions from a sponsored account. A nonce gap prevents them from
/// ever executing. Returns the number of transactions sent.
pub(crate) async fn fill_pool(aim: &AttackTarget) -> Result<u64> {
    let context = aim.genesis.context();
    let key = new_key();
    let peer = registration::member(aim, &key, Hash(random())).await?;
    let mut lane = peer.lane("tx").await?;
    let mut sent = 0;
    let mut nonces = (2..4_000).cycle();
    while !aim.is_over() {
        let batch: Vec<_> = nonces
            .by_ref()
            .take(64)
            .map(|nonce| payment(&context, key.public(), nonce, &key))
            .collect();
        sent += batch.len() as u64;
        lane.send(Kind::Notice, 0, &encode(&TxMessage::Submit(batch)))
            .await?;
    }
    Ok(sent)
}

/// Sends the same message repeatedly. Returns 1 if the node disconnected, and 0 otherwise.
async fn repeat(aim: &AttackTarget, lane: &str, body: &[u8]) -> Result<u64> {
    let peer = aim.connect().await?;
    let mut lane = peer.lane(lane).await?;
    while !aim.is_over() && !peer.is_closed() {
        // Ignore errors: the stream ends shortly before the connection is reported as closed.
        let _ = lane.send(Kind::Notice, 0, body).await;
        sleep(PAUSE).await;
    }
    Ok(peer.is_closed().into())
}

/// Sends a payment from an operator's account with a forged signature.
async fn forge(aim: &AttackTarget) -> Result<u64> {
    let owner = *aim.genesis.operators.keys.first().context("no operator")?;
    let mut forged = payment(&aim.genesis.context(), owner, 1_000, &new_key());
    for keyed in &mut forged.signatures {
        keyed.key = owner;
    }
    repeat(aim, "tx", &encode(&TxMessage::Submit(vec![forged]))).await
}

/// Requests blocks and snapshots and never reads the responses. Returns the number of requests
/// sent.
pub(crate) async fn ask_without_reading(aim: &AttackTarget) -> Result<u64> {
    let mut sent = 0;
    while !aim.is_over() {
        let Ok(peer) = aim.connect().await else {
            sleep(PAUSE).await;
            continue;
        };
        let mut lane = peer.lane("sync").await?;
        let ask = async {
            for id in 0..UNREAD_REQUESTS {
                let request = match id % 8 {
                    0 => SyncRequest::GetManifest,
                    _ => SyncRequest::GetBlocks {
                        from: Height(1),
                        to: Height(32),
                    },
                };
                lane.send(Kind::Request, id, &encode(&request)).await?;
                sent += 1;
            }
            anyhow::Ok(())
        };
        // Ends when the node disconnects or stops reading.
        let _ = timeout_at(aim.until, ask).await;
    }
    Ok(sent)
}

/// Opens connections with new keys and leaves them idle. Returns the peak number of open
/// connections.
pub(crate) async fn dial(aim: &AttackTarget) -> Result<u64> {
    let mut open = Vec::new();
    let mut most = 0;
    while !aim.is_over() {
        open.retain(|peer: &Peer| !peer.is_closed());
        most = most.max(open.len() as u64);
        match timeout_at(aim.until, aim.connect()).await {
            Ok(Ok(peer)) if open.len() < IDLE_CONNECTIONS => open.push(peer),
            _ => sleep(PAUSE).await,
        }
    }
    Ok(most)
}

/// Publishes an invalid block with a valid certificate, then random bytes on the block, freeze and
/// evidence topics. Returns the number of messages sent.
pub(crate) async fn gossip(aim: &AttackTarget) -> Result<u64> {
    let mut sent = 0;
    while !aim.is_over() {
        let Ok(peer) = aim.connect().await else {
            sleep(PAUSE).await;
            continue;
        };
        if let Ok((mut block, certificate)) = peer.last_block().await {
            let key = new_key();
            block.transactions = vec![payment(&aim.genesis.context(), key.public(), 0, &key)];
            let junk = Announcement {
                content: Announced::Block(block),
                certificate,
            };
            sent += u64::from(peer.publish("block", encode(&junk)).await);
        }
        for topic in ["block", "freeze", "evidence"].iter().cycle() {
            let mut noise = vec![0; NOISE_BYTES];
            getrandom::fill(&mut noise)?;
            if aim.is_over() || !peer.publish(topic, noise).await {
                break;
            }
            sent += 1;
            sleep(PAUSE).await;
        }
    }
    Ok(sent)
}

/// Runs the attack with the given name.
pub(crate) async fn run(name: &str, aim: &AttackTarget) -> Result<u64> {
    match name {
        "usurp" => usurp(aim).await,
        "register" => register(aim).await,
        "fill-pool" => fill_pool(aim).await,
        "ask-without-reading" => ask_without_reading(aim).await,
        "dial" => dial(aim).await,
        "gossip" => gossip(aim).await,
        // A known variant without its contents is malformed, but a later version may add the
        // variant 255.
        "babble-tx" => repeat(aim, "tx", &[0]).await,
        "unknown-tx" => repeat(aim, "tx", &[0xff]).await,
        "babble-control" => repeat(aim, "control", &[0xff]).await,
        "forge" => forge(aim).await,
        "come-from-afar" => registration::join_from_other_prefix(aim).await,
        _ => bail!("no such behaviour: {name}; there are {}", ALL.join(", ")),
    }
    .with_context(|| name.to_owned())
}

/// The names of all attacks.
pub(crate) const ALL: [&str; 11] = [
    "usurp",
    "register",
    "fill-pool",
    "ask-without-reading",
    "dial",
    "gossip",
    "babble-tx",
    "unknown-tx",
    "babble-control",
    "forge",
    "come-from-afar",
];
