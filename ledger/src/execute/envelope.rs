//! What every transaction goes through before and after its operation.

use std::borrow::Cow;

use crate::block::{MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use crate::features::freeze::FreezeRecord;
use crate::features::grants;
use crate::key_policy::KeyPolicy;
use crate::operation::Operation;
use crate::operators::Operators;
use crate::outcome::Outcome;
use crate::records::Account;
use crate::rejection::{Rejection, Severity, within};
use crate::signing::{ChainContext, KeyedSignature};
use crate::state::StateError;
use crate::transaction::{MAX_SIGNATURES, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_WEIGHT, SignedTransaction};
use crate::types::{AccountId, Scope, TxId, Uftns};
use crate::working::{Call, Stop, Working};

const _: () = assert!(MAX_TRANSACTIONS <= u32::MAX as usize, "positions fit their proofs");
const _: () = assert!(MAX_TRANSACTION_WEIGHT <= MAX_BLOCK_WEIGHT, "every transaction fits a block");

/// Carries out one transaction, keeping or forgetting what its operation did.
pub(crate) fn run(working: &mut Working<'_>, signed: &SignedTransaction, id: TxId) -> Result<Outcome, StateError> {
    let rejected = |fee, rejection| Outcome::Rejected { fee, rejection };
    working.begin(&signed.tx.account)?;
    match authorize(working, signed) {
        Ok(()) => {}
        Err(Stop::State(error)) => return Err(error),
        Err(Stop::Rejected(rejection)) => return Ok(rejected(Uftns::ZERO, rejection)),
    }
    let (fee, refused) = match charge(working, signed) {
        Ok(charged) => charged,
        Err(Stop::State(error)) => return Err(error),
        Err(Stop::Rejected(rejection)) => (Uftns::ZERO, Some(rejection)),
    };
    working.commit();
    if let Some(rejection) = refused {
        return Ok(rejected(fee, rejection));
    }
    let call = Call { account: signed.tx.account, id, sponsor: signed.tx.sponsor, signatures: &signed.signatures };
    let result = not_frozen(working, &signed.tx.op).and_then(|()| signed.tx.op.apply(working, &call));
    match result {
        Ok(effect) => {
            working.commit();
            Ok(Outcome::Executed { fee, effect })
        }
        Err(Stop::Rejected(rejection)) => {
            working.abort();
            // Only the checks before the charge may give a milder verdict.
            debug_assert_eq!(rejection.severity(), Severity::Charged);
            Ok(rejected(fee, rejection))
        }
        Err(Stop::State(error)) => Err(error),
    }
}

/// Limits that hold whatever the state is, for a transaction of so many bytes.
pub(crate) fn check_size(signed: &SignedTransaction, bytes: usize) -> Result<(), Rejection> {
    for list in [&signed.signatures, &signed.sponsor_signatures] {
        if list.len() > MAX_SIGNATURES {
            return Err(Rejection::TooManySignatures { found: list.len() as u64, max: MAX_SIGNATURES as u64 });
        }
    }
    if bytes > MAX_TRANSACTION_BYTES {
        return Err(Rejection::TooLarge { bytes: bytes as u64, max: MAX_TRANSACTION_BYTES as u64 });
    }
    within("weight", signed.tx.weight(), 0, MAX_TRANSACTION_WEIGHT)
}

/// What needs no state but the chain's name; the size was checked before.
fn check_stateless(signed: &SignedTransaction, context: &ChainContext) -> Result<(), Rejection> {
    let tx = &signed.tx;
    if tx.context() != *context {
        return Err(Rejection::WrongChain { found: tx.chain, expected: context.chain });
    }
    for list in [&signed.signatures, &signed.sponsor_signatures] {
        for (before, after) in list.iter().zip(list.iter().skip(1)) {
            if before.key >= after.key {
                return Err(Rejection::SignatureOrder(after.key));
            }
        }
    }
    if (tx.sponsor.is_some() && !tx.op.is_sponsorable())
        || (tx.sponsor.is_none() && !signed.sponsor_signatures.is_empty())
    {
        return Err(Rejection::SponsorNotAllowed(tx.op.name().into()));
    }
    Ok(())
}

/// Whether the right keys signed and the transaction is next in line. The signatures themselves were checked before.
pub(crate) fn authorize(working: &Working<'_>, signed: &SignedTransaction) -> Result<(), Stop> {
    check_stateless(signed, &working.chain.context)?;
    let tx = &signed.tx;
    let account = working.look(&tx.account)?;
    let operators = tx.op.needs_operators().then_some(&working.chain.operators);
    check_keys(&tx.account, account.as_deref(), signed.policy.as_ref(), &signed.signatures, operators)?;
    let mut payer_exists = account.is_some();
    if let Some(sponsor) = &tx.sponsor {
        let record = working.look(sponsor)?;
        payer_exists = record.is_some();
        check_keys(sponsor, record.as_deref(), None, &signed.sponsor_signatures, None)?;
    }
    if working.now > tx.valid_until {
        return Err(Rejection::Expired { valid_until: tx.valid_until, time: working.now }.into());
    }
    if !payer_exists {
        return Err(tx.sponsor.map_or(Rejection::UnknownAccount(tx.account), Rejection::UnknownSponsor).into());
    }
    let (found, expected) = (tx.nonce, account.map_or(0, |account| account.nonce));
    match found.cmp(&expected) {
        std::cmp::Ordering::Less => Err(Rejection::Replayed { found, expected }.into()),
        std::cmp::Ordering::Greater => Err(Rejection::NonceAhead { found, expected }.into()),
        std::cmp::Ordering::Equal => Ok(()),
    }
}

/// The policy of an account: as known, as revealed, or that of the one key its identifier follows from.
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
        return (policy.is_well_formed() && policy.account() == *id).then_some(Cow::Borrowed(policy));
    }
    let mut single = signatures.iter().map(|keyed| KeyPolicy::single(keyed.key));
    single.find(|policy| policy.account() == *id).map(Cow::Owned)
}

