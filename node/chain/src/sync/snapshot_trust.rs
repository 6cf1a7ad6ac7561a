//! Decides whether a member of a private mesh may install a snapshot.
//!
//! A node executes each block, so validators cannot use a block to forge a membership change. A
//! snapshot is backed only by their certificate. If it changes the membership, a known operator
//! must therefore have the same block. Otherwise the node uses block sync, or asks its owner if the
//! blocks are pruned.
//!
//! A node that is behind its invitation token trusts the token's operators instead of its ledger's.
//! It needs no confirmation for a snapshot that has the token's admission digest, apart from its
//! own admission.
//!
//! Removed validators keep the keys of their old epochs. During a replay, only known members may
//! therefore supply the blocks, validator-set changes and snapshots that unknown validators have
//! signed.

use futures::future::join_all;
use mesh30k_chain_core::admission_digest;
use mesh30k_chain_core::undo_admission;
use mesh30k_consensus::finality::snapshot::{Manifest, Pair};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{MemoryState, StateError, StateRead};
use mesh30k_ledger::types::{Hash, Height, MemberName, NodeId};
use mesh30k_ledger::validator_set_change::BlockResult;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::request::call;
use mesh30k_runtime::roster;
use serde::{Deserialize, Serialize};

use crate::handle::LedgerHandle;
use crate::reader::LedgerReader;
use crate::wire::GetBlocks;

/// A snapshot that this node has refused. It has no effect once the node has a later block than
/// `own_height`.
#[derive(Clone, Debug)]
pub(crate) struct RefusedSnapshot {
    pub(crate) own_height: Height,
    /// A member that offered it.
    pub(crate) source: Option<MemberName>,
}

/// A member, as this node last knew it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    pub(crate) name: MemberName,
    peer_id: Vec<u8>,
    is_operator: bool,
}

impl KnownMember {
    /// Describes the member `name`, which runs on the machine `peer`.
    pub fn new(name: MemberName, peer: PeerId, is_operator: bool) -> Self {
        Self {
            name,
            peer_id: peer.to_bytes(),
            is_operator,
        }
    }

    pub(crate) fn peer(&self) -> Option<PeerId> {
        PeerId::from_bytes(&self.peer_id).ok()
    }
}

/// What an operator has stated in an invitation token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTrust {
    /// The inviter's last final block.
    pub height: Height,
    /// The [`admission_digest()`] of the inviter's ledger.
    pub admission_digest: Hash,
    /// The members that the token names.
    pub contacts: Vec<KnownMember>,
}

impl TokenTrust {
    /// Returns the token's contacts, and the other members of an `older` ledger. The latter are not
    /// treated as operators, because they may have been removed since.
    fn merged_with(self, mut older: Vec<KnownMember>) -> Vec<KnownMember> {
        older.retain(|member| {
            self.contacts
                .iter()
                .all(|contact| contact.name != member.name)
        });
        let demoted = older.into_iter().map(|member| KnownMember {
            is_operator: false,
            ..member
        });
        self.contacts.into_iter().chain(demoted).collect()
    }
}

/// Returns the invitation token if it is newer than this node's ledger. Returns `None` while the
/// members of an abandoned ledger are in use, because that ledger may have been newer than the
/// token.
fn newer_token(ledger: &LedgerHandle) -> Option<TokenTrust> {
    let record = ledger.trust().branch().record();
    let own_height = ledger.reader().tip().height;
    record
        .token
        .filter(|token| own_height < token.height && record.former_members.is_empty())
}

fn is_operator_among(members: &[KnownMember], peer: PeerId) -> bool {
    members
        .iter()
        .any(|member| member.is_operator && member.peer() == Some(peer))
}

