//! Block execution: the ledger's state transition function.
//!
//! [`execute`] takes the parent state and a block, and returns the changes to write and the
//! commitment that validators vote on. It never writes to storage itself. The steps are:
//!
//! 1. Check the protocol version, the header, the transaction root and all signatures.
//! 2. In a new epoch, update the validators' terms and remove former validators that are leaving a
//!    private mesh. Then run the scheduled actions that are due.
//! 3. For each transaction, check keys, expiry and nonce, charge the fee, apply the operation, and
//!    charge the [state fee](crate::state_fee) for what it stores. A rejected operation is rolled
//!    back, but its fee stays charged.
//! 4. Adjust the base fee. Pay the proposer, and pay dividends to the modified accounts.
//! 5. Advance the readiness check, activate any protocol upgrade or validator-set change. Record a
//!    [pause](crate::pauses), and check the invariants.
//! 6. Update the state tree and the block history, and compute the commitment.
//!
//! The mempool and the proposer validate transactions beforehand with [`check`], [`assess`] and
//! [`select`], which apply the same rules without changing the state.

mod due;
mod envelope;
mod growth;
mod oracle;
mod preflight;

pub use due::MAX_DUE_PER_BLOCK;
pub use oracle::{SignatureOracle, Zip215};
pub use preflight::{
    Assessment, Selection, Urgency, assess, check, count_signed, invalid_signatures, select,
    simulate, urgency,
};

use crate::block::{Block, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use crate::features::dividends::{self, DividendRecord};
use crate::features::governance::{TermRecord, equal_votes, lifecycle, streams, terms};
use crate::features::members::{self, MemberRecord};
use crate::features::topology::{self, NodeRecord};
use crate::features::upgrades::{self, NEWEST_VERSION, Outdated};
use crate::features::validators::{epochs, readiness, seats};
use crate::finality::Commitment;
use crate::invariants;
use crate::invariants::InvariantViolation;
use crate::merkle;
use crate::mmr;
use crate::movement::{Movement, Reason, Step};
use crate::outcome::{DueEvent, Outcome, outcomes_root};
use crate::pauses;
use crate::records::Tip;
use crate::rejection::{Rejection, Severity};
use crate::smt;
use crate::state::{ChangeSet, StateError, StateRead, keyspace};
use crate::transaction::{Digester, Digests, check_size};
use crate::types::{AccountId, BlockId, Epoch, Hash, Height, NodeId, Round, TimeMs, TxId};
use crate::working::WorkingState;
use crate::working::leap::Leap;

/// Minimum step by which block time may go back, in ms. It exceeds the clock skew that validators
/// tolerate, so a step back needs a quorum whose clocks confirm it.
pub const REWIND_MIN_MS: u64 = 20_000;

/// The result of executing a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execution {
    /// All state changes to write.
    pub changes: ChangeSet,
    /// The outcome of each transaction, in order.
    pub outcomes: Vec<Outcome>,
    /// The block's automatic events, in order.
    pub due: Vec<DueEvent>,
    /// Every change of a free balance, sorted by step.
    pub movements: Vec<Movement>,
    /// The Merkle roots of the execution result. Validators sign them when they vote on the block.
    pub commitment: Commitment,
    /// The block id.
    pub block: BlockId,
    /// The transaction ids, in order.
    pub transactions: Vec<TxId>,
}

