//! Sponsored node registration, following the same protocol as a real node.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use mesh30k_chain::{Puzzle, SponsorAnswer, SponsorRequest, TxMessage};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::topology::{AgentRegistration, NodeRegistration};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, AgentClass, Capabilities, Hash, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_runtime::supervise;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{sleep, timeout};

use crate::attacks::{AttackTarget, new_key, random};
use crate::peer::{Kind, Peer};

const ANSWER_MAX: Duration = Duration::from_secs(10);
const VALIDITY_MS: u64 = 120_000;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A loopback address in a different prefix from 127.0.0.1.
const OTHER_PREFIX: Ipv4Addr = Ipv4Addr::new(127, 30, 0, 1);

/// Asks the target, a genesis validator, to sponsor a host with `agents` agents.
pub(crate) async fn sponsored(
    aim: &AttackTarget,
    peer: &Peer,
    key: &Keypair,
    account: &SecretKey,
    store_id: Hash,
    agents: usize,
) -> Result<()> {
    let node = NodeRegistration {
        transport_key: key.public().try_into_ed25519()?.to_bytes().to_vec(),
        host_key: account.public(),
        store_id,
        addresses: Vec::new(),
        region: "KE".parse()?,
        is_volunteer: true,
    };
    // A cascade selects only agents that can act.
    let agent = |_| AgentRegistration {
        key: new_key().public(),
        class: AgentClass::A,
        capabilities: Capabilities::ACTUATE,
    };
    let context = aim.genesis.context();
    let own = KeyPolicy::single(account.public()).account();
    let seed = <[u8; 32]>::try_from(key.clone().try_into_ed25519()?.secret().as_ref())?;
    let node = node.sign(&context, &own, &SecretKey::from_seed(seed));
    let op = Operation::RegisterHost(RegisterHost {
        node: Some(node),
        agents: (0..agents).map(agent).collect(),
    });
    let valid_until = TimeMs(wall_ms() + VALIDITY_MS);
    let mut tx = Transaction::new(&context, own, 0, valid_until, Uftns::ftns(1), op);
    tx.sponsor = Some(sponsor(aim)?);
    request_sponsorship(aim, peer, tx.sign(&[account])).await
}

/// Requests sponsorship, solving the proof-of-work puzzle if the validator demands one.
async fn request_sponsorship(
    aim: &AttackTarget,
    peer: &Peer,
    signed: SignedTransaction,
) -> Result<()> {
    let mut lane = peer.lane("tx").await?;
    let mut solution = None;
    loop {
        let request = SponsorRequest {
            signed: Box::new(signed.clone()),
            solution,
        };
        lane.send(Kind::Request, 1, &encode(&TxMessage::Sponsor(request)))
            .await?;
        let (_, answer) = timeout(ANSWER_MAX, lane.answer()).await??;
        let tries = match decode::<SponsorAnswer>(&answer, 4_096)? {
            SponsorAnswer::Sponsored(_) => return Ok(()),
            SponsorAnswer::MoreWorkRequired { tries } => tries,
            SponsorAnswer::Refused(reason) => bail!("{reason}"),
        };
        let (height, block) = peer.tip().await?;
        let puzzle = Puzzle::new(
            &aim.genesis.context(),
            &signed.tx.account,
            signed.tx.nonce,
            &block,
        );
        solution =
            Some(supervise::spawn_blocking("puzzle", move || puzzle.solve(height, tries)).await?);
    }
}

/// Registers a new node for `account` and returns its connection. Retries until a validator
/// sponsors it or the deadline passes.
pub(crate) async fn member(
    aim: &AttackTarget,
    account: &SecretKey,
    store_id: Hash,
) -> Result<Peer> {
    sponsor(aim)?;
    loop {
        let key = Keypair::generate_ed25519();
        let one = async {
            let peer = Peer::connect(&aim.chain(), &aim.target, key.clone()).await?;
            sponsored(aim, &peer, &key, account, store_id, 0)
                .await
                .map(|()| peer)
        };
        match one.await {
            Err(_) if !aim.is_over() => sleep(RETRY_AFTER).await,
            result => return result,
        }
    }
}

/// Registers one node honestly from a different address prefix. Returns 1 if that succeeded before
/// the deadline.
pub(crate) async fn join_from_other_prefix(aim: &AttackTarget) -> Result<u64> {
    let [Protocol::Ip4(ip), Protocol::Tcp(port), Protocol::P2p(peer)] =
        aim.target.iter().collect::<Vec<_>>()[..]
    else {
        bail!("{} is not /ip4/IP/tcp/PORT/p2p/PEER", aim.target)
    };
    // libp2p cannot choose the source address of a dial, so connect through a local TCP proxy.
    let detour = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let target = format!(
        "/ip4/127.0.0.1/tcp/{}/p2p/{peer}",
        detour.local_addr()?.port()
    )
    .parse()?;
    let forward = async {
        loop {
            let mut near = detour.accept().await?.0;
            let socket = TcpSocket::new_v4()?;
            socket.bind((OTHER_PREFIX, 0).into())?;
            // Ignore errors: the joining node dials again.
            let _ =
                copy_bidirectional(&mut near, &mut socket.connect((ip, port).into()).await?).await;
        }
    };
    let aim = AttackTarget {
        target,
        ..aim.clone()
    };
    let account = new_key();
    tokio::select! {
        failed = forward => failed,
        joined = member(&aim, &account, Hash(random())) => joined.map(|_| u64::from(!aim.is_over())),
    }
}

/// Returns the account of the target node.
fn sponsor(aim: &AttackTarget) -> Result<AccountId> {
    let Some(Protocol::P2p(peer)) = aim.target.iter().last() else {
        bail!("{} names no peer", aim.target)
    };
    let is_it = |key: &[u8]| {
        libp2p::identity::ed25519::PublicKey::try_from_bytes(key)
            .is_ok_and(|key| libp2p::identity::PublicKey::from(key).to_peer_id() == peer)
    };
    let found = aim
        .genesis
        .nodes
        .iter()
        .find(|node| is_it(&node.registration.transport_key));
    Ok(found
        .context("the target is no node of the genesis")?
        .account)
}
