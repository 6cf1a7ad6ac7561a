//! Decides whether a member of a private mesh may install a snapshot.
//!
//! A node executes each block, so validators cannot change the members through one. A snapshot rests on their
//! certificate alone. If it changes the membership, a known operator must therefore have the same block.
//! Otherwise the node uses block sync, or asks its owner if the blocks are pruned.

use futures::future::join_all;
use mesh30k_consensus::finality::snapshot::{Manifest, Pair};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{MemoryState, StateError, StateRead};
use mesh30k_ledger::types::{Height, MemberName};
use mesh30k_ledger::validator_set_change::BlockResult;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::roster;
use serde::{Deserialize, Serialize};

use crate::chain_gap::ask_blocks;
use crate::handle::LedgerHandle;
use crate::stall_diagnostics::NO_PROGRESS_MS;
use crate::wire::SyncAnswer;

/// A snapshot that this node has refused. It has no effect once the node has a later block than `own_height`.
#[derive(Clone, Debug)]
pub(crate) struct RefusedSnapshot {
    own_height: Height,
    /// A member that offered it.
    source: Option<MemberName>,
}

/// A member, as this node last knew it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownMember {
    pub(crate) name: MemberName,
    transport_key: Vec<u8>,
    is_operator: bool,
}

impl KnownMember {
    pub(crate) fn peer(&self) -> Option<PeerId> {
        roster::peer_of(&self.transport_key)
    }
}

/// Returns the members on this node's ledger. After a lost fork, the abandoned ledger counts until the new one is
/// current. Otherwise validators could make a node forget its operators by winning a fork.
pub(crate) fn known_members(ledger: &LedgerHandle) -> Result<Vec<KnownMember>, StateError> {
    let former = ledger.branch().record().former_members;
    if former.is_empty() { ledger.read(members_in) } else { Ok(former) }
}

fn members_in(state: &dyn StateRead) -> Result<Vec<KnownMember>, StateError> {
    let operators = query::operators(state)?;
    let mut members = Vec::new();
    for member in query::members(state)? {
        let Some(node) = query::node(state, member.node)? else { continue };
        let is_operator = operators.keys.contains(&member.account_key);
        members.push(KnownMember { name: member.name, transport_key: node.transport_key, is_operator });
    }
    Ok(members)
}

/// Returns whether this node may install the snapshot with these `pairs`, which `sources` offer.
pub(crate) async fn allows(
    ledger: &LedgerHandle,
    manifest: &Manifest,
    pairs: &[Pair],
    sources: &[PeerId],
) -> Result<bool, StateError> {
    let members = known_members(ledger)?;
    let own_height = ledger.chain_status().tip.height;
    let record = ledger.branch().record();
    // A new member knows at most the founder, which may be gone. A public network has no members.
    if members.len() <= 1 || record.invited.is_some_and(|invited| own_height < invited.height) {
        return Ok(true);
    }
    let accepted = record.accepted.filter(|(_, at)| own_height <= *at).map(|(name, _)| name);
    let mut trusted = Vec::new();
    for member in &members {
        if member.is_operator || accepted.as_ref() == Some(&member.name) {
            trusted.extend(member.peer().filter(|peer| ledger.control().is_connected(peer)));
        }
    }
    if trusted.iter().any(|peer| sources.contains(peer))
        || tokio::task::block_in_place(|| keeps_members(ledger, pairs))?
    {
        return Ok(true);
    }
    let result = BlockResult::of(&manifest.certificate);
    if join_all(trusted.into_iter().map(|peer| has_block(ledger, peer, result))).await.contains(&true) {
        return Ok(true);
    }
    let source = members.into_iter().find(|it| it.peer().is_some_and(|peer| sources.contains(&peer)));
    ledger.branch().set_refused_snapshot(RefusedSnapshot { own_height, source: source.map(|member| member.name) });
    Ok(false)
}

fn keeps_members(ledger: &LedgerHandle, pairs: &[Pair]) -> Result<bool, StateError> {
    // The replayed state is old, and may list operators that were removed long ago.
    if !ledger.branch().record().former_members.is_empty() {
        return Ok(false);
    }
    let mut offered = MemoryState::new();
    offered.apply(pairs.iter().cloned().map(|(key, value)| (key, Some(value))).collect());
    Ok(query::membership_digest(&offered)? == ledger.read(query::membership_digest)?)
}

async fn has_block(ledger: &LedgerHandle, peer: PeerId, result: BlockResult) -> bool {
    let parent = Height(result.height.0.saturating_sub(1));
    let Some(SyncAnswer::Blocks(blocks)) = ask_blocks(ledger.control(), peer, parent, 1).await else { return false };
    blocks.first().is_some_and(|(_, certificate)| BlockResult::of(certificate) == result)
}

impl LedgerHandle {
    /// Warns, in the form `problem; advice`, if this node has refused a snapshot and has received no block since.
    #[must_use]
    pub fn snapshot_warning(&self) -> Option<String> {
        let refused = self.branch().refused_snapshot()?;
        if refused.own_height != self.chain_status().tip.height || self.still_ms() <= NO_PROGRESS_MS {
            return None;
        }
        let remedy = match &refused.source {
            Some(name) => format!("run `mesh30k node recover --accept {name}` if you trust {name}"),
            None => "another member that this machine knows".to_owned(),
        };
        Some(format!(
            "this machine can catch up only from a snapshot that changes the members, invitations or proposals, and no \
             operator has confirmed it; start another operator, or {remedy}"
        ))
    }
}