/// The reason a block cannot be executed. If the error is
/// [deterministic](BlockError::is_deterministic), the Raft log entry that carries the block is
/// recorded as a no-op.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum BlockError {
    #[error("block is for another chain")]
    WrongChain,
    #[error("block has height {found}, expected {expected}")]
    WrongHeight { found: Height, expected: Height },
    #[error("block extends {found}, but the tip is {expected}")]
    WrongParent { found: BlockId, expected: BlockId },
    #[error("block has parent state root {found}, expected {expected}")]
    WrongStateRoot { found: Hash, expected: Hash },
    #[error("block has epoch {found}, expected {expected}")]
    WrongEpoch { found: Epoch, expected: Epoch },
    #[error("block has round {found}, expected {expected}")]
    WrongRound { found: Round, expected: Round },
    #[error("block has a reset certificate, which this implementation does not support")]
    UnexpectedReset,
    #[error(
        "block time {found:#} is neither after the parent's time {parent:#}, nor {REWIND_MIN_MS} \
         ms before it"
    )]
    TimeNotIncreasing { found: TimeMs, parent: TimeMs },
    #[error("block has next validator set hash {found}, expected {expected}")]
    WrongValidators { found: Hash, expected: Hash },
    #[error("block proposer {0} is not a validator")]
    UnknownProposer(NodeId),
    #[error("the proposer's signature is not valid")]
    BadProposerSignature,
    #[error("block has {found} transactions, the limit is {max}")]
    TooManyTransactions { found: usize, max: usize },
    #[error("block has weight {found}, the limit is {max}")]
    TooHeavy { found: u64, max: u64 },
    #[error("header has transaction root {found}, but the transactions hash to {expected}")]
    WrongTransactions { found: Hash, expected: Hash },
    #[error("transaction {index} is invalid and must not be in a block")]
    VoidTransaction {
        index: usize,
        #[source]
        rejection: Rejection,
    },
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("the block violates a ledger invariant")]
    Broken(#[from] Box<InvariantViolation>),
    #[error(transparent)]
    Outdated(#[from] Outdated),
}

impl From<InvariantViolation> for BlockError {
    fn from(breach: InvariantViolation) -> Self {
        match breach {
            InvariantViolation::State(error) => Self::State(error),
            breach => Self::Broken(Box::new(breach)),
        }
    }
}

impl BlockError {
    /// Returns whether every node rejects the block in the same way. If so, the block can be
    /// skipped. If not, this node must halt.
    ///
    /// Unreadable state and an unsupported protocol version are local faults. An invariant
    /// violation indicates a bug or corrupt state.
    pub const fn is_deterministic(&self) -> bool {
        !matches!(self, Self::State(_) | Self::Broken(_) | Self::Outdated(_))
    }
}

/// Executes a block on its parent's state, verifying every signature.
pub fn execute<S: StateRead>(state: &S, block: &Block) -> Result<Execution, BlockError> {
    execute_with(state, block, &Zip215)
}

/// Like [`execute`], but verifies signatures through `oracle`, which may cache results.
pub fn execute_with(
    state: &dyn StateRead,
    block: &Block,
    oracle: &dyn SignatureOracle,
) -> Result<Execution, BlockError> {
    let Applied {
        mut changes,
        outcomes,
        due,
        movements,
        transactions,
    } = apply(state, block, oracle)?;

    // Compute the commitment, which is the result that the validators vote on.
    let block_id = block.id();
    let state_root = smt::update(state, &mut changes)?;
    let blocks_root = mmr::append(state, &mut changes, &block_id)?;
    let outcomes_root = outcomes_root(&outcomes, &transactions, &due);
    let commitment = Commitment {
        state_root,
        outcomes_root,
        blocks_root,
    };

    let header = &block.header;
    let tip = Tip {
        height: header.height,
        block: block_id,
        time: header.time,
        state_root,
        round: header.round,
    };
    changes.insert(keyspace::TIP.to_vec(), Some(crate::codec::encode(&tip)));
    Ok(Execution {
        changes,
        outcomes,
        due,
        movements,
        commitment,
        block: block_id,
        transactions,
    })
}

/// The result of executing a block, before the Merkle roots are computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The changed records, excluding the state tree and the tip.
    pub changes: ChangeSet,
    /// The outcome of each transaction, in order.
    pub outcomes: Vec<Outcome>,
    /// The block's automatic events, in order.
    pub due: Vec<DueEvent>,
    /// Every change of a free balance, sorted by step.
    pub movements: Vec<Movement>,
    /// The transaction ids, in order.
    pub transactions: Vec<TxId>,
}

