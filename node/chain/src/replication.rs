//! The write side of the ledger, which only the validator and observer loops use.
//!
//! [`Replication::publish`] is the last step of every block, after the store has committed it.

use std::sync::Arc;

use bytes::Bytes;
use mesh30k_chain_core::{StoredBlock, transaction_span};
use mesh30k_consensus::finality::HaltReport;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::TopologyChanges;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::Effect;
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{ChangeSet, StateError};
use mesh30k_ledger::types::TxId;
use mesh30k_p2p::Control;
use mesh30k_runtime::lanes;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::telemetry::Metrics;
use parking_lot::Mutex;
use tracing::{Level, debug, debug_span};

use crate::evidence::EvidenceStore;
use crate::halt::HaltState;
use crate::kept_members::KeptMembers;
use crate::reader::{FinalBlockTip, LedgerReader};
use crate::role::ConsensusRole;
use crate::transactions::Transactions;
use crate::wire::{
    ANNOUNCED_BLOCK_BYTES_MAX, ANNOUNCED_BLOCK_TRANSACTIONS_MAX, Announced, Announcement,
};

/// Passes final blocks and halts on to the rest of the node and to its peers.
#[derive(Clone)]
pub(crate) struct Replication(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    transactions: Transactions,
    role: ConsensusRole,
    halt_state: HaltState,
    evidence: EvidenceStore,
    control: Control,
    metrics: Metrics,
    /// Serialises the updates of the roster and of the kept members.
    roster_update: Mutex<()>,
}

impl Replication {
    pub(crate) fn new(
        reader: LedgerReader,
        transactions: Transactions,
        role: ConsensusRole,
        halt_state: HaltState,
        evidence: EvidenceStore,
        control: Control,
        metrics: Metrics,
    ) -> Self {
        Self(Arc::new(Inner {
            reader,
            transactions,
            role,
            halt_state,
            evidence,
            control,
            metrics,
            roster_update: Mutex::default(),
        }))
    }

    /// Publishes a newly final block: updates the mempool, roster and metrics, and notifies
    /// waiters. If `announce` is set, also gossips the block.
    pub(crate) fn publish(
        &self,
        stored: &StoredBlock,
        changes: &ChangeSet,
        transactions: &[TxId],
        announce: bool,
    ) {
        log_outcomes(stored, transactions);
        self.0.transactions.on_final(stored, transactions);
        self.0.role.set_last_proposer(stored.block.header.proposer);
        let validators = self.0.reader.shared_roster().validators();
        self.0.role.on_certificate(&stored.certificate, &validators);
        self.0.role.signing_records().save(self.0.reader.store());
        self.follow_topology(changes);

        let header = stored.block.header;
        if announce && self.is_announcer(&stored.block) {
            self.announce(stored);
        }

        self.0.metrics.blocks_final.inc();
        self.0
            .metrics
            .transactions_final
            .inc_by(transactions.len() as u64);
        self.0
            .metrics
            .final_height
            .set(i64::try_from(header.height.0).unwrap_or(i64::MAX));

        for failed in stored
            .due
            .iter()
            .filter(|event| matches!(event, DueEvent::Failed { .. }))
        {
            self.0.metrics.due_failed.inc();
            tracing::error!(height = %header.height, ?failed, "scheduled ledger action failed and was skipped on all nodes; this is a bug");
        }

        self.0
            .metrics
            .pool_transactions
            .set(i64::try_from(self.0.transactions.pool().len()).unwrap_or(i64::MAX));

        // Set the tip last, so that whoever waits for it sees the updates above.
        self.0.reader.set_tip(FinalBlockTip {
            height: header.height,
            time: header.time,
            block: header.id(),
        });
    }

    /// Applies the topology changes of a final block to the roster.
    fn follow_topology(&self, changes: &ChangeSet) {
        match TopologyChanges::of(changes) {
            Ok(changes) if changes.is_empty() => {}
            Ok(changes) => {
                let _updating = self.0.roster_update.lock();
                self.store_roster(self.0.reader.roster().with(&changes));
                if !changes.nodes.is_empty() || !changes.removed_nodes.is_empty() {
                    self.set_members();
                }
            }
            Err(error) => tracing::error!(%error, "cannot decode the topology changes of a block"),
        }
    }

    /// Rebuilds the roster from the state, at startup, after a snapshot sync, or when the owner
    /// readmits a member.
    pub(crate) fn refresh_roster(&self) {
        let _updating = self.0.roster_update.lock();
        match self.0.reader.read(Roster::read) {
            Ok(roster) => {
                self.store_roster(roster);
                self.set_members();
            }
            Err(error) => tracing::error!(%error, "cannot read the topology from the ledger state"),
        }
    }

    /// Ends the refusal of the members with these account keys. Blocks.
    pub(crate) fn readmit(&self, keys: Vec<PublicKey>) -> Result<(), FileError> {
        let updating = self.0.roster_update.lock();
        if let Some(kept) = self.0.reader.kept_members() {
            let mut kept = Arc::unwrap_or_clone(kept);
            kept.keys.extend(keys);
            self.0.reader.set_kept_members(kept)?;
        }
        drop(updating);

        self.refresh_roster();
        Ok(())
    }

