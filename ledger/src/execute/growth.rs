//! Measures the state growth of transactions and scheduled actions, and applies the
//! [state fee](crate::state_fee) rules.
//!
//! The measurement compares records before and after, so it covers every operation and every record
//! type.

use crate::features::escrow::MandateRecord;
use crate::features::governance::Proposal;
use crate::features::governance::streams::StreamRecord;
use crate::features::topology::sponsorship;
use crate::operation::Operation;
use crate::parameters::Parameter;
use crate::records::Account;
use crate::rejection::Rejection;
use crate::state::{ChangeSet, StateError, keyspace};
use crate::state_fee::{Growth, RECORD_OVERHEAD_BYTES, StateExcess, WEIGHT_ENTRY_BYTES};
use crate::transaction::{SignedTransaction, Transaction};
use crate::types::Uftns;
use crate::working::{ExecError, WorkingState};

/// The key prefixes of the records that the ledger deletes by a deadline. Any other record counts
/// as permanent.
const TEMPORARY: [&[u8]; 5] = [
    &[keyspace::ESCROWS],
    keyspace::DUE,
    MandateRecord::PREFIX,
    StreamRecord::PREFIX,
    Proposal::UNSETTLED,
];

/// Returns the daily allowance, or `None` if state is free.
fn allowance_bytes(working: &WorkingState<'_>) -> Option<u64> {
    let bytes = working.parameter(Parameter::StateGrowthPerDay);
    (bytes > 0 && working.kind().is_work_paid()).then_some(bytes)
}

fn excess(working: &WorkingState<'_>, allowance_bytes: u64) -> Result<StateExcess, StateError> {
    let stored: StateExcess = working.read(StateExcess::KEY)?.unwrap_or_default();
    Ok(stored.drained(working.now, allowance_bytes))
}

/// The price of some growth.
pub(super) struct Quote {
    pub(super) fee: Uftns,
    /// The excess after the growth, or `None` if it does not change.
    excess: Option<StateExcess>,
}

impl Quote {
    /// Prices growth that `tx` causes. Rejects it if a validator sponsors it and the allowance is
    /// used up.
    pub(super) fn of(
        working: &WorkingState<'_>,
        tx: &Transaction,
        growth: Growth,
    ) -> Result<Self, ExecError> {
        let Some(allowance_bytes) =
            allowance_bytes(working).filter(|_| growth != Growth::default())
        else {
            return Ok(Self {
                fee: Uftns::ZERO,
                excess: None,
            });
        };

        let before = excess(working, allowance_bytes)?;
        if tx
            .sponsor
            .is_some_and(|sponsor| sponsorship::is_validator(working, &sponsor))
        {
            let full = Rejection::SponsoredStateFull {
                bytes_per_day: allowance_bytes.div_euclid(2),
            };
            let after = before.with_sponsored(growth, allowance_bytes).ok_or(full)?;
            return Ok(Self {
                fee: Uftns::ZERO,
                excess: Some(after),
            });
        }

        let (after, fee) = before.with_priced(growth, allowance_bytes);
        Ok(Self {
            fee,
            excess: Some(after),
        })
    }

    /// Prices the uncommitted changes of an operation that has succeeded. The operation's scheduled
    /// actions in later blocks are not priced: any that an arbitrary account can cause fits within
    /// the overhead of the records that it replaces.
    pub(super) fn of_operation(
        working: &WorkingState<'_>,
        tx: &Transaction,
    ) -> Result<Self, ExecError> {
        if allowance_bytes(working).is_none() {
            return Self::of(working, tx, Growth::default());
        }
        let records = of_records(working.uncommitted_records(), |key| {
            working.get_committed(key)
        })?;
        let growth = records.plus(working.uncommitted_account_growth());
        let quote = Self::of(working, tx, growth)?;
        Ok(if is_exempt(&tx.op) {
            Self {
                fee: Uftns::ZERO,
                ..quote
            }
        } else {
            quote
        })
    }

    /// Adds the growth to the excess.
    pub(super) fn count(&self, working: &mut WorkingState<'_>) {
        if let Some(excess) = &self.excess {
            working.write(StateExcess::KEY.to_vec(), excess);
        }
    }
}

/// Returns whether a successful operation is exempt from the state fee. Emergency measures are
/// exempt, because a price must not delay them and an arbitrary account cannot trigger them. The
/// faucet has its own daily cap.
const fn is_exempt(op: &Operation) -> bool {
    op.needs_operators()
        || matches!(
            op,
            Operation::EnactProposal(_)
                | Operation::CancelProposal(_)
                | Operation::ProveEquivocation(_)
        )
        || matches!(op, Operation::ClaimFaucet(_))
}

/// Returns what a transaction adds even if its operation is rejected: the sender's account and
/// keys, and an entry in the voting-weight history of the account that pays `fee`.
pub(super) fn of_envelope(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
    fee: Uftns,
) -> Result<Growth, StateError> {
    if allowance_bytes(working).is_none() || signed.tx.op.needs_operators() {
        return Ok(Growth::default());
    }

    let tx = &signed.tx;
    let sender = working.peek_account(&tx.account)?;
    let mut growth = Growth::default();
    if sender
        .as_ref()
        .is_none_or(|account| account.policy.is_none())
    {
        let after = Account {
            policy: signed.policy.clone(),
            ..sender.as_deref().cloned().unwrap_or_default()
        };
        growth = Growth::of_account(Some(&after)).minus(Growth::of_account(sender.as_deref()));
    }

    if working.globals().snapshots.is_some() && !fee.is_zero() {
        let mut payer = working
            .account(&tx.sponsor.unwrap_or(tx.account))?
            .unwrap_or_default();
        let entries = payer.checkpoints.len();
        working.save_voting_weight(&mut payer);
        if payer.checkpoints.len() > entries {
            growth = growth.plus(Growth::temporary(WEIGHT_ENTRY_BYTES));
        }
    }
    Ok(growth)
}

/// Adds the changes that precede a block's transactions to the excess. Most of them are deletions,
/// which make room.
pub(super) fn count_scheduled(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let Some(allowance_bytes) = allowance_bytes(working) else {
        return Ok(());
    };
    let records = of_records(working.committed_records(), |key| working.base().get(key))?;
    let growth = records.plus(working.committed_account_growth());
    if growth != Growth::default() {
        let (after, _) = excess(working, allowance_bytes)?.with_priced(growth, allowance_bytes);
        working.write(StateExcess::KEY.to_vec(), &after);
        working.commit();
    }
    Ok(())
}

fn of_records(
    changes: &ChangeSet,
    before: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, StateError>,
) -> Result<Growth, StateError> {
    let mut growth = Growth::default();
    for (key, after) in changes {
        growth = growth
            .plus(size(key, after.as_deref()))
            .minus(size(key, before(key)?.as_deref()));
    }
    Ok(growth)
}

fn size(key: &[u8], value: Option<&[u8]>) -> Growth {
    let Some(value) = value else {
        return Growth::default();
    };
    let bytes = RECORD_OVERHEAD_BYTES.saturating_add(key.len().saturating_add(value.len()) as u64);
    if TEMPORARY.iter().any(|prefix| key.starts_with(prefix)) {
        Growth::temporary(bytes)
    } else {
        Growth::permanent(bytes)
    }
}