/// Validates and executes a block without computing the roots. This is the first half of
/// [`execute_with`], for benchmarks and dry runs.
pub fn apply(
    state: &dyn StateRead,
    block: &Block,
    oracle: &dyn SignatureOracle,
) -> Result<Applied, BlockError> {
    let mut working = WorkingState::open(state, block.header.height, block.header.time)?;

    // Validate the whole block before anything executes.
    upgrades::protocol(&working)?.check(NEWEST_VERSION)?;
    let fee_account = check_header(&working, block, oracle)?;
    let mut digester = Digester::new();
    let digests: Vec<Digests> = block
        .transactions
        .iter()
        .map(|signed| digester.digests(signed))
        .collect();
    check_transactions(block, &digests, oracle)?;

    let mut due = begin_block(&mut working)?;

    // Execute the transactions in order. Their accounts are read in one batch beforehand.
    working.fetch(
        block
            .transactions
            .iter()
            .flat_map(|signed| signed.tx.accounts()),
    )?;
    let mut outcomes = Vec::with_capacity(block.transactions.len());
    let mut transactions = Vec::with_capacity(block.transactions.len());
    for (index, (signed, Digests { id, .. })) in block.transactions.iter().zip(digests).enumerate()
    {
        working.movements.step = Step::of_transaction(index);
        let outcome = envelope::run(&mut working, signed, id)?;
        if let Some(rejection) = outcome.rejection()
            && rejection.severity() == Severity::Void
        {
            return Err(BlockError::VoidTransaction {
                index,
                rejection: *rejection,
            });
        }
        outcomes.push(outcome);
        transactions.push(id);
    }

    // Settle what depends on the whole block.
    working.movements.step = Step::END;
    working.move_base_fee(block.weight());
    pay_proposer(&mut working, &fee_account)?;
    working.commit();
    let dividends = dividends::settle(&mut working);
    due.extend(dividends.map_err(|stop| stop.into_state_error(DividendRecord::PREFIX))?);
    readiness::advance(&mut working)?;
    upgrades::advance(&mut working)?;
    seats::advance(&mut working)?;
    pauses::record(&mut working, &block.header);

    let movements = working.movements.take();
    Ok(Applied {
        changes: finish(working)?,
        outcomes,
        due,
        movements,
        transactions,
    })
}

/// Runs everything that precedes a block's transactions, and returns its events.
fn begin_block(working: &mut WorkingState<'_>) -> Result<Vec<DueEvent>, StateError> {
    // After a leap or a rewind of the block time, adjust the deadlines before any is checked.
    if let Some(leap) = Leap::of(working) {
        leap.record(working)?;
        working.shift_freezes(leap)?;
        equal_votes::shift_deadlines(working, leap)?;
        terms::shift(working, leap)?;
        streams::shift(working, leap)?;
        dividends::shift_quarter(working, leap)?;
    }
    if working.now < working.tip.time {
        working.record_rewind()?;
        equal_votes::on_rewind(working)?;
        terms::on_rewind(working)?;
        members::invite::on_rewind(working)?;
    }

    if epochs::note(working)? {
        members::complete_removals(working)
            .map_err(|stop| stop.into_state_error(MemberRecord::PREFIX))?;
        terms::follow_validators(working)
            .map_err(|stop| stop.into_state_error(TermRecord::VALIDATORS))?;
        topology::fill_free_seats(working)
            .map_err(|stop| stop.into_state_error(NodeRecord::PREFIX))?;
    }

    working.commit();
    let events = due::run(working)?;
    growth::count_scheduled(working)?;
    Ok(events)
}

/// Pays the proposer's share of the fees. If the proposer is jailed, the share goes to the
/// treasury.
fn pay_proposer(working: &mut WorkingState<'_>, account: &AccountId) -> Result<(), StateError> {
    let fees = working.take_proposer_fees();
    if fees.is_zero() {
        return Ok(());
    }
    if working.jailed_until(account)?.is_some() {
        return working
            .add_to_treasury(fees)
            .map_err(|stop| stop.into_state_error(keyspace::GLOBALS));
    }
    // Cannot overflow: fees come from balances, and the sum of all balances fits in a `u64`.
    working
        .credit(account, fees, Reason::BlockReward)
        .map_err(|stop| stop.into_state_error(keyspace::GLOBALS))
}

/// Checks the invariants and returns all changes of the block.
fn finish(mut working: WorkingState<'_>) -> Result<ChangeSet, BlockError> {
    lifecycle::update_snapshots(&mut working)?;
    working.commit();
    let totals = [working.opening(), &working.globals().totals];
    invariants::check_block(
        working.base(),
        totals,
        working.moved(),
        working.committed_records(),
    )?;
    Ok(working.into_changes())
}

