//! Transaction validation before execution: mempool admission, dry runs and selection for a block.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use crate::block::{MAX_BLOCK_BYTES, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use crate::execute::{SignatureOracle, begin_block, envelope};
use crate::features::governance::Proposal;
use crate::key_policy::KeyPolicy;
use crate::keys::{PublicKey, Signature};
use crate::operation::{Effect, Operation};
use crate::outcome::Outcome;
use crate::rejection::Rejection;
use crate::signing::KeyedSignature;
use crate::state::{StateError, StateRead};
use crate::transaction::{Digester, Digests, SignedTransaction, Transaction, check_size};
use crate::types::{AccountId, Hash, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// The result of selecting transactions for a block.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    /// Transactions to include, in order.
    pub included: Vec<SignedTransaction>,
    /// Transactions that are invalid for this block. [`Rejection::is_premature`] identifies those
    /// that may become valid later; drop the others.
    pub refused: Vec<(SignedTransaction, Rejection)>,
    /// Valid transactions that did not fit in this block.
    pub left: Vec<SignedTransaction>,
}

/// Bytes reserved for the header and the encoding of the transaction list.
const HEADER_RESERVE_BYTES: usize = 4_096;
/// A vote is urgent only if the voter holds `1 / URGENT_VOTERS_MAX` of all voting power. Otherwise
/// dust accounts could fill every block with urgent votes. A third of the power can fill only a
/// third of a block.
const URGENT_VOTERS_MAX: u64 = MAX_TRANSACTIONS as u64;

/// Checks whether the next block would accept a transaction at time `now`: chain, size, signatures,
/// expiry, account, nonce, global freeze and fee. Returns `Ok(Err(..))` with the reason if it would
/// not.
pub fn check(
    state: &dyn StateRead,
    now: TimeMs,
    signed: &SignedTransaction,
    oracle: &dyn SignatureOracle,
) -> Result<Result<(), Rejection>, StateError> {
    let working = open(state, now)?;
    let digests = signed.digests();
    let verdict = admit(&working, signed, &digests)?;
    Ok(verdict.and_then(|()| check_signatures(signed, &digests.message, oracle)))
}

/// Returns the outcome that an unsigned transaction would have at time `now`, if `signers` signed
/// it. `policy` is as in [`SignedTransaction::policy`]. The state is not changed, and scheduled
/// actions that are due are not run.
///
/// A transaction that the mempool would refuse is reported as rejected without a fee.
pub fn simulate(
    state: &dyn StateRead,
    now: TimeMs,
    tx: Transaction,
    policy: Option<KeyPolicy>,
    signers: &[PublicKey],
) -> Result<Outcome, StateError> {
    // Execution only looks at the keys. Signatures are verified in a separate step, which a dry run
    // omits.
    let placeholder = |key: &PublicKey| KeyedSignature {
        key: *key,
        signature: Signature([0; 64]),
    };
    let signatures = signers
        .iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .map(placeholder)
        .collect();
    let signed = SignedTransaction {
        tx,
        signatures,
        sponsor_signatures: Vec::new(),
        policy,
    };

    let mut working = open(state, now)?;
    let digests = signed.digests();
    match admit(&working, &signed, &digests)? {
        Ok(()) => envelope::run(&mut working, &signed, digests.id),
        Err(rejection) => Ok(Outcome::Rejected {
            fee: Uftns::ZERO,
            rejection,
        }),
    }
}

/// Priority class of a transaction, from lowest to highest. Urgent transactions get space in every
/// queue and go first in a block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    #[default]
    None,
    /// A valid vote with at least 0.1 % of all voting power, or a guardian's signal with a future
    /// nonce.
    Vote,
    /// Evidence of an offence that has not been punished yet.
    Evidence,
    /// A freeze or thaw command from the operators.
    Order,
    /// A guardian's signal. It has its own class, so that the operators cannot take its place.
    Signal,
}

impl Urgency {
    /// Returns the priority class of an operation, assuming that the operation is valid.
    pub const fn claimed_by(op: &Operation) -> Self {
        match op {
            Operation::Freeze(_) | Operation::Thaw(_) => Self::Order,
            Operation::CancelProposal(_)
            | Operation::EnactProposal(_)
            | Operation::CancelAward(_) => Self::Signal,
            Operation::ProveEquivocation(_) => Self::Evidence,
            Operation::Vote(_) => Self::Vote,
            _ => Self::None,
        }
    }
}

