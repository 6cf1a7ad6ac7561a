//! Fetches and verifies the branch of a peer.

use std::time::Duration;

use mesh30k_chain_core::{Branch, BranchPoint, BranchStatus, PeerBranch};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Epoch, Round};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;

use super::service::RecoverError;
use crate::handle::LedgerHandle;
use crate::sync::validator_set_proof;
use crate::wire::GetBranch;

/// Timeout for all validator-set proofs of one peer.
pub(super) const PROOF_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of recoveries that this node accepts in one peer's branch.
const RECOVERIES_MAX: usize = 1_024;
/// Maximum encoded size of the recoveries that one peer proves. A signer chooses how many blocks
/// its recovery lists.
const RECOVERIES_BYTES_MAX: usize = 4 << 20;
/// How many epochs to go back, in turn, when looking for an epoch that both branches share. Most
/// forks are recent.
const EPOCHS_BACK: [u32; 4] = [0, 4, 64, u32::MAX];

/// Returns what `peer` says about its chain, or `None` if it does not answer.
pub(super) async fn ask_status(control: &Control, peer: PeerId) -> Option<BranchStatus> {
    call(control, peer, GetBranch)
        .await
        .inspect_err(|error| tracing::debug!(%peer, %error, "branch status request failed"))
        .ok()
}

/// Returns the branch that `status` names, or `None` if `peer` does not prove it.
pub(super) async fn fetch(
    ledger: &LedgerHandle,
    peer: PeerId,
    status: BranchStatus,
) -> Result<Option<PeerBranch>, RecoverError> {
    let own = ledger.trust().branch().record().branch;
    let is_operator = crate::is_known_operator(ledger, peer)?;
    if let Some(branch) = own.prefix_with_id(status.branch) {
        return Ok(Some(PeerBranch {
            branch,
            status,
            is_operator,
            extends_own_chain: false,
        }));
    }

    let current_place = own_place(ledger)?;
    let mut starts = vec![ledger.reader().authority(current_place)?];
    for back in EPOCHS_BACK {
        starts.push(
            ledger
                .reader()
                .authority((Epoch(current_place.0.0.saturating_sub(back)), Round(0)))?,
        );
    }
    starts.dedup_by_key(|start| start.place());

    let search = async {
        for start in starts {
            let extends_own_chain = start.place() == current_place;
            let proven = prove(ledger.control(), peer, &own, start).await;
            if let Some(branch) = proven.filter(|branch| branch.id() == status.branch) {
                return Some(PeerBranch {
                    branch,
                    status,
                    is_operator,
                    extends_own_chain,
                });
            }
        }
        None
    };
    Ok(tokio::time::timeout(PROOF_TIMEOUT, search)
        .await
        .ok()
        .flatten())
}

fn own_place(ledger: &LedgerHandle) -> Result<(Epoch, Round), StateError> {
    ledger
        .reader()
        .read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)))
}

/// Verifies the peer's validator-set changes after `authority`, which is a validator set of the
/// branch `own`. Returns the peer's branch.
async fn prove(
    control: &Control,
    peer: PeerId,
    own: &Branch,
    mut authority: Authority,
) -> Option<Branch> {
    let (_, round) = authority.place();
    let mut points: Vec<BranchPoint> = own
        .0
        .iter()
        .filter(|point| point.round <= round)
        .cloned()
        .collect();
    let own_count = points.len();

    while points.len() <= RECOVERIES_MAX {
        let start_place = authority.place();
        let proof = validator_set_proof::ask(control, peer, start_place).await?;
        authority = proof.verify(authority).ok()?;

        let verified = proof
            .validator_set_changes
            .iter()
            .skip_while(|change| change.leads_to() <= start_place);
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

        if proof.certificate.is_some() {
            return Some(Branch(points));
        }
        if authority.place() == start_place {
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
    use mesh30k_ledger::types::{Hash, Height, NodeId};

    use super::*;

    #[test]
    fn recoveries_of_a_peer_are_limited_by_size() {
        let point = |blocks: usize| BranchPoint {
            recovery: Hash::ZERO,
            round: Round(1),
            operator: None,
            base: Height(1),
            last: Height(1),
            kept: vec![Hash::ZERO; blocks],
            replaced: vec![NodeId(2), NodeId(3)],
        };
        assert!(may_hold(&vec![point(64); RECOVERIES_MAX]));
        assert!(!may_hold(&vec![point(10_000); 16]));
    }
}
