//! Repeats the removals, and the revocations of invitations, that a lost fork or a restore has
//! undone.
//!
//! A transaction cannot be replayed on another branch, because its nonce and expiry no longer fit.
//! Each operator of the abandoned side therefore signs the removal again, if its first signer is
//! still an operator on the accepted branch.
//!
//! A recovery revokes all open invitations, so a fork can revive one only if the accepted branch
//! has no recovery. The operators of the abandoned side then revoke all that are open, because the
//! ledger does not record their age.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::Branch;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::{Operation, RemoveMember, RevokeInvitation};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_runtime::losses;

use super::service::RecoverError;
use crate::handle::LedgerHandle;
use crate::health::stall_diagnostics::NO_PROGRESS_MS;
use crate::recovery::branch_store::{BranchRecord, Removal};

/// Timeout for each submission. Without it, validators that censor a transaction could block
/// `mesh30k node recover`, which runs in the same task.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the removals on this node's ledger, before the node switches from the branch `own` to
/// `accepted`. Blocks.
pub(super) fn collect(
    ledger: &LedgerHandle,
    own: &Branch,
    accepted: &Branch,
) -> Result<Vec<Removal>, RecoverError> {
    let removed = ledger.reader().read(query::removed_members)?;
    if removed.is_empty() {
        return Ok(Vec::new());
    }

    let shared = own.shared_with(accepted);
    let fork = own
        .0
        .get(shared)
        .into_iter()
        .chain(accepted.0.get(shared))
        .map(|point| point.base)
        .min();
    let signers = match fork {
        Some(fork) => signers_after(ledger, fork)?,
        None => BTreeMap::new(),
    };

    let mut removals = Vec::new();
    for transport_key in removed {
        let gone = ledger
            .reader()
            .read(|state| query::removed_node(state, &transport_key))?;
        let leaving = ledger
            .reader()
            .read(|state| query::node_of_transport(state, &transport_key))?;
        let signer = gone
            .or(leaving)
            .and_then(|node| signers.get(&node).copied());
        removals.push(Removal {
            transport_key,
            signer,
        });
    }
    Ok(removals)
}

/// Returns the key that removed each member after block `fork`. Pruning keeps at least this node's
/// own removals.
fn signers_after(
    ledger: &LedgerHandle,
    fork: Height,
) -> Result<BTreeMap<NodeId, PublicKey>, RecoverError> {
    let mut signers = BTreeMap::new();
    for height in fork.next().0..=ledger.reader().read(query::tip)?.height.0 {
        for (signed, outcome) in ledger.reader().store().executed_in(Height(height))? {
            if let Operation::RemoveMember(removal) = &signed.tx.op
                && let [signature] = signed.signatures.as_slice()
                && outcome.is_executed()
            {
                signers.insert(removal.node, signature.key);
            }
        }
    }
    Ok(signers)
}

/// Makes [`settle`] remove the members that were not kept at a restore. Call it when this node
/// continues the chain alone.
pub(crate) fn remove_refused_members(ledger: &LedgerHandle) -> Result<(), StateError> {
    let mut removals = Vec::new();
    for member in ledger.reader().refused_members()? {
        let node = ledger
            .reader()
            .read(|state| query::node(state, member.node))?;
        removals.extend(node.map(|node| Removal {
            transport_key: node.transport_key,
            signer: Some(ledger.wallet().account_key()),
        }));
    }

    ledger
        .trust()
        .branch()
        .update(|record| record.removed.extend(removals));
    Ok(())
}

