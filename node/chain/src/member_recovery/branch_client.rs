//! Fetches and verifies the branch of a peer.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::{Branch, BranchPoint, BranchStatus, PeerBranch};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Epoch, Height, Round};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::lanes;

use super::service::RecoverError;
use crate::handle::LedgerHandle;
use crate::validator_set_proof;
use crate::wire::{SyncAnswer, SyncRequest};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const STATUS_BYTES_MAX: usize = 4 << 10;
/// Timeout for all validator-set proofs of one peer.
pub(super) const PROOF_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of recoveries that one peer can make this node hold.
const RECOVERIES_MAX: usize = 1_024;
/// Maximum encoded size of the recoveries that one peer proves. A signer chooses how many blocks its recovery lists.
const RECOVERIES_BYTES_MAX: usize = 4 << 20;
/// The distances at which to look for an epoch that both branches share. Most forks are recent.
const EPOCHS_BACK: [u32; 4] = [0, 4, 64, u32::MAX];

/// Returns what `peer` says about its chain, or `None` if it does not answer.
pub(super) async fn ask_status(control: &Control, peer: PeerId) -> Option<BranchStatus> {
    let request = Bytes::from(encode(&SyncRequest::Branch));
    let answer = control.request(peer, lanes::SYNC, request, STATUS_TIMEOUT).await.ok()?;
    match decode(&answer, STATUS_BYTES_MAX) {
        Ok(SyncAnswer::Branch(status)) => Some(status),
        _ => None,
    }
}

/// Returns the branch that `status` names, or `None` if `peer` does not prove it.
pub(super) async fn fetch(
    ledger: &LedgerHandle,
    peer: PeerId,
    status: BranchStatus,
) -> Result<Option<PeerBranch>, RecoverError> {
    let own = ledger.trust().branch().record().branch;
    let is_operator = crate::is_known_operator(ledger, peer)?;
    let is_member = ledger.reader().roster().node_of(&peer).is_some();
    if let Some(branch) = own.prefix_with_id(status.branch) {
        let missed = own.0.get(branch.0.len());
        let mut proven_height = Height(0);
        if let Some(point) = missed.filter(|point| is_member && !point.is_forced && status.height > point.last) {
            proven_height = height_without(ledger, peer, &branch, point).await?;
        }
        return Ok(Some(PeerBranch { branch, status, proven_height, is_operator, extends_own_chain: false }));
    }
    let here = own_place(ledger)?;
    let mut starts = vec![ledger.reader().authority(here)?];
    for back in EPOCHS_BACK {
        starts.push(ledger.reader().authority((Epoch(here.0.0.saturating_sub(back)), Round(0)))?);
    }
    starts.dedup_by_key(|start| start.place());
    let search = async {
        for start in starts {
            let extends_own_chain = start.place() == here;
            let proven = prove(ledger.control(), peer, &own, start).await;
            if let Some((branch, height)) = proven.filter(|(branch, _)| branch.id() == status.branch) {
                let proven_height = if is_member { height } else { Height(0) };
                return Some(PeerBranch { branch, status, proven_height, is_operator, extends_own_chain });
            }
        }
        None
    };
    Ok(tokio::time::timeout(PROOF_TIMEOUT, search).await.ok().flatten())
}

/// Returns the last block that `peer` proves on the `branch` that lacks the recovery `point`, or zero if none counts.
async fn height_without(
    ledger: &LedgerHandle,
    peer: PeerId,
    branch: &Branch,
    point: &BranchPoint,
) -> Result<Height, RecoverError> {
    let start = replaced_by(ledger, point)?;
    let members = ledger.reader().read(query::members)?;
    let operators = ledger.reader().read(query::operators)?.keys;
    if !are_still_trusted(start.validators(), &members, &operators) {
        return Ok(Height(0));
    }
    let own = ledger.trust().branch().record().branch;
    let proven = tokio::time::timeout(PROOF_TIMEOUT, prove(ledger.control(), peer, &own, start)).await;
    match proven {
        Ok(Some((shown, height))) if shown == *branch => Ok(height),
        _ => Ok(Height(0)),
    }
}

/// Returns whether the replaced `validators` could all still hold their seats. They keep their keys, so a removed one
/// could otherwise undo its removal: it would continue the old chain, and any member could relay the blocks.
fn are_still_trusted(validators: &ValidatorSet, members: &[MemberRecord], operators: &[PublicKey]) -> bool {
    validators.0.iter().all(|seat| {
        let member = members.iter().find(|member| member.node == seat.node && !member.is_leaving);
        member.is_some_and(|member| validators.len() > 1 || operators.contains(&member.account_key))
    })
}