/// Validates the header and the block limits. Returns the proposer's account.
fn check_header(
    working: &WorkingState<'_>,
    block: &Block,
    oracle: &dyn SignatureOracle,
) -> Result<AccountId, BlockError> {
    let header = &block.header;
    let tip = working.tip;
    let chain = &working.chain;

    // The block must extend the tip of this chain, in the current epoch and round.
    if header.chain != chain.context.chain {
        return Err(BlockError::WrongChain);
    }
    if header.height != tip.height.next() {
        return Err(BlockError::WrongHeight {
            found: header.height,
            expected: tip.height.next(),
        });
    }
    if header.parent != tip.block {
        return Err(BlockError::WrongParent {
            found: header.parent,
            expected: tip.block,
        });
    }
    if header.parent_state_root != tip.state_root {
        return Err(BlockError::WrongStateRoot {
            found: header.parent_state_root,
            expected: tip.state_root,
        });
    }
    if header.epoch != chain.epoch {
        return Err(BlockError::WrongEpoch {
            found: header.epoch,
            expected: chain.epoch,
        });
    }
    if header.round != tip.round {
        return Err(BlockError::WrongRound {
            found: header.round,
            expected: tip.round,
        });
    }
    if header.reset.is_some() {
        return Err(BlockError::UnexpectedReset);
    }

    // Time must advance, unless the block is a rewind of at least `REWIND_MIN_MS`.
    if header.time <= tip.time && tip.time.since_ms(header.time) < REWIND_MIN_MS {
        return Err(BlockError::TimeNotIncreasing {
            found: header.time,
            parent: tip.time,
        });
    }

    let validators = chain
        .next_validators
        .as_ref()
        .unwrap_or(&chain.validators)
        .hash();
    if header.next_validators_hash != validators {
        return Err(BlockError::WrongValidators {
            found: header.next_validators_hash,
            expected: validators,
        });
    }

    let proposer = chain
        .validators
        .get(header.proposer)
        .ok_or(BlockError::UnknownProposer(header.proposer))?;
    let message = header.signing_hash(&chain.context);
    if !oracle.verify(&proposer.key, &message, &block.proposer_signature) {
        return Err(BlockError::BadProposerSignature);
    }

    let found = block.transactions.len();
    if found > MAX_TRANSACTIONS {
        return Err(BlockError::TooManyTransactions {
            found,
            max: MAX_TRANSACTIONS,
        });
    }
    if block.weight() > MAX_BLOCK_WEIGHT {
        return Err(BlockError::TooHeavy {
            found: block.weight(),
            max: MAX_BLOCK_WEIGHT,
        });
    }
    Ok(proposer.account)
}

/// Checks the transaction root and batch-verifies all signatures. Key authorisation is checked
/// later, when each transaction executes.
fn check_transactions(
    block: &Block,
    digests: &[Digests],
    oracle: &dyn SignatureOracle,
) -> Result<(), BlockError> {
    let leaves: Vec<Hash> = digests.iter().map(|digests| digests.leaf).collect();
    let found = block.header.tx_root;
    let expected = merkle::root(&leaves);
    if found != expected {
        return Err(BlockError::WrongTransactions { found, expected });
    }

    let mut items = Vec::with_capacity(block.transactions.len());
    for (index, (signed, digests)) in block.transactions.iter().zip(digests).enumerate() {
        check_size(signed, digests.bytes)
            .map_err(|rejection| BlockError::VoidTransaction { index, rejection })?;
        items.extend(
            signed
                .keyed()
                .map(|keyed| (keyed.key, digests.message, keyed.signature)),
        );
    }
    let Some(invalid) = oracle.first_invalid(&items) else {
        return Ok(());
    };

    // The batch is flat, so find the transaction that the invalid signature belongs to.
    let all = block.transactions.iter().enumerate();
    let mut owners =
        all.flat_map(|(index, signed)| signed.keyed().map(move |keyed| (index, keyed.key)));
    match owners.nth(invalid) {
        Some((index, key)) => Err(BlockError::VoidTransaction {
            index,
            rejection: Rejection::BadSignature(key),
        }),
        None => Ok(()),
    }
}