/// Mempool metadata for a transaction. The transaction is either valid now, or becomes valid once
/// the sender's earlier transactions are in a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assessment {
    /// The account's next nonce.
    pub next_nonce: u64,
    /// The fee payer: the account or its sponsor.
    pub payer: AccountId,
    /// The payer's funds for fees, including its grant if the balance is too low.
    pub balance: Uftns,
    /// The fee at the current base fee.
    pub fee: Uftns,
    /// Encoded length in bytes.
    pub bytes: usize,
    /// The priority class. Starts as `Urgency::None`; call [`urgency`] to determine the actual
    /// class.
    pub urgency: Urgency,
}

/// The accounts and nonces of those transactions in a batch that a global freeze does not stop.
struct ExemptNonces(BTreeSet<(AccountId, u64)>);

impl ExemptNonces {
    fn of(batch: &[SignedTransaction]) -> Self {
        let exempt = batch
            .iter()
            .filter(|signed| signed.tx.op.passes_global_freeze());
        Self(
            exempt
                .map(|signed| (signed.tx.account, signed.tx.nonce))
                .collect(),
        )
    }

    /// Returns whether an exempt transaction in the batch cannot execute until the nonce of `tx` is
    /// used.
    fn is_blocked_by(&self, tx: &Transaction) -> bool {
        self.0
            .range((tx.account, tx.nonce)..=(tx.account, u64::MAX))
            .next()
            .is_some()
    }
}

/// Like [`check`], but checks a batch against one state snapshot and does not verify signatures
/// (see [`invalid_signatures`]). A future nonce is accepted, because a client may send several
/// transactions in a row. So is a frozen transaction that holds up an exempt one in the batch (see
/// [`select`]). All other checks still apply.
pub fn assess(
    state: &dyn StateRead,
    now: TimeMs,
    all: &[SignedTransaction],
) -> Result<Vec<Result<Assessment, Rejection>>, StateError> {
    let mut working = open(state, now)?;
    // Prefetch only senders and sponsors. These checks do not read recipient accounts.
    working.fetch(
        all.iter()
            .flat_map(|signed| iter::once(signed.tx.account).chain(signed.tx.sponsor)),
    )?;

    let mut digester = Digester::new();
    let exempt = ExemptNonces::of(all);
    let assessed = |signed: &SignedTransaction| match assess_one(
        &working,
        signed,
        &digester.digests(signed),
        &exempt,
    ) {
        Ok(assessment) => Ok(Ok(assessment)),
        Err(ExecError::Rejected(rejection)) => Ok(Err(rejection)),
        Err(ExecError::State(error)) => Err(error),
    };
    all.iter().map(assessed).collect()
}

fn assess_one(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
    digests: &Digests,
    exempt: &ExemptNonces,
) -> Result<Assessment, ExecError> {
    check_size(signed, digests.bytes)?;
    let tx = &signed.tx;
    match envelope::authorize(working, signed) {
        // Accept a future nonce, except in a sponsored transaction. A sponsored new node sends one
        // transaction at a time, so it never has an earlier one pending.
        Err(ExecError::Rejected(Rejection::NonceAhead { .. })) if tx.sponsor.is_none() => {}
        authorized => authorized?,
    }

    if !exempt.is_blocked_by(tx) {
        envelope::not_frozen(working, &tx.op)?;
    }
    let (fee, balance) = envelope::check_fee(working, signed)?;

    let next_nonce = working
        .peek_account(&tx.account)?
        .map_or(0, |account| account.nonce);
    let payer = tx.sponsor.unwrap_or(tx.account);
    Ok(Assessment {
        next_nonce,
        payer,
        balance,
        fee,
        bytes: digests.bytes,
        urgency: Urgency::None,
    })
}