/// Like [`fetch`], but a `peer` that is ahead on this node's own branch must also prove its height.
pub(super) async fn fetch_contested(
    ledger: &LedgerHandle,
    peer: PeerId,
    status: BranchStatus,
) -> Result<Option<PeerBranch>, RecoverError> {
    let Some(mut theirs) = fetch(ledger, peer, status).await? else { return Ok(None) };
    let own = ledger.trust().branch().record().branch;
    if theirs.branch == own && theirs.status.height > ledger.reader().tip().height {
        let start = ledger.reader().authority(own_place(ledger)?)?;
        let proven = tokio::time::timeout(PROOF_TIMEOUT, prove(ledger.control(), peer, &own, start)).await;
        if let Ok(Some((shown, height))) = proven
            && shown == own
        {
            theirs.proven_height = height;
        }
    }
    Ok(Some(theirs))
}

fn own_place(ledger: &LedgerHandle) -> Result<(Epoch, Round), StateError> {
    ledger.reader().read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)))
}

/// Returns the last validator set before the recovery `point` that this node knows. Earlier ones could forge a chain.
fn replaced_by(ledger: &LedgerHandle, point: &BranchPoint) -> Result<Authority, RecoverError> {
    let changes = ledger.reader().store().validator_set_changes()?;
    let earlier = changes.iter().map(ValidatorSetChange::leads_to).filter(|(_, round)| *round < point.round);
    Ok(ledger.reader().authority(earlier.max().unwrap_or((Epoch(0), Round(0))))?)
}

/// Verifies the peer's validator-set changes after `authority`, which is a validator set of the branch `own`.
/// Returns the peer's branch and its last certified block.
async fn prove(control: &Control, peer: PeerId, own: &Branch, mut authority: Authority) -> Option<(Branch, Height)> {
    let (_, round) = authority.place();
    let mut points: Vec<BranchPoint> = own.0.iter().filter(|point| point.round <= round).cloned().collect();
    let own_count = points.len();
    while points.len() <= RECOVERIES_MAX {
        let known = authority.place();
        let shown = validator_set_proof::ask(control, peer, known).await?;
        authority = shown.verify(authority).ok()?;
        let verified = shown.validator_set_changes.iter().skip_while(|change| change.leads_to() <= known);
        points.extend(verified.filter_map(BranchPoint::of));
        if !may_hold(points.get(own_count..)?) {
            tracing::warn!(
                rate_limited = true,
                %peer,
                limit_bytes = RECOVERIES_BYTES_MAX,
                "ignoring the branch of a peer whose recoveries exceed the size limit"
            );
            return None;
        }
        if let Some(certificate) = &shown.certificate {
            return Some((Branch(points), certificate.height));
        }
        if authority.place() == known {
            break;
        }
    }
    None
}

/// Returns whether this node may keep these recoveries of one peer in memory.
fn may_hold(points: &[BranchPoint]) -> bool {
    encode(points).len() <= RECOVERIES_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::finality::Validator;
    use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs};

    use super::*;

    /// Member 1 is the operator, and member 4 is leaving.
    fn member(n: u8) -> MemberRecord {
        MemberRecord {
            node: NodeId(n.into()),
            name: format!("m{n}").parse().unwrap(),
            account: AccountId([n; 20]),
            account_key: PublicKey([n; 32]),
            validator_key: PublicKey([n; 32]),
            joined: TimeMs(0),
            is_leaving: n == 4,
            is_temporary: false,
        }
    }

    #[test]
    fn blocks_of_removed_or_demoted_validators_do_not_count() {
        let seat = |one: MemberRecord| Validator { node: one.node, key: one.validator_key, account: one.account };
        let counts = |seats: &[u8]| {
            let validators = ValidatorSet(seats.iter().copied().map(member).map(seat).collect());
            are_still_trusted(&validators, &[1, 2, 3, 4].map(member), &[member(1).account_key])
        };
        assert!(counts(&[1]) && counts(&[1, 2, 3]));
        assert!(!counts(&[5]) && !counts(&[1, 2, 5]) && !counts(&[1, 2, 4]));
        assert!(!counts(&[2]), "an only validator must still be an operator");
    }

    #[test]
    fn recoveries_of_a_peer_are_limited_by_size() {
        let point = |blocks: usize| BranchPoint {
            recovery: Hash::ZERO,
            round: Round(1),
            signer: member(1).account_key,
            is_by_operator: false,
            operators: vec![member(2).account_key; 16],
            is_forced: false,
            base: Height(1),
            last: Height(1),
            kept: vec![Hash::ZERO; blocks],
            replaced: vec![NodeId(2), NodeId(3)],
        };
        assert!(may_hold(&vec![point(64); RECOVERIES_MAX]));
        assert!(!may_hold(&vec![point(10_000); 16]));
    }
}