    /// Publishes a roster, without the members that a restored node refuses.
    fn store_roster(&self, mut roster: Roster) {
        if let Some(kept) = self.0.reader.kept_members() {
            roster = self
                .apply_kept_members(&kept, roster)
                .unwrap_or_else(|error| crate::stop_process(&error));
        }

        self.0.reader.shared_roster().store(roster);
    }

    /// Brings the list `kept` up to date with the ledger. Returns `roster` without the members that
    /// it then refuses.
    fn apply_kept_members(
        &self,
        kept: &KeptMembers,
        mut roster: Roster,
    ) -> Result<Roster, StateError> {
        let reader = &self.0.reader;
        let mut members = Vec::new();
        let updated = reader.read(|state| -> Result<KeptMembers, StateError> {
            members = query::members(state)?;
            let invitations = query::invitations(state)?;
            Ok(kept.updated(&members, &invitations, query::tip(state)?.time))
        })?;
        if updated != *kept {
            debug!(?updated, "updating the list of kept members");
            if let Err(error) = reader.set_kept_members(updated) {
                tracing::error!(%error, "cannot update the list of kept members");
            }
            // An earlier roster may have omitted a member that is now kept.
            roster = reader.read(Roster::read)?;
        }
        members.retain(|member| !reader.refuses(member));

        // Omit every node that is not a kept member, instead of only the refused ones. The state
        // may be some blocks ahead of the roster, and no longer list a refused member.
        let nodes = roster.nodes.values().map(|node| node.record.id);
        let omitted = nodes.filter(|node| members.iter().all(|kept| kept.node != *node));
        let changes = TopologyChanges {
            removed_nodes: omitted.collect(),
            ..TopologyChanges::default()
        };
        Ok(roster.with(&changes))
    }

    /// Gives the network all members of a private mesh. The roster must already be stored, because
    /// the network then classifies its peers again.
    fn set_members(&self) {
        let control = &self.0.control;
        let roster = self.0.reader.roster();
        if control.is_membership_closed() {
            control.set_members(
                roster
                    .nodes
                    .values()
                    .map(|node| (node.peer, node.addresses().collect()))
                    .collect(),
            );
        }
    }

    /// Returns whether this validator should gossip `block`. Normally all validators do, so that no
    /// single one can delay it. An empty block of a private mesh is announced only by its proposer.
    fn is_announcer(&self, block: &Block) -> bool {
        let control = &self.0.control;
        if !control.is_membership_closed() || !block.transactions.is_empty() {
            return true;
        }
        self.0.reader.roster().peer_of(block.header.proposer) == Some(control.local_peer_id())
    }

    fn announce(&self, stored: &StoredBlock) {
        let is_short = stored.block.transactions.len() <= ANNOUNCED_BLOCK_TRANSACTIONS_MAX;
        let is_small = is_short && encode(&stored.block).len() <= ANNOUNCED_BLOCK_BYTES_MAX;
        let content = if is_small {
            Announced::Block(stored.block.clone())
        } else {
            Announced::Header(stored.block.header)
        };
        let announcement = Announcement {
            content,
            certificate: stored.certificate.clone(),
        };

        // Publishing fails without subscribers or when the queue is full. Observers fetch the
        // blocks they miss.
        let _ = self
            .0
            .control
            .publish(lanes::TOPIC_BLOCK, Bytes::from(encode(&announcement)));
    }

    /// Persists the halt report and its evidence, and stops accepting transactions.
    pub(crate) fn halt(&self, report: &HaltReport) {
        self.0.halt_state.persist(report);
        for evidence in report.evidence() {
            self.0.evidence.keep(&evidence);
        }
        self.0.halt_state.set(report);
    }

    /// Applies the stored complaints to the Raft group. They may have arrived by gossip, or date
    /// from before a restart or from an earlier epoch.
    pub(crate) fn resume_suspensions(&self) {
        let Some(side) = self.0.role.validator() else {
            return;
        };
        for offence in self
            .0
            .evidence
            .proven_offences()
            .into_iter()
            .filter(|offence| !side.group.is_suspended(offence.member))
        {
            side.group.resume_suspension(offence);
        }
    }
}

/// Logs the rejected transactions and the governance outcomes of a final block.
fn log_outcomes(stored: &StoredBlock, transactions: &[TxId]) {
    if !tracing::enabled!(Level::DEBUG) {
        return;
    }

    for (id, outcome) in transactions.iter().zip(&stored.outcomes) {
        let _span = transaction_span(*id).entered();
        let proposal = match outcome {
            Outcome::Rejected { fee, rejection } => {
                debug!(reason = %rejection, %fee, "transaction is final, but its operation was rejected");
                continue;
            }
            Outcome::Executed { effect, .. } => match effect {
                Effect::Proposed(proposed) => proposed.proposal,
                Effect::Voted(voted) => voted.proposal,
                Effect::ProposalWithdrawn(withdrawn) => withdrawn.proposal,
                Effect::GuardianSignalled(signalled) => signalled.proposal,
                _ => continue,
            },
        };
        let _span = debug_span!("proposal", id = %proposal).entered();
        debug!(%outcome, "governance transaction is final");
    }

    for event in &stored.due {
        if let DueEvent::Proposal { proposal, status } = event {
            let _span = debug_span!("proposal", id = %proposal).entered();
            debug!(%status, "proposal changed status");
        }
    }
}