/// Returns the keys of the operators on this node's ledger that the [`known_members`] do not list
/// as operators.
pub(crate) fn unconfirmed_operators(ledger: &LedgerHandle) -> Result<Vec<PublicKey>, StateError> {
    let operators = ledger.reader().read(query::operators)?.keys;
    let known = known_members(ledger)?;

    let mut unconfirmed = Vec::new();
    for member in ledger
        .reader()
        .read(query::members)?
        .into_iter()
        .filter(|member| operators.contains(&member.account_key))
    {
        let node = ledger
            .reader()
            .read(|state| query::node(state, member.node))?;
        let peer = node.and_then(|node| roster::peer_of(&node.transport_key));
        if peer.is_none_or(|peer| !is_operator_among(&known, peer)) {
            unconfirmed.push(member.account_key);
        }
    }
    Ok(unconfirmed)
}

/// Returns the most recent member list that this node knows: from a newer token, an abandoned
/// ledger or its own ledger. After a lost fork, the abandoned ledger counts until the new one is
/// current. Otherwise validators could use a fork to make a node forget its operators.
pub(crate) fn known_members(ledger: &LedgerHandle) -> Result<Vec<KnownMember>, StateError> {
    if let Some(token) = newer_token(ledger) {
        return Ok(token.merged_with(members_of(ledger)?));
    }
    let former = ledger.trust().branch().record().former_members;
    if former.is_empty() {
        members_of(ledger)
    } else {
        Ok(former)
    }
}

/// Returns the only peers that may supply this node's next blocks, or `None` if any peer may.
///
/// A node that is behind its token or its abandoned ledger replays epochs whose validators may have
/// been removed.
pub(crate) fn block_sources(ledger: &LedgerHandle) -> Result<Option<Vec<PeerId>>, StateError> {
    let members = later_members(ledger)?;
    if members.is_empty() {
        return Ok(None);
    }
    let validators = ledger.reader().read(|state| query::validator_set(state))?;
    let roster = ledger.reader().roster();
    Ok(sources_among(&members, &validators, |node| {
        roster.peer_of(node)
    }))
}

/// Returns whether `peer` is a trusted source for data signed by each of these validator `sets`.
pub(crate) fn may_relay<'a>(
    ledger: &LedgerHandle,
    peer: PeerId,
    sets: impl IntoIterator<Item = &'a ValidatorSet>,
) -> bool {
    let members = later_members(ledger).unwrap_or_else(|error| crate::stop_process(&error));
    let roster = ledger.reader().roster();
    is_source_for(&members, peer, sets, |node| roster.peer_of(node))
}

/// Returns the members that a newer token or an abandoned ledger names, or that were kept at a
/// restore. It is empty unless this node is replaying, or refuses a member.
fn later_members(ledger: &LedgerHandle) -> Result<Vec<KnownMember>, StateError> {
    if !ledger.reader().genesis().kind().is_membership_closed() {
        return Ok(Vec::new());
    }
    if let Some(token) = newer_token(ledger) {
        return Ok(token.contacts);
    }

    let former = ledger.trust().branch().record().former_members;
    if former.is_empty() && !ledger.reader().refused_members()?.is_empty() {
        return members_of(ledger);
    }
    Ok(former)
}

fn is_source_for<'a>(
    members: &[KnownMember],
    peer: PeerId,
    sets: impl IntoIterator<Item = &'a ValidatorSet>,
    peer_of: impl Fn(NodeId) -> Option<PeerId>,
) -> bool {
    let mut restrictions = sets
        .into_iter()
        .filter_map(|set| sources_among(members, set, &peer_of));
    members.is_empty() || restrictions.all(|sources| sources.contains(&peer))
}

/// Returns the peers of `members` if the `validators` that are not among them could certify a block
/// by themselves.
fn sources_among(
    members: &[KnownMember],
    validators: &ValidatorSet,
    peer_of: impl Fn(NodeId) -> Option<PeerId>,
) -> Option<Vec<PeerId>> {
    let peers: Vec<PeerId> = members.iter().filter_map(KnownMember::peer).collect();
    let unknown = validators
        .0
        .iter()
        .filter(|seat| peer_of(seat.node).is_none_or(|peer| !peers.contains(&peer)));
    let can_forge = unknown.count() >= validators.quorum();
    can_forge.then_some(peers)
}

/// Returns the members on this node's ledger, without those that it refuses after a restore.
fn members_of(ledger: &LedgerHandle) -> Result<Vec<KnownMember>, StateError> {
    let reader = ledger.reader();
    reader.read(|state| members_in(state, reader))
}

