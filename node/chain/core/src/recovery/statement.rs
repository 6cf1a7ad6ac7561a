//! Builds a validator's signed recovery statement from its store and Raft log.

use mesh30k_consensus::finality::chain::MAX_UNFINAL;
use mesh30k_consensus::finality::sign_file::SignFile;
use mesh30k_consensus::finality::{SignLog, SignLogError, VoteKey};
use mesh30k_consensus::raft::{LogError, RaftLog};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::block::{Block, MAX_BLOCK_BYTES};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::execute::{BlockError, execute};
use mesh30k_ledger::finality::{Certificate, Header, Phase, Vote};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{Overlay, StateError};
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use std::sync::Arc;

use crate::block_time::latest_block_time;
use crate::restart::{SignedStatement, Statement, TailBlock};
use crate::store::LedgerStore;

/// A vote at this height makes the sign log refuse every later vote in its round.
const END_OF_ROUND: Height = Height(u64::MAX);

/// An error from creating a recovery statement.
#[derive(Debug, thiserror::Error)]
pub enum StatementError {
    /// No block is final.
    #[error("nothing to recover: no block is final on this node yet; start a new network instead")]
    NothingFinal,
    /// The sign log does not allow this validator to sign the statement.
    #[error(
        "the sign log does not allow a statement; a validator that cannot prove its past votes \
         must not take part in the recovery"
    )]
    SignLog(#[from] SignLogError),
    /// The validator has lost its database, and with it blocks for which it has voted.
    #[error(
        "this validator has voted after block {height}, and has lost those blocks; start it beside \
         the other nodes until it has caught up. If it gets no later block, use the statements of \
         the other validators"
    )]
    LostBlocks { height: Height },
    /// The Raft log is unreadable or corrupt.
    #[error("cannot read the Raft log")]
    Log(#[from] LogError),
    #[error("database error")]
    Store(#[from] StoreError),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

/// Fails if [`make_statement`] would refuse. Changes nothing.
///
/// A statement must list every block that its validator may have helped to finalise. A fenced
/// validator has lost its Raft log, so it may make a statement only once its final blocks reach the
/// last vote in its sign log.
pub fn check_statement<F: SignFile>(
    store: &LedgerStore,
    log: &RaftLog,
    sign_log: &SignLog<F>,
    me: NodeId,
    now: TimeMs,
) -> Result<(), StatementError> {
    if current_statement(store)?.is_none() {
        draft(store, log, sign_log, me, now)?;
    }
    Ok(())
}

/// Creates this validator's recovery statement. The node must be stopped.
///
/// The validator votes for every remaining block in its Raft log, then records in its sign log that
/// it will not vote in this round again. It casts no new vote for a block from the future, because
/// the chain could not continue before that block's timestamp. Repeated calls return the same
/// statement.
///
/// # Errors
/// Returns a [`StatementError`]. In that case no statement has been issued.
pub fn make_statement<F: SignFile>(
    store: &LedgerStore,
    log: &RaftLog,
    sign_log: &mut SignLog<F>,
    me: NodeId,
    key: &SecretKey,
    now: TimeMs,
) -> Result<SignedStatement, StatementError> {
    let epoch = query::epoch(store)?;
    let round = query::tip(store)?.round;
    let closing_key = VoteKey {
        phase: Phase::First,
        epoch,
        round,
        height: END_OF_ROUND,
    };
    if let Some(existing) = current_statement(store)? {
        sign_log.record(closing_key, existing.statement.signing_hash())?;
        return Ok(existing);
    }

    let context = query::context(store)?;
    let Draft { last_final, votes } = draft(store, log, sign_log, me, now)?;
    let mut tail = Vec::with_capacity(votes.len());
    for (block, vote) in votes {
        sign_log.record(VoteKey::of(&vote), vote.signing_hash())?;
        tail.push(TailBlock {
            block,
            vote: vote.sign(key),
        });
    }
    let statement = Statement {
        context,
        node: me,
        epoch,
        round,
        last_final,
        tail,
    };
    let hash = statement.signing_hash();
    let signed = SignedStatement {
        signature: key.sign(hash.as_bytes()),
        statement,
    };
    store.store_statement(&signed)?;
    sign_log.record(closing_key, hash)?;
    Ok(signed)
}

/// Returns the statement that this validator has made in the current round.
fn current_statement(store: &LedgerStore) -> Result<Option<SignedStatement>, StatementError> {
    let place = (query::epoch(store)?, query::tip(store)?.round);
    let existing = store.statement()?;
    Ok(existing.filter(|existing| (existing.statement.epoch, existing.statement.round) == place))
}

/// The content of a statement, before anything is signed.
struct Draft {
    last_final: Certificate,
    votes: Vec<(Block, Vote)>,
}

fn draft<F: SignFile>(
    store: &LedgerStore,
    log: &RaftLog,
    sign_log: &SignLog<F>,
    me: NodeId,
    now: TimeMs,
) -> Result<Draft, StatementError> {
    let tip = query::tip(store)?;
    let tip_key = VoteKey {
        phase: Phase::First,
        epoch: query::epoch(store)?,
        round: tip.round,
        height: tip.height,
    };
    let voted = sign_log.last(Phase::First);

    // The only validator is exempt, because no other validator could make a statement instead. A
    // node that still has the lost blocks will see a fork and ask its owner.
    if voted > Some(tip_key) && store.fence()?.is_some() && query::validator_set(store)?.len() > 1 {
        return Err(StatementError::LostBlocks { height: tip.height });
    }
    let (last_final, _) = store
        .certified_state(tip.height)?
        .ok_or(StatementError::NothingFinal)?;

    let voted_height = voted
        .filter(|voted| (voted.epoch, voted.round) == (tip_key.epoch, tip_key.round))
        .map_or(Height(0), |voted| voted.height);
    let votes = unfinal(store, log, me, now, voted_height)?;
    for (_, vote) in &votes {
        sign_log.check(VoteKey::of(vote), vote.signing_hash())?;
    }

    // After a power loss, the sign log may have closed the round although the statement was not
    // stored. Allow the statement to be made again in that case.
    if voted_height != END_OF_ROUND {
        sign_log.check(
            VoteKey {
                height: END_OF_ROUND,
                ..tip_key
            },
            Hash::ZERO,
        )?;
    }
    Ok(Draft { last_final, votes })
}

/// Executes the non-final blocks in the Raft log. Returns each block with an unsigned vote for its
/// result. If the agreement has replaced a block from the log, the replacement is tried first.
///
/// Stops before the first block from the future, unless this validator has already `voted` at its
/// height or above.
pub(super) fn unfinal(
    store: &LedgerStore,
    log: &RaftLog,
    me: NodeId,
    now: TimeMs,
    voted: Height,
) -> Result<Vec<(Block, Vote)>, StatementError> {
    let latest = latest_block_time(now, query::tip(store)?.time);
    let from = store
        .final_position()?
        .map_or(0, |at| at.index.saturating_add(1));

    let mut overlay = Overlay::new(store.clone());
    let mut votes = Vec::new();
    let logged = log
        .entries_from(from)?
        .into_iter()
        .filter_map(|entry| decode::<Block>(&entry, MAX_BLOCK_BYTES).ok());
    for block in store.candidate()?.into_iter().chain(logged) {
        let execution = match execute(&overlay, &block) {
            Ok(execution) => execution,
            Err(BlockError::State(error)) => return Err(error.into()),
            // Skip duplicates and blocks that do not extend the chain, as a running validator does.
            Err(_) => continue,
        };

        let Header {
            epoch,
            round,
            height,
            parent,
            time,
            ..
        } = block.header;
        if time > latest && height > voted {
            break;
        }

        overlay.push(Arc::new(execution.changes));
        let vote = Vote {
            phase: Phase::First,
            context: query::context(store)?,
            epoch,
            round,
            height,
            block: block.id(),
            parent,
            commitment: execution.commitment.hash(),
            lock: None,
            validator: me,
        };
        votes.push((block, vote));
        if votes.len() == MAX_UNFINAL {
            break;
        }
    }
    Ok(votes)
}
