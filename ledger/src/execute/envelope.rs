//! Checks and charges common to all transactions: authorisation, nonce and fee.

use std::borrow::Cow;

use super::growth::{self, Quote};
use crate::block::{MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use crate::features::freeze::highest_command_nonce;
use crate::features::governance::ProposalKind;
use crate::features::{grants, upgrades};
use crate::key_policy::KeyPolicy;
use crate::movement::Reason;
use crate::operation::{Effect, Operation};
use crate::operators::Operators;
use crate::outcome::Outcome;
use crate::records::Account;
use crate::rejection::{Rejection, Severity};
use crate::signing::KeyedSignature;
use crate::state::StateError;
use crate::state_fee::Growth;
use crate::transaction::{MAX_TRANSACTION_WEIGHT, SignedTransaction, check_stateless};
use crate::types::{AccountId, Scope, TxId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

const _: () = assert!(
    MAX_TRANSACTIONS <= u32::MAX as usize,
    "transaction indices must fit the u32 in proofs"
);
const _: () = assert!(
    MAX_TRANSACTION_WEIGHT <= MAX_BLOCK_WEIGHT,
    "the heaviest transaction must fit in a block"
);

/// Executes one transaction, then commits or rolls back the changes of its operation.
pub(crate) fn run(
    working: &mut WorkingState<'_>,
    signed: &SignedTransaction,
    id: TxId,
) -> Result<Outcome, StateError> {
    let rejected = |fee, rejection| Outcome::Rejected { fee, rejection };
    working.begin(&signed.tx.account)?;

    // A transaction that fails authorisation changes nothing and pays nothing.
    match authorize(working, signed) {
        Ok(()) => {}
        Err(ExecError::State(error)) => return Err(error),
        Err(ExecError::Rejected(rejection)) => return Ok(rejected(Uftns::ZERO, rejection)),
    }

    // Commit the fee and the nonce first, so that they stay even if the operation is rejected.
    let full_fee = fee_of(working, signed)?;
    let envelope_growth = growth::of_envelope(working, signed, full_fee)?;
    let (mut fee, refused) = match charge(working, signed, full_fee) {
        Ok(charged) => charged,
        Err(ExecError::State(error)) => return Err(error),
        Err(ExecError::Rejected(rejection)) => (Uftns::ZERO, Some(rejection)),
    };
    working.commit();
    if let Some(rejection) = refused {
        return Ok(rejected(fee, rejection));
    }

    match apply(working, signed, id, envelope_growth, &mut fee) {
        Ok(effect) => {
            working.commit();
            Ok(Outcome::Executed { fee, effect })
        }
        Err(ExecError::Rejected(rejection)) => {
            working.abort();
            // The fee has been paid, so the rejection must have severity `Charged`. Other
            // severities come only from the checks above.
            debug_assert_eq!(rejection.severity(), Severity::Charged);
            Ok(rejected(fee, rejection))
        }
        Err(ExecError::State(error)) => Err(error),
    }
}

/// Applies the operation, and adds the state fees to `paid`. The state fee for the envelope stays
/// paid if the operation is rejected.
fn apply(
    working: &mut WorkingState<'_>,
    signed: &SignedTransaction,
    id: TxId,
    envelope_growth: Growth,
    paid: &mut Uftns,
) -> Result<Effect, ExecError> {
    let tx = &signed.tx;
    let quote = Quote::of(working, tx, envelope_growth)?;
    *paid = charge_state_fee(working, signed, &quote, *paid)?;
    working.commit();

    not_frozen(working, &tx.op)?;
    let call = Call {
        account: tx.account,
        id,
        sponsor: tx.sponsor,
    };
    let effect = tx.op.apply(working, &call)?;
    let quote = Quote::of_operation(working, tx)?;
    *paid = charge_state_fee(working, signed, &quote, *paid)?;
    Ok(effect)
}

/// Burns a state fee, and returns its sum with the fees that the transaction has `paid` so far.
fn charge_state_fee(
    working: &mut WorkingState<'_>,
    signed: &SignedTransaction,
    quote: &Quote,
    paid: Uftns,
) -> Result<Uftns, ExecError> {
    quote.count(working);
    let fee = quote.fee;
    if fee.is_zero() {
        return Ok(paid);
    }

    let tx = &signed.tx;
    let total = paid.saturating_add(fee);
    if total > tx.fee_limit {
        return Err(Rejection::FeeLimit {
            fee: total,
            limit: tx.fee_limit,
        }
        .into());
    }

    let payer = tx.sponsor.unwrap_or(tx.account);
    let balance = balance_of(working, &payer)?;
    let left = with_grant(working, signed, fee, balance)?;
    if fee > left {
        return Err(Rejection::StateFeeUnaffordable { fee, left }.into());
    }

    working.burn(&payer, fee.min(balance), Reason::Fee)?;
    grants::take_fee(working, &payer, fee.saturating_sub(balance))?;
    Ok(total)
}

/// Checks the signing keys, expiry and nonce. Does not verify the signatures themselves.
pub(crate) fn authorize(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
) -> Result<(), ExecError> {
    check_stateless(signed, &working.chain.context)?;
    let tx = &signed.tx;
    let is_command = tx.op.needs_operators();

    // Nodes of an earlier release could not decode a block with these operations.
    if let Operation::Propose(propose) = &tx.op
        && let ProposalKind::Standby(_) = propose.kind
    {
        upgrades::protocol(working)?.must_have(upgrades::STANDBYS)?;
    }
    if let Operation::SetProfile(_) = &tx.op {
        upgrades::protocol(working)?.must_have(upgrades::PROFILES)?;
    }

    if working.kind().is_membership_closed() && !is_command {
        for account in std::iter::once(&tx.account).chain(&tx.sponsor) {
            working.must_be_member(account)?;
        }
    }

    // The sender's keys must have signed, and so must the sponsor's.
    let account = working.peek_account(&tx.account)?;
    if is_command {
        check_operators(&working.chain.operators, &signed.signatures)?;
    } else {
        check_keys(
            &tx.account,
            account.as_deref(),
            signed.policy.as_ref(),
            &signed.signatures,
        )?;
    }
    let mut payer_exists = account.is_some();
    if let Some(sponsor) = &tx.sponsor {
        let record = working.peek_account(sponsor)?;
        payer_exists = record.is_some();
        check_keys(sponsor, record.as_deref(), None, &signed.sponsor_signatures)?;
    }

    if working.now > tx.valid_until {
        return Err(Rejection::Expired {
            valid_until: tx.valid_until,
            time: working.now,
        }
        .into());
    }
    if !payer_exists && !is_command {
        let rejection = match tx.sponsor {
            Some(sponsor) => Rejection::UnknownSponsor(sponsor),
            None => Rejection::UnknownAccount(tx.account),
        };
        return Err(rejection.into());
    }

    let found = tx.nonce;
    let expected = account.map_or(0, |account| account.nonce);
    let highest = if is_command {
        highest_command_nonce(expected, working.now)
    } else {
        expected
    };
    if found < expected {
        return Err(Rejection::Replayed { found, expected }.into());
    }
    if found > highest {
        return Err(Rejection::NonceAhead { found, expected }.into());
    }
    Ok(())
}

/// Returns an account's key policy. Prefers the stored policy, then the policy in the transaction.
/// Otherwise tries a single-key policy for each signer, and returns the one that matches the
/// account id.
fn policy_of<'a>(
    id: &AccountId,
    account: Option<&'a Account>,
    revealed: Option<&'a KeyPolicy>,
    signatures: &[KeyedSignature],
) -> Option<Cow<'a, KeyPolicy>> {
    if let Some(policy) = account.and_then(|account| account.policy.as_ref()) {
        return Some(Cow::Borrowed(policy));
    }
    if let Some(policy) = revealed {
        return (policy.is_well_formed() && policy.account() == *id)
            .then_some(Cow::Borrowed(policy));
    }
    let mut single = signatures.iter().map(|keyed| KeyPolicy::single(keyed.key));
    single
        .find(|policy| policy.account() == *id)
        .map(Cow::Owned)
}