fn members_in(
    state: &dyn StateRead,
    reader: &LedgerReader,
) -> Result<Vec<KnownMember>, StateError> {
    let operators = query::operators(state)?;
    let mut members = Vec::new();
    for member in query::members(state)? {
        if reader.refuses(&member) {
            continue;
        }
        let Some(node) = query::node(state, member.node)? else {
            continue;
        };
        let is_operator = operators.keys.contains(&member.account_key);
        let Some(peer) = roster::peer_of(&node.transport_key) else {
            continue;
        };
        members.push(KnownMember::new(member.name, peer, is_operator));
    }
    Ok(members)
}

/// Returns the connected peers that can confirm a snapshot, or `None` if no snapshot needs a
/// confirmation.
fn trusted_peers(ledger: &LedgerHandle, members: &[KnownMember]) -> Option<Vec<PeerId>> {
    // Require no confirmation if there is no other member to ask. This is the case on a public
    // network, and for a founder that was restored from its first backup.
    if members
        .iter()
        .all(|member| member.peer() == Some(ledger.control().local_peer_id()))
    {
        return None;
    }

    let own_height = ledger.reader().tip().height;
    let accepted = ledger
        .trust()
        .branch()
        .record()
        .accepted
        .filter(|(_, at)| own_height <= *at)
        .map(|(name, _)| name);

    let mut trusted = Vec::new();
    for member in members {
        if member.is_operator || accepted.as_ref() == Some(&member.name) {
            trusted.extend(
                member
                    .peer()
                    .filter(|peer| ledger.control().is_connected(peer)),
            );
        }
    }
    Some(trusted)
}

/// Returns whether this node trusts the chunk list that `sources` offer. No certificate covers that
/// list.
pub(crate) fn trusts_chunk_list(
    ledger: &LedgerHandle,
    sources: &[PeerId],
) -> Result<bool, StateError> {
    let trusted = trusted_peers(ledger, &known_members(ledger)?);
    Ok(trusted.is_none_or(|trusted| trusted.iter().any(|peer| sources.contains(peer))))
}

/// Returns whether this node may install the snapshot with these `pairs`, which `sources` offer.
pub(crate) async fn allows(
    ledger: &LedgerHandle,
    manifest: &Manifest,
    pairs: &[Pair],
    sources: &[PeerId],
) -> Result<bool, StateError> {
    let members = known_members(ledger)?;
    let own_height = ledger.reader().tip().height;
    let Some(trusted) = trusted_peers(ledger, &members) else {
        return Ok(true);
    };

    // Accept a snapshot that a trusted peer offers, or that leaves the members as they are.
    if trusted.iter().any(|peer| sources.contains(peer))
        || tokio::task::block_in_place(|| keeps_members(ledger, pairs))?
    {
        return Ok(true);
    }

    // Otherwise a trusted peer must have the snapshot's block.
    let result = BlockResult::of(&manifest.certificate);
    if join_all(
        trusted
            .into_iter()
            .map(|peer| has_block(ledger, peer, result)),
    )
    .await
    .contains(&true)
    {
        return Ok(true);
    }

    let source = members
        .into_iter()
        .find(|member| member.peer().is_some_and(|peer| sources.contains(&peer)));
    ledger
        .trust()
        .branch()
        .set_refused_snapshot(RefusedSnapshot {
            own_height,
            source: source.map(|member| member.name),
        });
    Ok(false)
}

fn keeps_members(ledger: &LedgerHandle, pairs: &[Pair]) -> Result<bool, StateError> {
    // The replayed state is old, and may list operators that were removed long ago.
    if !ledger.trust().branch().record().former_members.is_empty() {
        return Ok(false);
    }

    let mut offered = MemoryState::new();
    offered.apply(
        pairs
            .iter()
            .cloned()
            .map(|(key, value)| (key, Some(value)))
            .collect(),
    );

    if let Some(token) = newer_token(ledger) {
        // A returning member is part of the token's digest, and a new member is not.
        if admission_digest(&offered)? == token.admission_digest {
            return Ok(true);
        }

        let own_peer = ledger.control().local_peer_id();
        undo_admission(&mut offered, ledger.wallet().account(), |key| {
            roster::peer_of(key) == Some(own_peer)
        })?;
        return Ok(admission_digest(&offered)? == token.admission_digest);
    }
    Ok(query::membership_digest(&offered)? == ledger.reader().read(query::membership_digest)?)
}