/// Repeats the undone revocations, and repeats or reports each undone removal, once this node has
/// caught up with the accepted branch. It then also forgets the members of the abandoned ledger.
pub(super) async fn settle(ledger: &LedgerHandle) -> Result<(), RecoverError> {
    let BranchRecord {
        removed,
        undone_recovery_base,
        ..
    } = ledger.trust().branch().record();
    let tip = ledger.reader().read(query::tip)?;
    let is_current = tip.height > Height(0) && ledger.reader().block_age_ms() < NO_PROGRESS_MS;
    if !is_current || ledger.trust().branch().has_ended(tip.round) {
        return Ok(());
    }

    ledger.trust().branch().update(BranchRecord::on_caught_up);
    if undone_recovery_base.is_some_and(|base| tip.height >= base) {
        revoke_invitations(ledger).await?;
    }
    if removed.is_empty() {
        return Ok(());
    }

    let is_operator = ledger
        .reader()
        .is_operator(&ledger.control().local_peer_id())?;
    // Judge all removals first, because one of them may remove the signer of another.
    let operators = ledger.reader().read(query::operators)?.keys;
    for member in ledger
        .reader()
        .read(query::members)?
        .into_iter()
        .filter(|member| !member.is_leaving)
    {
        let Some(node) = ledger
            .reader()
            .read(|state| query::node(state, member.node))?
        else {
            continue;
        };
        let Some(removal) = removed
            .iter()
            .find(|removal| removal.transport_key == node.transport_key)
        else {
            continue;
        };

        if is_operator
            && removal
                .signer
                .is_some_and(|signer| operators.contains(&signer))
        {
            let operation = Operation::RemoveMember(RemoveMember { node: member.node });
            let wallet = ledger.wallet();
            let executed =
                tokio::time::timeout(SUBMIT_TIMEOUT, wallet.execute(operation, |_| {})).await;
            if !matches!(executed, Ok(Ok(_))) {
                tracing::warn!(rate_limited = true, node = %member.node, "cannot repeat a removal yet; will retry");
                return Ok(());
            }
        }

        if ledger
            .reader()
            .read(|state| query::member(state, member.node))?
            .is_some_and(|member| !member.is_leaving)
        {
            let name = member.name;
            let loss = format!(
                "a fork undid the removal of {name}. If it is still a member, run \
                 `mesh30k mesh member remove {name}` on an operator"
            );
            tokio::task::block_in_place(|| losses::record(ledger.disk().path(), &loss));
        }

        ledger.trust().branch().update(|record| {
            record
                .removed
                .retain(|other| other.transport_key != node.transport_key)
        });
    }

    ledger
        .trust()
        .branch()
        .update(|record| record.removed.clear());
    Ok(())
}

/// Revokes the open invitations if this node is an operator. If one of them stays open, the next
/// call tries again.
async fn revoke_invitations(ledger: &LedgerHandle) -> Result<(), StateError> {
    let wallet = ledger.wallet();
    // Read the state and not the roster, which is updated slightly later.
    let operators = ledger.reader().read(query::operators)?.keys;
    let members = ledger.reader().read(query::members)?;
    if members
        .iter()
        .any(|member| member.account == wallet.account() && operators.contains(&member.account_key))
    {
        let open = ledger.reader().read(open_invitations)?;
        let mut revocations = Vec::new();
        for key in &open {
            revocations.push(wallet.execute(
                Operation::RevokeInvitation(RevokeInvitation { key: *key }),
                |_| {},
            ));
        }

        // Ignore the outcomes and check the state below, because another operator may have revoked
        // an invitation first.
        tokio::time::timeout(SUBMIT_TIMEOUT, join_all(revocations))
            .await
            .ok();

        if ledger
            .reader()
            .read(open_invitations)?
            .iter()
            .any(|key| open.contains(key))
        {
            tracing::warn!(
                rate_limited = true,
                "cannot revoke the invitations after a lost fork yet; will retry"
            );
            return Ok(());
        }
        tracing::warn!(
            count = open.len(),
            "a fork undid a recovery, so this node revoked the open invitations"
        );
    }

    ledger
        .trust()
        .branch()
        .update(|record| record.undone_recovery_base = None);
    Ok(())
}

/// Returns the invitations that have uses left. Includes expired ones, so that the result does not
/// depend on a clock.
fn open_invitations(state: &dyn StateRead) -> Result<Vec<PublicKey>, StateError> {
    let invitations = query::invitations(state)?;
    Ok(invitations
        .iter()
        .filter(|invitation| invitation.uses_left > 0)
        .map(|invitation| invitation.key)
        .collect())
}