/// Checks that enough current operators have signed. Signatures of former operators are ignored.
fn check_operators(operators: &Operators, signatures: &[KeyedSignature]) -> Result<(), Rejection> {
    let found = signatures
        .iter()
        .filter(|keyed| operators.keys.contains(&keyed.key))
        .count() as u64;
    let threshold = u64::from(operators.threshold);
    if found < threshold {
        return Err(Rejection::NotEnoughOperators { found, threshold });
    }
    Ok(())
}

fn check_keys(
    id: &AccountId,
    account: Option<&Account>,
    revealed: Option<&KeyPolicy>,
    signatures: &[KeyedSignature],
) -> Result<(), Rejection> {
    let policy =
        policy_of(id, account, revealed, signatures).ok_or(Rejection::UnknownPolicy(*id))?;
    if let Some(keyed) = signatures.iter().find(|keyed| !policy.contains(&keyed.key)) {
        return Err(Rejection::UnauthorisedKey {
            key: keyed.key,
            account: *id,
        });
    }

    // Keys are in strictly ascending order, so no key is counted twice.
    let signer_count = signatures.len() as u64;
    let threshold = u64::from(policy.threshold);
    if signer_count < threshold {
        return Err(Rejection::BelowThreshold {
            account: *id,
            found: signer_count,
            threshold,
        });
    }
    Ok(())
}

