//! Fetches the validator-set changes that lead to the signers of a snapshot.

use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_p2p::{Control, PeerId};
use parking_lot::Mutex;

use super::snapshot_sync::SnapshotSyncError;
use super::{snapshot_trust, validator_set_proof};
use crate::handle::LedgerHandle;

/// Fetches and verifies the validator-set changes after `followed` from `peer`. Returns the
/// resulting validator set and any changes not yet stored.
///
/// Changes arrive in pages. To bound memory use, each page is stored as soon as a later page
/// confirms it.
pub(crate) async fn follow_set_changes(
    ledger: &LedgerHandle,
    control: &Control,
    peer: PeerId,
    followed: &Mutex<Option<Authority>>,
) -> Result<(Authority, Vec<ValidatorSetChange>), SnapshotSyncError> {
    let known = followed.lock().clone();
    let mut authority = match known {
        Some(known) => known,
        None => ledger
            .reader()
            .current_authority()
            .map_err(|error| SnapshotSyncError::Storage(error.to_string()))?,
    };
    check_source(ledger, peer, [authority.validators()])?;

    let mut unstored = Vec::new();
    while let Some(proof) = validator_set_proof::ask(control, peer, authority.place()).await {
        let next = proof.verify(authority.clone())?;
        check_source(
            ledger,
            peer,
            proof
                .validator_set_changes
                .iter()
                .map(ValidatorSetChange::validators),
        )?;
        if !proof
            .validator_set_changes
            .iter()
            .all(|change| ledger.trust().branch().admits(change))
        {
            return Err(SnapshotSyncError::OtherBranch);
        }
        let contradicts = ledger.reader().read(|state| proof.contradicts(state));
        if contradicts.map_err(|error| SnapshotSyncError::Storage(error.to_string()))? {
            return Err(SnapshotSyncError::Recovery);
        }
        if let Some(checkpoint) = ledger.trust().checkpoint() {
            checkpoint.check_validators(authority.place().0, authority.validators())?;
            for handover in &proof.validator_set_changes {
                checkpoint.check_validators(handover.leads_to().0, handover.validators())?;
            }
        }

        if proof.certificate.is_some() {
            unstored.extend(proof.validator_set_changes);
            return Ok((next, unstored));
        }
        if next.place() <= authority.place() {
            return Err(SnapshotSyncError::Peer(
                "the validator-set proof is incomplete but contains no new changes".to_owned(),
            ));
        }

        ledger
            .reader()
            .store()
            .store_set_changes(&unstored)
            .map_err(|error| SnapshotSyncError::Storage(error.to_string()))?;
        let mut followed = followed.lock();
        if followed
            .as_ref()
            .is_none_or(|known| known.place() < authority.place())
        {
            *followed = Some(authority);
        }

        authority = next;
        unstored = proof.validator_set_changes;
    }
    Ok((authority, unstored))
}

/// Fails unless `peer` is a trusted source for data signed by each of these validator `sets`.
fn check_source<'a>(
    ledger: &LedgerHandle,
    peer: PeerId,
    sets: impl IntoIterator<Item = &'a ValidatorSet>,
) -> Result<(), SnapshotSyncError> {
    if snapshot_trust::may_relay(ledger, peer, sets) {
        Ok(())
    } else {
        Err(SnapshotSyncError::UnknownSource)
    }
}