fn check_keys(
    id: &AccountId,
    account: Option<&Account>,
    revealed: Option<&KeyPolicy>,
    signatures: &[KeyedSignature],
    operators: Option<&Operators>,
) -> Result<(), Rejection> {
    let policy = policy_of(id, account, revealed, signatures).ok_or(Rejection::UnknownPolicy(*id))?;
    // Keys stand in strictly ascending order, so that none counts twice.
    let mut own = 0_u64;
    for keyed in signatures {
        if policy.contains(&keyed.key) {
            own = own.saturating_add(1);
        } else if !operators.is_some_and(|operators| operators.keys.contains(&keyed.key)) {
            return Err(Rejection::StrangerKey { key: keyed.key, account: *id });
        }
    }
    let threshold = u64::from(policy.threshold);
    if own < threshold {
        return Err(Rejection::BelowThreshold { account: *id, found: own, threshold });
    }
    Ok(())
}

/// Takes nonce and fee; tells what was paid and whether the operation may go on.
fn charge(working: &mut Working<'_>, signed: &SignedTransaction) -> Result<(Uftns, Option<Rejection>), Stop> {
    let tx = &signed.tx;
    let account = working.account_for_good(&tx.account)?;
    if account.policy.is_none() {
        account.policy = policy_of(&tx.account, None, signed.policy.as_ref(), &signed.signatures).map(Cow::into_owned);
    }
    account.nonce = account.nonce.saturating_add(1);

    let own = account.balance;
    let (payer, balance) = match tx.sponsor {
        Some(sponsor) => (sponsor, balance_of(working, &sponsor)?),
        None => (tx.account, own),
    };
    let fee = fee_of(working, signed);
    let funds = with_grant(working, signed, fee, balance)?;
    let refused = refuse_fee(fee, tx.fee_limit, funds).err();
    // Whoever sets the limit too low or owns too little pays what there is: work was done to find out.
    let paid = fee.min(tx.fee_limit).min(funds);
    working.take_fee(&payer, paid.min(balance))?;
    grants::take_fee(working, &payer, Uftns(paid.0.saturating_sub(balance.0)))?;
    Ok((paid, refused))
}

fn fee_of(working: &Working<'_>, signed: &SignedTransaction) -> Uftns {
    working.chain.base_fee.fee(signed.tx.weight())
}

fn balance_of(working: &Working<'_>, id: &AccountId) -> Result<Uftns, StateError> {
    Ok(working.look(id)?.map_or(Uftns::ZERO, |account| account.balance))
}

/// What there is for a fee: where the balance falls short, also the account's grant. A sponsor's does not count, or it could be sold.
fn with_grant(
    working: &Working<'_>,
    signed: &SignedTransaction,
    fee: Uftns,
    balance: Uftns,
) -> Result<Uftns, StateError> {
    if fee <= balance || signed.tx.sponsor.is_some() {
        return Ok(balance);
    }
    Ok(Uftns(balance.0.saturating_add(grants::left(working, &signed.tx.account)?.0)))
}

/// What it costs and what its payer has, where the fee is within its limit and can be paid.
pub(crate) fn check_fee(working: &Working<'_>, signed: &SignedTransaction) -> Result<(Uftns, Uftns), Stop> {
    let tx = &signed.tx;
    let (fee, balance) = (fee_of(working, signed), balance_of(working, &tx.sponsor.unwrap_or(tx.account))?);
    let funds = with_grant(working, signed, fee, balance)?;
    refuse_fee(fee, tx.fee_limit, funds)?;
    Ok((fee, funds))
}

fn refuse_fee(fee: Uftns, limit: Uftns, balance: Uftns) -> Result<(), Rejection> {
    if fee > limit {
        return Err(Rejection::FeeLimit { fee, limit });
    }
    if fee > balance { Err(Rejection::FeeUnaffordable { fee, balance }) } else { Ok(()) }
}

/// Whether it passes although everything may be frozen.
pub(crate) fn not_frozen(working: &Working<'_>, op: &Operation) -> Result<(), Stop> {
    if op.passes_global_freeze() || working.globals().frozen_since.is_none() {
        return Ok(());
    }
    let freeze: crate::features::freeze::FreezeRecord = working.must_read(&FreezeRecord::key(&Scope::Global))?;
    Err(Rejection::Frozen { scope: Scope::Global, until: freeze.until }.into())
}
