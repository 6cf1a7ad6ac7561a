//! Offline recovery of a chain that has halted or lost too many validators.
//!
//! These functions run on a stopped node. The `mesh30k-chain-core` crate defines the restart
//! command, who may sign it and why it is safe.
//!
//! [`member_recovery`] restarts a private mesh from one node, and `fencing` holds back a node that
//! has lost its voting history.

pub(crate) mod branch_store;
pub(crate) mod fencing;
pub mod member_recovery;
pub mod stopped_node;

use std::path::PathBuf;
use std::sync::Arc;

pub use mesh30k_chain_core::{Restart, SignedRestart, SignedStatement};

use mesh30k_chain_core::{
    ApplyRestartError, RestartRefused, StatementError, apply_restart, check_restart,
    check_statement, make_statement, needs_new_chain, statements_needed,
};
use mesh30k_consensus::finality::{FinalTip, HaltReport, SignLog};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, LogError, RaftLog};
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::config::Config;
use mesh30k_home::keys::identity::{IdentityError, NodeIdentity};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::clock;

use self::stopped_node::{Stopped, StoppedError};
use crate::{halt_path, halt_report, open_sign_log};

/// An error from a recovery step.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The node's data directory could not be opened.
    #[error(transparent)]
    Stopped(#[from] StoppedError),
    #[error("this node belongs to a private mesh; run `mesh30k node recover` instead")]
    PrivateMesh,
    /// The node's keys cannot be loaded.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot read or write the node's database")]
    Store(#[from] StoreError),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error(
        "this node is not a validator in epoch {epoch}: it needs no statement and only has to \
         apply the restart command"
    )]
    NoValidator { epoch: u32 },
    /// The validator's sign log is missing or cannot be trusted.
    #[error(
        "this validator was restored, or its sign log cannot be trusted; it cannot make a \
         statement, so use those of the other validators. If it is the only validator, start it \
         with `mesh30k join` and see `mesh30k status`"
    )]
    NoSignLog,
    /// The validator's Raft log is corrupt.
    #[error("the Raft log cannot be trusted; this validator must not take part in a recovery")]
    Log(#[from] LogError),
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// A node that is not a validator was asked to keep its seat.
    #[error(
        "node {0} is not a validator, so it cannot keep a seat; add validators by vote after the \
         restart"
    )]
    NoSeat(NodeId),
    /// The restart command is inconsistent.
    #[error(transparent)]
    Refused(#[from] RestartRefused),
    /// The restart command could not be prepared or applied.
    #[error(transparent)]
    Obey(#[from] ApplyRestartError),
    #[error("{path} cannot be {action}")]
    File {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: std::io::Error,
    },
}

impl Stopped {
    /// Opens a node of a public network. A statement would stop a private mesh's validator without
    /// helping it.
    fn open_public(config: &Config) -> Result<Self, RecoveryError> {
        if config
            .genesis()
            .map_err(StoppedError::from)?
            .kind()
            .is_membership_closed()
        {
            return Err(RecoveryError::PrivateMesh);
        }
        Ok(Self::open(config)?)
    }

    fn halted(&self) -> Result<Option<HaltReport>, RecoveryError> {
        let path = halt_path(self.data.path());
        halt_report(&path).map_err(|source| RecoveryError::File {
            path,
            action: "read",
            source,
        })
    }
}

/// Fails if [`state`] would, without making a statement. Returns how many statements a recovery
/// needs.
pub fn check(config: &Config) -> Result<usize, RecoveryError> {
    let stopped = Stopped::open_public(config)?;
    let Voter {
        me, log, sign_log, ..
    } = open_voter(&stopped)?;
    check_statement(
        &stopped.store,
        &log,
        &sign_log,
        me,
        TimeMs(clock::wall_ms()),
    )?;
    Ok(statements_needed(&query::validator_set(&stopped.store)?))
}

/// Creates this validator's recovery statement: a signed record of its last blocks and votes in the
/// current round. The validator never votes in that round again.
///
/// # Errors
/// Returns [`RecoveryError`] if the node is not a validator, or if its logs or database cannot be
/// used.
pub fn state(config: &Config) -> Result<SignedStatement, RecoveryError> {
    let stopped = Stopped::open_public(config)?;
    let Voter {
        me,
        key,
        log,
        mut sign_log,
    } = open_voter(&stopped)?;
    let now = TimeMs(clock::wall_ms());
    let statement = make_statement(&stopped.store, &log, &mut sign_log, me, &key, now)?;
    stopped.sync()?;
    Ok(statement)
}

/// What a stopped validator needs for a statement.
struct Voter {
    me: NodeId,
    key: SecretKey,
    log: RaftLog,
    sign_log: SignLog,
}

fn open_voter(stopped: &Stopped) -> Result<Voter, RecoveryError> {
    if let Some(report) = stopped.halted()?
        && needs_new_chain(Some(report.cause))
    {
        let base = report.final_height;
        return Err(ApplyRestartError::NewChain { base }.into());
    }

    let key = NodeIdentity::load(&stopped.data.keys())?.validator();
    let store = &stopped.store;
    let epoch = query::epoch(store)?;
    let round = query::tip(store)?.round;
    let seats = query::validator_set(store)?;
    let own = seats
        .0
        .iter()
        .find(|seat| seat.key == key.public())
        .map(|seat| seat.node);
    let me = own.ok_or(RecoveryError::NoValidator { epoch: epoch.0 })?;

    // Refuse a validator that has lost its sign log. Its forgotten votes may have made a block
    // final, together with those of other validators.
    if store.fence()?.is_some() && !store.has_signed()? && seats.len() > 1 {
        return Err(RecoveryError::NoSignLog);
    }

    let log = RaftLog::open(
        Arc::clone(&stopped.kv),
        GroupId::global(epoch.0, round.0),
        Durability::Synced,
    )?;
    let tip = store.final_tip()?.ok_or(StatementError::NothingFinal)?;
    let sign_log = open_sign_log(&stopped.data.sign_log(), store, me, &key, &tip)?;
    let sign_log = sign_log.map_err(|_| RecoveryError::NoSignLog)?;
    Ok(Voter {
        me,
        key,
        log,
        sign_log,
    })
}

/// Builds a restart command from validators' statements. The command has no effect until the
/// operators sign it.
///
/// Any node can build the command if its ledger is at the base block, or if the statements contain
/// the missing blocks. `keep` lists the validators that keep their seats. If it is empty, those
/// with a statement do.
///
/// # Errors
/// Returns [`RecoveryError`] if the statements or the new validator set are invalid, or the
/// database cannot be read.
pub fn order(
    config: &Config,
    statements: Vec<SignedStatement>,
    keep: &[NodeId],
    valid_until: TimeMs,
) -> Result<SignedRestart, RecoveryError> {
    let stopped = Stopped::open_public(config)?;
    let store = &stopped.store;
    let old = query::validator_set(store)?;
    if let Some(node) = keep.iter().find(|node| old.get(**node).is_none()) {
        return Err(RecoveryError::NoSeat(*node));
    }
    let has_statement = |node: NodeId| statements.iter().any(|one| one.statement.node == node);
    let stays = |node: NodeId| {
        if keep.is_empty() {
            has_statement(node)
        } else {
            keep.contains(&node)
        }
    };
    let new = old
        .0
        .iter()
        .copied()
        .filter(|seat| stays(seat.node))
        .collect();
    let at = (query::epoch(store)?, query::tip(store)?.round);
    let context = query::context(store)?;
    let command = Restart::compose(
        context,
        statements,
        &old,
        ValidatorSet(new),
        at,
        valid_until,
    )?;

    let unsigned = SignedRestart::unsigned(store, command)?;
    let cause = stopped.halted()?.map(|report| report.cause);
    check_restart(store, &unsigned, cause, TimeMs(clock::wall_ms()))?;
    Ok(unsigned)
}

/// Applies a signed restart command, and renames the halt report if there is one.
///
/// Every node in the mesh must do this, whether or not it is a validator.
///
/// # Errors
/// Returns [`RecoveryError`] if the command is rejected or the node's files cannot be updated.
pub fn apply(config: &Config, signed: &SignedRestart) -> Result<FinalTip, RecoveryError> {
    let stopped = Stopped::open_public(config)?;
    let halted = stopped.halted()?;

    let round = query::tip(&stopped.store)?.round;
    let cause = halted.as_ref().map(|report| report.cause);
    let tip = apply_restart(&stopped.store, signed, cause, TimeMs(clock::wall_ms()))?;
    if query::tip(&stopped.store)?.round > round {
        // This node has signed nothing in the new round.
        stopped.store.set_fence(None)?;
    }
    stopped.sync()?;

    let path = halt_path(stopped.data.path());
    if halted.is_some() {
        let aside = path.with_extension(format!("json.before-round-{}", signed.command.round));
        std::fs::rename(&path, aside).map_err(|source| RecoveryError::File {
            path,
            action: "renamed",
            source,
        })?;
    }
    Ok(tip)
}
