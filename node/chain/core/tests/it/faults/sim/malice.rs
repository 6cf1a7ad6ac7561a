//! Byzantine behaviours. A Byzantine validator can sign anything with its own keys and is a full
//! member of the Raft group.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::{SignedVote, Vote};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{Hash, Height, NodeId};

use super::genesis::{account_of, key, validator_key};
use super::process::Process;

/// A Byzantine behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attack {
    /// As leader, commits two blocks at every height.
    TwoBlocks,
    /// As leader, sends different blocks to different followers at the same log index, and votes
    /// for both.
    SplitOrder,
    /// Equivocates by sending a second vote with a different result at every height.
    VotesTwice,
    /// Votes for a wrong result.
    WrongRoot,
    /// Never votes.
    WithholdsVotes,
    /// As leader, censors this client's payments.
    Censors(u64),
    /// As leader, sends heartbeats but proposes nothing.
    Idles,
    /// Constantly complains about every leader.
    Complains,
    /// As leader, proposes blocks for already final heights in its own term.
    RepeatsHeights,
    /// Sends votes in the names of other validators.
    ForgesVotes,
}

/// Returns the votes that a validator sends in place of its honest vote.
pub fn votes(malice: Option<Attack>, signed: SignedVote, own: &SecretKey) -> Vec<SignedVote> {
    let lie = |vote: &Vote| Vote {
        commitment: Hash::of(b"a lie"),
        ..*vote
    };
    match malice {
        Some(Attack::WithholdsVotes) => Vec::new(),
        Some(Attack::WrongRoot) => vec![lie(&signed.vote).sign(own)],
        Some(Attack::VotesTwice) => vec![signed, lie(&signed.vote).sign(own)],
        Some(Attack::ForgesVotes) => {
            let others = (1..=4).map(|n| Vote {
                validator: NodeId(n),
                ..lie(&signed.vote)
            });
            others.map(|vote| vote.sign(own)).collect()
        }
        _ => vec![signed],
    }
}

/// Returns the blocks that a leader submits to Raft in place of its honest block.
pub fn blocks(process: &Process, block: Block) -> Vec<Block> {
    let key = validator_key(process.me.0);
    let context = process.common.genesis.context();
    let resigned = |header| Block::sign(header, block.transactions.clone(), &context, &key);
    let mut later = block.header;
    later.time = later.time.plus_ms(1);
    match process.common.attack_of(process.me) {
        Some(Attack::TwoBlocks) => vec![block.clone(), resigned(later)],
        Some(Attack::SplitOrder) => {
            let others = process.common.others(process.me);
            let half = others.iter().skip(1).map(|node| node.0).collect();
            let second = resigned(later);
            process
                .common
                .net
                .tamper(process.me.0, half, encode(&block), encode(&second));
            vec![block]
        }
        Some(Attack::RepeatsHeights) => {
            let before = Height(block.header.height.0.saturating_sub(2));
            let stored = process.store.block(before).ok().flatten();
            let again = stored.map(|stored| {
                let header = mesh30k_ledger::finality::Header {
                    term: block.header.term,
                    proposer: process.me,
                    time: stored.block.header.time.plus_ms(1),
                    ..stored.block.header
                };
                Block::sign(header, stored.block.transactions, &context, &key)
            });
            again.into_iter().chain([block]).collect()
        }
        _ => vec![block],
    }
}

/// Returns whether this validator proposes nothing when it leads.
pub fn is_idle(process: &Process) -> bool {
    process.common.attack_of(process.me) == Some(Attack::Idles)
}

/// Removes the censored client's transactions from this validator's mempool.
pub fn censor(process: &Process) {
    if let Some(Attack::Censors(client)) = process.common.attack_of(process.me) {
        process
            .pool
            .lock()
            .advance(&account_of(&key("client", client)), u64::MAX);
    }
}