async fn has_block(ledger: &LedgerHandle, peer: PeerId, result: BlockResult) -> bool {
    let parent = Height(result.height.0.saturating_sub(1));
    let Ok(Ok(blocks)) = call(ledger.control(), peer, GetBlocks::after(parent, 1)).await else {
        return false;
    };
    blocks
        .first()
        .is_some_and(|(_, certificate)| BlockResult::of(certificate) == result)
}

/// Returns whether this node may trust `peer` as an operator.
///
/// A ledger that is being replayed lists operators that were removed later. A newer token therefore
/// overrides it, and after a lost fork the abandoned ledger must agree with it.
pub fn is_known_operator(ledger: &LedgerHandle, peer: PeerId) -> Result<bool, StateError> {
    if let Some(token) = newer_token(ledger) {
        return Ok(is_operator_among(&token.contacts, peer));
    }
    Ok(ledger.reader().is_operator(&peer)? && is_operator_among(&known_members(ledger)?, peer))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::finality::Validator;
    use mesh30k_ledger::types::AccountId;
    use mesh30k_p2p::keypair_from_seed;

    use super::*;

    fn member(name: &str, seed: u8, is_operator: bool) -> KnownMember {
        let peer = keypair_from_seed([seed; 32]).unwrap().public().to_peer_id();
        KnownMember::new(name.parse().unwrap(), peer, is_operator)
    }

    #[test]
    fn blocks_of_removed_validators_come_only_from_known_members() {
        let known = [member("ben", 2, true), member("cleo", 3, false)];
        let sources = |seats: &[u8]| {
            let seat = |n: &u8| Validator {
                node: NodeId((*n).into()),
                key: PublicKey([*n; 32]),
                account: AccountId([*n; 20]),
            };
            let validators = ValidatorSet(seats.iter().map(seat).collect());
            sources_among(&known, &validators, |node| {
                member("any", u8::try_from(node.0).unwrap(), false).peer()
            })
        };
        let only_known = Some(vec![known[0].peer().unwrap(), known[1].peer().unwrap()]);
        assert_eq!(sources(&[1]), only_known);
        assert_eq!(sources(&[1, 2, 4]), only_known);
        assert_eq!(sources(&[2]), None);
        assert_eq!(sources(&[1, 2, 3]), None);
    }

    #[test]
    fn removed_validator_cannot_supply_the_changes_after_its_epoch() {
        let peer_of = |node: NodeId| member("any", u8::try_from(node.0).unwrap(), false).peer();
        let only = |n: u8| {
            let seat = Validator {
                node: NodeId(n.into()),
                key: PublicKey([n; 32]),
                account: AccountId([n; 20]),
            };
            ValidatorSet(vec![seat])
        };
        let known = [member("ben", 2, true)];
        let removed = peer_of(NodeId(1)).unwrap();
        let ben = peer_of(NodeId(2)).unwrap();
        let history = [only(2), only(1), only(2)];
        assert!(!is_source_for(&known, removed, &history, peer_of));
        assert!(is_source_for(&known, ben, &history, peer_of));
        assert!(is_source_for(&known, removed, &[only(2)], peer_of));
        assert!(is_source_for(&[], removed, &history, peer_of));
    }

    #[test]
    fn token_overrides_the_operators_and_names_of_an_older_ledger() {
        let token = TokenTrust {
            height: Height(9),
            admission_digest: Hash::ZERO,
            contacts: vec![member("ben", 3, true)],
        };
        let known = token.merged_with(vec![member("ana", 1, true), member("ben", 2, false)]);
        assert_eq!(known, [member("ben", 3, true), member("ana", 1, false)]);
    }
}
