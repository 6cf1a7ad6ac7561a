//! Looking ahead: one transaction at the door, or those a proposer puts into its block.

use std::collections::BTreeMap;
use std::iter;

use crate::block::{MAX_BLOCK_BYTES, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use crate::execute::{SignatureOracle, envelope};
use crate::keys::{PublicKey, Signature};
use crate::operation::Operation;
use crate::rejection::Rejection;
use crate::state::{StateError, StateRead};
use crate::transaction::{Digester, Digests, SignedTransaction};
use crate::types::{AccountId, Hash, TimeMs, Uftns};
use crate::working::{Call, Stop, Working};

/// What a proposer takes and what it leaves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    /// For the block, in order.
    pub included: Vec<SignedTransaction>,
    /// Not for this block. [`Rejection::is_premature`] tells those that may pass later from those to drop.
    pub refused: Vec<(SignedTransaction, Rejection)>,
    /// Fit for a block, but this one is full.
    pub left: Vec<SignedTransaction>,
}

/// Room kept for the header and the list's own bytes.
const HEADER_ROOM: usize = 4_096;

/// Whether a transaction would be taken into the next block at this time: chain, size, signatures, expiry, account, nonce, global freeze, fee.
/// `Ok(Err(..))` is the reason why not.
///
/// # Errors
/// State that cannot be read.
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

/// What passes before everything else, in ascending order: it finds room wherever it is kept, and is ordered first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    #[default]
    None,
    /// A vote that counts.
    Vote,
    /// Proof of an offence that is not punished yet.
    Evidence,
    /// A freeze or thaw of the operators.
    Order,
}

impl Urgency {
    /// That of an operation, if it would be carried out.
    #[must_use]
    pub const fn claimed_by(op: &Operation) -> Self {
        match op {
            Operation::Freeze(_) | Operation::Thaw(_) => Self::Order,
            Operation::ProveEquivocation(_) => Self::Evidence,
            Operation::Vote(_) => Self::Vote,
            _ => Self::None,
        }
    }
}

/// What a pool has to know of a transaction that the ledger takes, now or once the earlier ones of its account are ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assessment {
    /// The next nonce of its account.
    pub next_nonce: u64,
    /// Who pays for it: the account, or its sponsor.
    pub payer: AccountId,
    /// What the payer has for fees: with its grant, where that is needed.
    pub balance: Uftns,
    /// What it costs now.
    pub fee: Uftns,
    /// Its encoded length.
    pub bytes: usize,
    /// None, until [`urgency`] was asked.
    pub urgency: Urgency,
}

/// As [`check`] for many, on one look at the state and without the signatures: those are [`invalid_signatures`]'s, which needs no
/// state. A nonce that is ahead is no reason against a transaction, for whoever sends several in a row numbers them; but everything else has
/// to hold for it as well.
///
/// # Errors
/// State that cannot be read.
pub fn assess(
    state: &dyn StateRead,
    now: TimeMs,
    all: &[SignedTransaction],
) -> Result<Vec<Result<Assessment, Rejection>>, StateError> {
    let mut working = open(state, now)?;
    // Receivers are looked at by nobody yet.
    working.fetch(all.iter().flat_map(|signed| iter::once(signed.tx.account).chain(signed.tx.sponsor)))?;
    let mut digester = Digester::new();
    let assessed = |signed: &SignedTransaction| match assess_one(&working, signed, &digester.digests(signed)) {
        Ok(assessment) => Ok(Ok(assessment)),
        Err(Stop::Rejected(rejection)) => Ok(Err(rejection)),
        Err(Stop::State(error)) => Err(error),
    };
    all.iter().map(assessed).collect()
}

fn assess_one(working: &Working<'_>, signed: &SignedTransaction, digests: &Digests) -> Result<Assessment, Stop> {
    envelope::check_size(signed, digests.bytes)?;
    let tx = &signed.tx;
    match envelope::authorize(working, signed) {
        // A newcomer registers step by step, and nobody knows it: nothing of it can be on its way.
        Err(Stop::Rejected(Rejection::NonceAhead { .. })) if tx.sponsor.is_none() => {}
        authorized => authorized?,
    }
    envelope::not_frozen(working, &tx.op)?;
    let (fee, balance) = envelope::check_fee(working, signed)?;
    let next_nonce = working.look(&tx.account)?.map_or(0, |account| account.nonce);
    let payer = tx.sponsor.unwrap_or(tx.account);
    Ok(Assessment { next_nonce, payer, balance, fee, bytes: digests.bytes, urgency: Urgency::None })
}

/// Only what would be carried out is urgent: else anybody could call anything a vote. Finding out costs as much as carrying it out, so ask
/// once the signatures hold.
///
/// # Errors
/// State that cannot be read.
pub fn urgency(state: &dyn StateRead, now: TimeMs, signed: &SignedTransaction) -> Result<Urgency, StateError> {
    let (tx, urgency) = (&signed.tx, Urgency::claimed_by(&signed.tx.op));
    if urgency == Urgency::None {
        return Ok(urgency);
    }
    let call = Call { account: tx.account, id: signed.id(), sponsor: tx.sponsor, signatures: &signed.signatures };
    match tx.op.apply(&mut open(state, now)?, &call) {
        Ok(_) => Ok(urgency),
        Err(Stop::Rejected(_)) => Ok(Urgency::None),
        Err(Stop::State(error)) => Err(error),
    }
}