/// Uses up the nonce and charges the fee. Returns the amount paid, and a rejection if the full
/// fee could not be paid.
fn charge(
    working: &mut WorkingState<'_>,
    signed: &SignedTransaction,
    fee: Uftns,
) -> Result<(Uftns, Option<Rejection>), ExecError> {
    let tx = &signed.tx;
    let account = working.account_mut_no_undo(&tx.account)?;
    if account.policy.is_none() {
        account.policy = policy_of(
            &tx.account,
            None,
            signed.policy.as_ref(),
            &signed.signatures,
        )
        .map(Cow::into_owned);
    }
    account.nonce = tx.nonce.saturating_add(1);

    let sender_balance = account.balance;
    let (payer, balance) = match tx.sponsor {
        Some(sponsor) => (sponsor, balance_of(working, &sponsor)?),
        None => (tx.account, sender_balance),
    };
    let funds = with_grant(working, signed, fee, balance)?;
    let refused = check_fee_payable(fee, tx.fee_limit, funds).err();
    // If the fee limit or the balance is too low, charge a partial fee. Validators have already
    // spent CPU time on the transaction.
    let paid = fee.min(tx.fee_limit).min(funds);
    working.take_fee(&payer, paid.min(balance))?;
    grants::take_fee(working, &payer, Uftns(paid.0.saturating_sub(balance.0)))?;
    Ok((paid, refused))
}

fn fee_of(working: &WorkingState<'_>, signed: &SignedTransaction) -> Result<Uftns, StateError> {
    let op = &signed.tx.op;
    if op.needs_operators() {
        return Ok(Uftns::ZERO);
    }
    // Members start without funds. If they vote for fees, they must still be able to get funds and
    // to govern the mesh.
    if !working.kind().is_work_paid()
        && (op.passes_global_freeze() || matches!(op, Operation::ClaimFaucet(_)))
    {
        return Ok(Uftns::ZERO);
    }
    Ok(working.chain.base_fee.fee(signed.tx.weight()))
}

fn balance_of(working: &WorkingState<'_>, id: &AccountId) -> Result<Uftns, StateError> {
    Ok(working
        .peek_account(id)?
        .map_or(Uftns::ZERO, |account| account.balance))
}

/// Returns the funds available for a fee. Includes the sender's starter grant if the balance is too
/// low. A sponsor's grant is excluded; otherwise the sponsor could sell its grant by paying other
/// accounts' fees.
fn with_grant(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
    fee: Uftns,
    balance: Uftns,
) -> Result<Uftns, StateError> {
    if fee <= balance || signed.tx.sponsor.is_some() {
        return Ok(balance);
    }
    Ok(Uftns(balance.0.saturating_add(
        grants::left(working, &signed.tx.account)?.0,
    )))
}

/// Checks the fee, with the envelope's state fee, against the fee limit and the payer's funds.
/// Returns the fee and those funds.
pub(crate) fn check_fee(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
) -> Result<(Uftns, Uftns), ExecError> {
    let tx = &signed.tx;
    let fee = fee_of(working, signed)?;
    let fee =
        fee.saturating_add(Quote::of(working, tx, growth::of_envelope(working, signed, fee)?)?.fee);
    let balance = balance_of(working, &tx.sponsor.unwrap_or(tx.account))?;
    let funds = with_grant(working, signed, fee, balance)?;
    check_fee_payable(fee, tx.fee_limit, funds)?;
    Ok((fee, funds))
}

fn check_fee_payable(fee: Uftns, limit: Uftns, balance: Uftns) -> Result<(), Rejection> {
    if fee > limit {
        return Err(Rejection::FeeLimit { fee, limit });
    }
    if fee > balance {
        Err(Rejection::FeeUnaffordable { fee, balance })
    } else {
        Ok(())
    }
}

/// Rejects the operation during a global freeze, unless it is exempt.
pub(crate) fn not_frozen(working: &WorkingState<'_>, op: &Operation) -> Result<(), ExecError> {
    if op.passes_global_freeze() || working.globals().frozen_since.is_none() {
        return Ok(());
    }
    working.must_not_be_frozen(Scope::Global)
}