/// Determines a transaction's priority class. Only an operation that would succeed is urgent;
/// otherwise invalid votes could jump the queue. This costs as much as executing the operation, so
/// verify the signatures first.
pub fn urgency(
    state: &dyn StateRead,
    now: TimeMs,
    signed: &SignedTransaction,
) -> Result<Urgency, StateError> {
    let tx = &signed.tx;
    let urgency = Urgency::claimed_by(&signed.tx.op);
    // Skip the dry run for a command: only the operators can send one, and even a failing one
    // outranks older ones.
    if matches!(urgency, Urgency::None | Urgency::Order) {
        return Ok(urgency);
    }

    let call = Call {
        account: tx.account,
        id: signed.id(),
        sponsor: tx.sponsor,
    };
    let mut working = open(state, now)?;
    let next_nonce = working
        .peek_account(&tx.account)?
        .map_or(0, |account| account.nonce);
    match tx.op.apply(&mut working, &call) {
        Ok(Effect::Voted(voted)) => {
            let total_power = working
                .must_read::<Proposal>(&Proposal::key(voted.proposal))?
                .total_power;
            let is_weighty = voted.weight.0 >= total_power.div_ceil(URGENT_VOTERS_MAX);
            Ok(if is_weighty { urgency } else { Urgency::None })
        }
        // The mempool does not limit the highest class, so a guardian gets it for one transaction
        // at a time.
        Ok(_) if urgency == Urgency::Signal && tx.nonce != next_nonce => Ok(Urgency::Vote),
        Ok(_) => Ok(urgency),
        Err(ExecError::Rejected(_)) => Ok(Urgency::None),
        Err(ExecError::State(error)) => Err(error),
    }
}

/// Returns, for each transaction, the first key with an invalid signature. Verifies everything in
/// one batch, and falls back to individual checks only if the batch fails.
pub fn invalid_signatures(
    all: &[&SignedTransaction],
    oracle: &dyn SignatureOracle,
) -> Vec<Option<PublicKey>> {
    let items: Vec<_> = all
        .iter()
        .flat_map(|signed| keyed(signed, signed.tx.signing_hash()))
        .collect();
    if oracle.first_invalid(&items).is_none() {
        return vec![None; all.len()];
    }

    let invalid = |signed: &&SignedTransaction| {
        let mut signatures = keyed(signed, signed.tx.signing_hash());
        signatures
            .find(|(key, message, signature)| !oracle.verify(key, message, signature))
            .map(|(key, ..)| key)
    };
    all.iter().map(invalid).collect()
}

/// Returns the number of transactions before the first one with an invalid signature.
///
/// This is cheaper than [`invalid_signatures`] when a signature is invalid, because it stops at the
/// first. Use it when one sender is responsible for the whole batch.
pub fn count_signed(all: &[&SignedTransaction], oracle: &dyn SignatureOracle) -> usize {
    let items: Vec<_> = all
        .iter()
        .flat_map(|signed| keyed(signed, signed.tx.signing_hash()))
        .collect();
    let Some(invalid) = oracle.first_invalid(&items) else {
        return all.len();
    };
    let mut owners = all
        .iter()
        .enumerate()
        .flat_map(|(at, signed)| signed.keyed().map(move |_| at));
    owners.nth(invalid).unwrap_or(0)
}

fn open(state: &dyn StateRead, now: TimeMs) -> Result<WorkingState<'_>, StateError> {
    let tip: crate::records::Tip =
        crate::state::read_or_corrupt(state, crate::state::keyspace::TIP)?;
    WorkingState::open(state, tip.height.next(), now)
}

fn keyed(
    signed: &SignedTransaction,
    message: Hash,
) -> impl Iterator<Item = (PublicKey, Hash, Signature)> {
    signed
        .keyed()
        .map(move |keyed| (keyed.key, message, keyed.signature))
}