/// For each transaction the first key whose signature does not hold. All are verified together; only where that fails, one by one.
#[must_use]
pub fn invalid_signatures(all: &[&SignedTransaction], oracle: &dyn SignatureOracle) -> Vec<Option<PublicKey>> {
    let items: Vec<_> = all.iter().flat_map(|signed| keyed(signed, signed.tx.signing_hash())).collect();
    if oracle.first_invalid(&items).is_none() {
        return vec![None; all.len()];
    }
    let invalid = |signed: &&SignedTransaction| {
        let mut own = keyed(signed, signed.tx.signing_hash());
        own.find(|(key, message, signature)| !oracle.verify(key, message, signature)).map(|(key, ..)| key)
    };
    all.iter().map(invalid).collect()
}

/// So many transactions come before the first that is not signed by the keys it names. A bad signature costs about as much here as the good
/// ones: for those whose sender answers for all of them.
#[must_use]
pub fn count_signed(all: &[&SignedTransaction], oracle: &dyn SignatureOracle) -> usize {
    let items: Vec<_> = all.iter().flat_map(|signed| keyed(signed, signed.tx.signing_hash())).collect();
    let Some(invalid) = oracle.first_invalid(&items) else { return all.len() };
    let mut owners = all.iter().enumerate().flat_map(|(at, signed)| signed.keyed().map(move |_| at));
    owners.nth(invalid).unwrap_or(0)
}

fn open(state: &dyn StateRead, now: TimeMs) -> Result<Working<'_>, StateError> {
    let tip: crate::records::Tip = crate::state::read_or_corrupt(state, crate::state::keyspace::TIP)?;
    Working::open(state, tip.height.next(), now)
}

fn keyed(signed: &SignedTransaction, message: Hash) -> impl Iterator<Item = (PublicKey, Hash, Signature)> {
    signed.keyed().map(move |keyed| (keyed.key, message, keyed.signature))
}

/// Picks transactions for a block at this time: signed, unexpired, each account's in order of nonce without gaps, within the
/// limits of a block. Candidates are taken in the order given, but a nonce that is ahead waits for those before it.
///
/// # Errors
/// State that cannot be read.
pub fn select(
    state: &dyn StateRead,
    now: TimeMs,
    candidates: Vec<SignedTransaction>,
    oracle: &dyn SignatureOracle,
) -> Result<Selection, StateError> {
    let mut working = open(state, now)?;
    working.fetch(candidates.iter().flat_map(|signed| signed.tx.accounts()))?;
    let (mut selection, mut digester) = (Selection::default(), Digester::new());
    let (mut room, mut weight_room) = (MAX_BLOCK_BYTES.saturating_sub(HEADER_ROOM), MAX_BLOCK_WEIGHT);
    let mut waiting: BTreeMap<AccountId, BTreeMap<u64, (SignedTransaction, Rejection)>> = BTreeMap::new();
    for candidate in candidates {
        let mut next = Some(candidate);
        while let Some(signed) = next.take() {
            let account = signed.tx.account;
            let digests = digester.digests(&signed);
            let verdict = admit(&working, &signed, &digests)?;
            match verdict.and_then(|()| check_signatures(&signed, &digests.message, oracle)) {
                Ok(()) => {
                    let Digests { bytes, id, .. } = digests;
                    let weight = signed.tx.weight();
                    if selection.included.len() >= MAX_TRANSACTIONS || bytes > room || weight > weight_room {
                        selection.left.push(signed);
                        continue;
                    }
                    (room, weight_room) = (room.saturating_sub(bytes), weight_room.saturating_sub(weight));
                    // Runs it, so that later candidates meet the nonces, balances and accounts they will meet in the block.
                    envelope::run(&mut working, &signed, id)?;
                    selection.included.push(signed);
                    let nonce = working.look(&account)?.map_or(0, |record| record.nonce);
                    next = waiting.get_mut(&account).and_then(|later| later.remove(&nonce)).map(|(signed, _)| signed);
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
    selection.refused.extend(waiting.into_values().flat_map(BTreeMap::into_values));
    Ok(selection)
}

/// All but the signatures.
fn admit(
    working: &Working<'_>,
    signed: &SignedTransaction,
    digests: &Digests,
) -> Result<Result<(), Rejection>, StateError> {
    if let Err(rejection) = envelope::check_size(signed, digests.bytes) {
        return Ok(Err(rejection));
    }
    match envelope::authorize(working, signed).and_then(|()| envelope::not_frozen(working, &signed.tx.op)) {
        Ok(()) => {}
        Err(Stop::State(error)) => return Err(error),
        Err(Stop::Rejected(rejection)) => return Ok(Err(rejection)),
    }
    // A block charges what there is for such a transaction; an honest proposer leaves it out.
    match envelope::check_fee(working, signed) {
        Ok(_) => Ok(Ok(())),
        Err(Stop::Rejected(rejection)) => Ok(Err(rejection)),
        Err(Stop::State(error)) => Err(error),
    }
}

fn check_signatures(signed: &SignedTransaction, message: &Hash, oracle: &dyn SignatureOracle) -> Result<(), Rejection> {
    let bad = keyed(signed, *message).find(|(key, message, signature)| !oracle.verify(key, message, signature));
    bad.map_or(Ok(()), |(key, ..)| Err(Rejection::BadSignature(key)))
}
