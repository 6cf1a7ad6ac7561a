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

    let mut last = Vec::new();
    while let Some(shown) = validator_set_proof::ask(control, peer, authority.place()).await {
        let next = shown.verify(authority.clone())?;
        check_source(
            ledger,
            peer,
            shown
                .validator_set_changes
                .iter()
                .map(ValidatorSetChange::validators),
        )?;
        if !shown
            .validator_set_changes
            .iter()
            .all(|change| ledger.trust().branch().admits(change))
        {
            return Err(SnapshotSyncError::OtherBranch);
        }
        let contradicts = ledger.reader().read(|state| shown.contradicts(state));
        if contradicts.map_err(|error| SnapshotSyncError::Storage(error.to_string()))? {
            return Err(SnapshotSyncError::Recovery);
        }
        if let Some(checkpoint) = ledger.trust().checkpoint() {
            checkpoint.check_validators(authority.place().0, authority.validators())?;
            for handover in &shown.validator_set_changes {
                checkpoint.check_validators(handover.leads_to().0, handover.validators())?;
            }
        }

        if shown.certificate.is_some() {
            last.extend(shown.validator_set_changes);
            return Ok((next, last));
        }
        if next.place() <= authority.place() {
            return Err(SnapshotSyncError::Peer(
                "the validator-set proof is incomplete but contains no new changes".to_owned(),
            ));
        }

        ledger
            .reader()
            .store()
            .store_set_changes(&last)
            .map_err(|error| SnapshotSyncError::Storage(error.to_string()))?;
        let mut followed = followed.lock();
        if followed
            .as_ref()
            .is_none_or(|known| known.place() < authority.place())
        {
            *followed = Some(authority);
        }

        authority = next;
        last = shown.validator_set_changes;
    }
    Ok((authority, last))
}

/// Fails unless this node may take from `peer` what each of these validator `sets` has signed.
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