/// Selects transactions for a block at time `now`: validly signed, unexpired, with consecutive
/// nonces per account, and within the block limits. Candidates keep their order, except that a
/// transaction with a future nonce is moved after the sender's earlier transactions.
///
/// During a global freeze, a frozen transaction waits, unless it holds up one of its sender's
/// exempt transactions, such as a vote. It is then selected, so that the ledger rejects it and
/// uses up its nonce.
///
/// Only the first valid freeze or thaw is selected, because they are free. Otherwise the operators
/// could raise the base fee, and keep out a vote against them.
pub fn select(
    state: &dyn StateRead,
    now: TimeMs,
    candidates: Vec<SignedTransaction>,
    oracle: &dyn SignatureOracle,
) -> Result<Selection, StateError> {
    let mut working = open(state, now)?;
    // A scheduled action can invalidate a candidate, for example by replacing the operators that
    // signed it. A block with that candidate would be invalid, and so would every retry.
    begin_block(&mut working)?;
    working.fetch(candidates.iter().flat_map(|signed| signed.tx.accounts()))?;

    let exempt = ExemptNonces::of(&candidates);
    let mut selection = Selection::default();
    let mut digester = Digester::new();
    let mut room = MAX_BLOCK_BYTES.saturating_sub(HEADER_RESERVE_BYTES);
    let mut weight_room = MAX_BLOCK_WEIGHT;

    // Candidates with a future nonce wait here for their sender's earlier transactions.
    let mut waiting: BTreeMap<AccountId, BTreeMap<u64, (SignedTransaction, Rejection)>> =
        BTreeMap::new();
    for candidate in candidates {
        let mut next = Some(candidate);
        while let Some(signed) = next.take() {
            let account = signed.tx.account;
            let digests = digester.digests(&signed);
            let verdict = match admit(&working, &signed, &digests)? {
                Err(Rejection::Frozen { .. }) if exempt.is_blocked_by(&signed.tx) => Ok(()),
                verdict => verdict,
            };

            match verdict.and_then(|()| check_signatures(&signed, &digests.message, oracle)) {
                Ok(()) => {
                    let Digests { bytes, id, .. } = digests;
                    let weight = signed.tx.weight();
                    let is_second_command = signed.tx.op.needs_operators()
                        && selection
                            .included
                            .iter()
                            .any(|included| included.tx.op.needs_operators());

                    if is_second_command
                        || selection.included.len() >= MAX_TRANSACTIONS
                        || bytes > room
                        || weight > weight_room
                    {
                        selection.left.push(signed);
                        continue;
                    }

                    room = room.saturating_sub(bytes);
                    weight_room = weight_room.saturating_sub(weight);

                    // Execute the transaction, so that later candidates see the same nonces,
                    // balances and accounts as in the block.
                    envelope::run(&mut working, &signed, id)?;
                    selection.included.push(signed);

                    // The sender's next transaction may have been waiting for this one.
                    let nonce = working
                        .peek_account(&account)?
                        .map_or(0, |record| record.nonce);
                    next = waiting
                        .get_mut(&account)
                        .and_then(|later| later.remove(&nonce))
                        .map(|(signed, _)| signed);
                }
                Err(rejection @ Rejection::NonceAhead { .. }) => {
                    let later = waiting.entry(account).or_default();
                    if let Some(replaced) = later.insert(signed.tx.nonce, (signed, rejection)) {
                        selection.refused.push(replaced);
                    }
                }
                Err(rejection) => selection.refused.push((signed, rejection)),
            }
        }
    }

    selection
        .refused
        .extend(waiting.into_values().flat_map(BTreeMap::into_values));
    Ok(selection)
}

/// Runs every admission check except signature verification.
fn admit(
    working: &WorkingState<'_>,
    signed: &SignedTransaction,
    digests: &Digests,
) -> Result<Result<(), Rejection>, StateError> {
    if let Err(rejection) = check_size(signed, digests.bytes) {
        return Ok(Err(rejection));
    }

    match envelope::authorize(working, signed)
        .and_then(|()| envelope::not_frozen(working, &signed.tx.op))
    {
        Ok(()) => {}
        Err(ExecError::State(error)) => return Err(error),
        Err(ExecError::Rejected(rejection)) => return Ok(Err(rejection)),
    }

    // Execution would reject a transaction that cannot pay its full fee, but would still charge a
    // partial fee. An honest proposer therefore omits the transaction.
    match envelope::check_fee(working, signed) {
        Ok(_) => Ok(Ok(())),
        Err(ExecError::Rejected(rejection)) => Ok(Err(rejection)),
        Err(ExecError::State(error)) => Err(error),
    }
}

fn check_signatures(
    signed: &SignedTransaction,
    message: &Hash,
    oracle: &dyn SignatureOracle,
) -> Result<(), Rejection> {
    for (key, message, signature) in keyed(signed, *message) {
        if !oracle.verify(&key, &message, &signature) {
            return Err(Rejection::BadSignature(key));
        }
    }
    Ok(())
}
