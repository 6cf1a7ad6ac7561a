//! Client for validator-set proof requests.

use mesh30k_chain_core::ValidatorSetProof;
use mesh30k_ledger::types::{Epoch, Round};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;

use crate::wire::GetSetChanges;

/// Requests the validator-set changes after an epoch and round from `peer`, without verifying them.
/// Returns `None` if the peer does not respond or has no proof.
pub(crate) async fn ask(
    control: &Control,
    peer: PeerId,
    after: (Epoch, Round),
) -> Option<ValidatorSetProof> {
    let (epoch, round) = after;
    let proof = call(control, peer, GetSetChanges { epoch, round })
        .await
        .inspect_err(|error| tracing::debug!(%peer, %error, "validator-set proof request failed"))
        .ok()??;
    Some(changes_after(proof, after))
}

/// Returns a proof without the changes up to `after`. Verification skips those, so a forged one
/// could otherwise be stored in place of the real one.
fn changes_after(mut proof: ValidatorSetProof, after: (Epoch, Round)) -> ValidatorSetProof {
    proof
        .validator_set_changes
        .retain(|change| change.leads_to() > after);
    proof
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::finality::{Certificate, Header, Phase, ValidatorSet};
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Hash, Height, NodeId, TimeMs};
    use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};

    use super::*;

    /// Returns an unsigned change that ends `epoch`.
    fn change(epoch: Epoch) -> ValidatorSetChange {
        let chain = ChainId::new("test").unwrap();
        let header = Header {
            chain,
            epoch,
            round: Round(0),
            height: Height(1),
            parent: Hash::ZERO,
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: Hash::ZERO,
            time: TimeMs(1),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        let certificate = Certificate {
            phase: Phase::First,
            context: ChainContext {
                chain,
                genesis: Hash::ZERO,
            },
            epoch,
            round: header.round,
            height: header.height,
            block: header.id(),
            parent: header.parent,
            commitment: Hash::ZERO,
            lock: None,
            signatures: Vec::new(),
        };
        ValidatorSetChange::Voted(VotedSetChange {
            header,
            certificate,
            validators: ValidatorSet::default(),
        })
    }

    #[test]
    fn changes_that_verification_would_skip_are_dropped() {
        let validator_set_changes = vec![change(Epoch(0)), change(Epoch(1)), change(Epoch(2))];
        let sent = ValidatorSetProof {
            validator_set_changes,
            certificate: None,
        };
        let received = changes_after(sent, (Epoch(2), Round(0)));
        assert_eq!(received.validator_set_changes, [change(Epoch(2))]);
    }
}
