//! The debug log of why transactions wait in the mempool.
//!
//! A transaction usually waits because something does not happen, so no other code could log it.
//! This module looks at the overdue transactions, and logs one line whenever the reason for one of
//! them changes.

use std::collections::BTreeMap;

use mesh30k_chain_core::{PendingTransaction, transaction_span};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NodeId, Scope, TimeMs, TxId};
use mesh30k_runtime::clock;
use tracing::{Level, debug};

use super::submission::OVERDUE_MS;
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::transactions::TxStatus;

/// Why a transaction is not final, as far as this node can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reason {
    NonceGap {
        missing_nonce: u64,
    },
    Frozen,
    Halted,
    Outdated,
    ReadOnly,
    NoHub,
    NoLeader,
    TooFewValidators {
        connected: usize,
        quorum: usize,
    },
    MissingVotes {
        height: u64,
        missing: Vec<u64>,
        quorum: usize,
    },
    NoBlock {
        min_interval_ms: u64,
    },
    NotIncluded {
        leader: Option<u64>,
    },
}

/// The last logged reason of each overdue transaction.
#[derive(Default)]
pub(crate) struct WaitLog(BTreeMap<TxId, Reason>);

impl WaitLog {
    /// Logs what has changed since the last call. Does nothing unless debug logging is enabled.
    pub(crate) fn update(&mut self, ledger: &LedgerHandle, peers: &Peers) {
        if tracing::enabled!(Level::DEBUG)
            && let Err(error) = self.log_changes(ledger, peers)
        {
            debug!(%error, "cannot find out why transactions wait");
        }
    }

    fn log_changes(&mut self, ledger: &LedgerHandle, peers: &Peers) -> Result<(), StateError> {
        let overdue = ledger
            .transactions()
            .pool()
            .pending_for(TimeMs(clock::wall_ms()), OVERDUE_MS);
        if overdue.is_empty() && self.0.is_empty() {
            return Ok(());
        }

        let is_frozen = ledger
            .reader()
            .read(|state| query::freeze(state, &Scope::Global))?
            .is_some();
        let common = common_reason(ledger, peers)?;

        let mut before = std::mem::take(&mut self.0);
        for pending in overdue {
            let reason = match pending.missing_nonce {
                Some(missing_nonce) => Reason::NonceGap { missing_nonce },
                None if is_frozen && !pending.passes_freeze => Reason::Frozen,
                None => common.clone(),
            };
            if before.remove(&pending.id).as_ref() != Some(&reason) {
                log_reason(&pending, &reason);
            }
            self.0.insert(pending.id, reason);
        }

        // The remaining transactions have left the mempool. It logs expiries and evictions itself.
        for id in before.into_keys() {
            let _span = transaction_span(id).entered();
            match ledger.transactions().status_of(&id)? {
                TxStatus::Final(height, _) => debug!(%height, "transaction is final after waiting"),
                TxStatus::Unknown => debug!("transaction left the mempool without becoming final"),
                TxStatus::Accepted | TxStatus::Ordered(_) => {}
            }
        }
        Ok(())
    }
}

/// Returns the reason that applies to every overdue transaction that a block could include.
fn common_reason(ledger: &LedgerHandle, peers: &Peers) -> Result<Reason, StateError> {
    let reader = ledger.reader();
    if ledger.halt_state().reason().is_some() {
        return Ok(Reason::Halted);
    }
    if reader.outdated()?.is_some() {
        return Ok(Reason::Outdated);
    }
    if ledger.disk().is_read_only() {
        return Ok(Reason::ReadOnly);
    }
    if peers.hubs().is_ordinary() && peers.hubs().connected().is_empty() {
        return Ok(Reason::NoHub);
    }
    if reader.still_ms() < OVERDUE_MS {
        return Ok(Reason::NotIncluded {
            leader: ledger.role().likely_leader().map(|NodeId(node)| node),
        });
    }

    // The chain does not advance. Only a validator can see why.
    if let Some(side) = ledger.role().validator() {
        let quorum = reader.read(query::validator_set)?.quorum();
        let control = ledger.control();
        let own = control.local_peer_id();
        let connected = peers
            .validators()
            .filter(|(_, peer)| *peer == own || control.is_connected(peer))
            .count();
        if connected < quorum {
            return Ok(Reason::TooFewValidators { connected, quorum });
        }
        if side.group.leader().is_none() {
            return Ok(Reason::NoLeader);
        }
        if let Some((header, missing)) = side.awaited_votes() {
            let missing = missing.iter().map(|node| node.0).collect();
            return Ok(Reason::MissingVotes {
                height: header.height.0,
                missing,
                quorum,
            });
        }
    }

    let min_interval_ms =
        reader.read(|state| query::parameter(state, Parameter::MinBlockIntervalMs))?;
    Ok(Reason::NoBlock { min_interval_ms })
}

fn log_reason(pending: &PendingTransaction, reason: &Reason) {
    let PendingTransaction {
        id,
        account,
        nonce,
        waited_ms,
        ..
    } = *pending;
    let _span = transaction_span(id).entered();

    match reason {
        Reason::NonceGap { missing_nonce } => {
            debug!(waited_ms, %account, nonce, missing_nonce, "transaction waits: an earlier nonce is missing");
        }
        Reason::Frozen => debug!(waited_ms, "transaction waits: a global freeze is in force"),
        Reason::Halted => debug!(
            waited_ms,
            "transaction waits: the chain is halted on this node"
        ),
        Reason::Outdated => debug!(
            waited_ms,
            "transaction waits: this node does not support the protocol version"
        ),
        Reason::ReadOnly => debug!(
            waited_ms,
            "transaction waits: this node has too little disk space for blocks"
        ),
        Reason::NoHub => debug!(waited_ms, "transaction waits: no hub is connected"),
        Reason::NoLeader => debug!(
            waited_ms,
            "transaction waits: the validators have no leader"
        ),
        Reason::TooFewValidators { connected, quorum } => {
            debug!(
                waited_ms,
                connected, quorum, "transaction waits: too few validators are connected"
            );
        }
        Reason::MissingVotes {
            height,
            missing,
            quorum,
        } => {
            debug!(
                waited_ms,
                height,
                ?missing,
                quorum,
                "transaction waits: a block lacks a quorum of votes"
            );
        }
        Reason::NoBlock { min_interval_ms } => {
            debug!(
                waited_ms,
                min_interval_ms, "transaction waits: no new block has reached this node"
            );
        }
        Reason::NotIncluded { leader } => {
            debug!(
                waited_ms,
                leader, "transaction waits: new blocks do not include it; see the leader's log"
            );
        }
    }
}
