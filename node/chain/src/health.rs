//! The chain's status, and the diagnostics that `mesh30k status` and `mesh30k doctor` show.

pub(crate) mod stall_diagnostics;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use mesh30k_consensus::finality::Evidence;
use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::telemetry::Metrics;

use self::stall_diagnostics::{Blocker, NO_PROGRESS_MS, Progress};
use crate::evidence::EvidenceStore;
use crate::halt::HaltState;
use crate::reader::{FinalBlockTip, LedgerReader};
use crate::role::ConsensusRole;
use crate::transactions::Transactions;
use crate::validator::signing_records::SigningCounts;

/// The current status of the chain on this node.
#[derive(Clone, Debug)]
pub struct ChainStatus {
    /// The last final block.
    pub tip: FinalBlockTip,
    /// The height of the last committed block known to this node.
    pub ordered_height: Height,
    /// Whether this node votes on blocks.
    pub is_validator: bool,
    /// The leader of the global Raft group, if known.
    pub leader: Option<NodeId>,
    /// The reason for the halt, if the chain is halted.
    pub halted: Option<String>,
    /// The number of transactions in the mempool.
    pub pool: usize,
}

/// Reports whether the chain advances on this node, and why not. Clones share the same state.
#[derive(Clone)]
pub struct ChainHealth(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    transactions: Transactions,
    role: ConsensusRole,
    halt_state: HaltState,
    evidence: EvidenceStore,
    disk: DiskHandle,
    metrics: Metrics,
    height_at_start: Height,
    /// The reason why this validator stopped signing, or `None` if it has not stopped.
    silent: ArcSwapOption<String>,
}

impl ChainHealth {
    pub(crate) fn new(
        reader: LedgerReader,
        transactions: Transactions,
        role: ConsensusRole,
        halt_state: HaltState,
        evidence: EvidenceStore,
        disk: DiskHandle,
        metrics: Metrics,
    ) -> Self {
        Self(Arc::new(Inner {
            height_at_start: reader.tip().height,
            silent: ArcSwapOption::empty(),
            reader,
            transactions,
            role,
            halt_state,
            evidence,
            disk,
            metrics,
        }))
    }

    /// Returns the current status of the chain.
    pub fn chain_status(&self) -> ChainStatus {
        let tip = self.0.reader.tip();
        let side = self.0.role.validator();
        ChainStatus {
            tip,
            ordered_height: side
                .as_ref()
                .and_then(|side| side.core_unless_stalled())
                .map_or(tip.height, |core| core.tip_header().0),
            is_validator: side.is_some(),
            leader: self.leader(),
            halted: self.0.halt_state.reason(),
            pool: self.0.transactions.pool().len(),
        }
    }

    /// Returns the leader of the validators, if this node is one. It never waits for the disk.
    pub fn leader(&self) -> Option<NodeId> {
        self.0.role.validator()?.group.leader().map(NodeId)
    }

    /// Returns a diagnostic message if this validator has stopped signing. The chain continues
    /// without this validator, so the problem could otherwise go unnoticed until a quorum needs its
    /// vote.
    pub fn silent(&self) -> Option<String> {
        let reason = self.0.silent.load_full()?;
        if matches!(self.0.reader.store().fence(), Ok(Some(_))) {
            return Some(reason.to_string());
        }
        Some(format!(
            "this validator signs no blocks: {reason}. If a copy of it is running elsewhere, stop \
             one of the two. To sign again, stop it and run `mesh30k join`"
        ))
    }

    pub(crate) fn set_silent(&self, reason: Option<&str>) {
        self.0
            .metrics
            .conduct
            .silent
            .set(i64::from(reason.is_some()));
        self.0
            .silent
            .store(reason.map(|reason| Arc::new(reason.to_owned())));
    }

    /// Returns a diagnostic message if the chain has stalled, or appears stalled because of clock
    /// skew. The message gives the cause and the remedy.
    pub fn stalled(&self) -> Option<String> {
        let FinalBlockTip {
            height,
            time: block_time,
            ..
        } = self.0.reader.tip();
        let still_ms = self.0.reader.still_ms();
        let kind = self.0.reader.genesis().kind();
        let is_waiting = self.0.halt_state.reason().is_some() || self.0.disk.is_read_only();
        let has_advanced = height > self.0.height_at_start;
        let has_one_validator = self
            .0
            .reader
            .read(|state| query::validator_set(state))
            .is_ok_and(|set| set.len() == 1);
        let now = TimeMs(clock::wall_ms());
        let progress = Progress {
            now,
            height,
            block_time,
            still_ms,
            has_advanced,
            has_one_validator,
        };

        let blocker = if still_ms > NO_PROGRESS_MS {
            self.blocker()
        } else {
            None
        };
        let complaint = progress.complaint(kind, blocker.as_ref())?;

        if is_waiting || matches!(self.0.reader.outdated(), Ok(Some(_))) {
            return None;
        }
        // A fenced sole validator stalls the chain itself, so report the fence and not lost
        // validators.
        if has_one_validator
            && matches!(self.0.reader.store().fence(), Ok(Some(_)))
            && let Some(reason) = self.silent()
        {
            return Some(reason);
        }

        let hubs = self.0.reader.shared_roster().hubs();
        if !hubs.is_ordinary() || still_ms <= NO_PROGRESS_MS {
            return Some(complaint);
        }
        // An ordinary node cannot see the validators.
        Some(match hubs.connected().len() {
            0 => format!(
                "this node is not connected to any hub, so check its network connection first; \
                 {complaint}"
            ),
            count => format!(
                "none of this node's {count} connected hubs serves a newer block; {complaint}"
            ),
        })
    }

    /// Returns the proposer and the height of a split order in the current epoch and round, if the
    /// chain has stalled. The evidence relies on the voters' claims, so no offender is reported
    /// while the chain advances.
    pub fn split_order(&self) -> Option<(NodeId, Height)> {
        if self.0.reader.still_ms() <= NO_PROGRESS_MS {
            return None;
        }

        let current = self
            .0
            .reader
            .read(|state| Some((query::epoch(state).ok()?, query::tip(state).ok()?.round)))?;

        let entries = self.0.evidence.entries();
        let headers = entries
            .iter()
            .filter_map(|(_, entry)| match &entry.evidence {
                Evidence::SplitOrder { first, .. } => Some(first.header.header),
                _ => None,
            });
        let latest = headers
            .filter(|header| (header.epoch, header.round) == current)
            .last();
        latest.map(|header| (header.proposer, header.height))
    }

    fn blocker(&self) -> Option<Blocker> {
        if let Some((proposer, height)) = self.split_order() {
            return Some(Blocker::SplitOrder { proposer, height });
        }
        let (header, missing) = self.0.role.validator()?.awaited_votes()?;
        Some(Blocker::MissingVotes {
            proposer: header.proposer,
            height: header.height,
            missing,
        })
    }

    /// Returns the time since the last final block in ms, if that is longer than three idle block
    /// intervals. Unlike [`Self::stalled`], it gives no cause, and nothing waits because of it.
    pub fn silence_ms(&self) -> Option<u64> {
        let still_ms = self.0.reader.still_ms();
        (still_ms > NO_PROGRESS_MS).then_some(still_ms)
    }

    /// Returns the number of consecutive blocks, up to the last, for which this node has seen no
    /// vote of `validator`.
    pub fn missed_blocks(&self, validator: NodeId) -> u64 {
        match self.0.role.validator() {
            // A validator also sees late votes, but assumes that it votes itself.
            Some(side) if self.0.silent.load().is_none() => side.vote_tracker().streak(validator),
            _ => self.0.role.certified_votes().streak(validator),
        }
    }

    /// Returns all blocks that `validator` has signed and missed, or `None` if this node has never
    /// seen it as a validator.
    pub fn signing_counts(&self, validator: NodeId) -> Option<SigningCounts> {
        self.0.role.signing_records().of(validator)
    }

    /// Returns the validators that have signed no recent certificate. That alone is no fault,
    /// because the votes of a distant validator may always arrive after the quorum.
    pub fn absent_from_certificates(&self) -> Vec<NodeId> {
        let missed = self.0.role.certified_votes().missed();
        missed.into_iter().map(|(node, _)| node).collect()
    }

    /// Returns one diagnostic message for each validator whose votes are missing.
    pub fn missing_votes(&self) -> Vec<String> {
        let missed = self
            .0
            .role
            .validator()
            .map(|side| side.vote_tracker().missed())
            .unwrap_or_default();
        let sentence = |(node, blocks)| {
            format!(
                "validator {node} has not voted on the last {blocks} blocks; ask its operator to \
                 run `mesh30k doctor`"
            )
        };
        missed.into_iter().map(sentence).collect()
    }

    /// Returns the offences whose suspensions are in force, one per offender. Those that signed
    /// complaints prove take precedence over those that only this validator has seen.
    pub fn offences(&self) -> Vec<Offence> {
        let mut offences = self.0.evidence.proven_offences();
        let mut seen = self
            .0
            .role
            .validator()
            .map(|side| side.group.offences())
            .unwrap_or_default();
        seen.retain(|own| {
            !own.remaining.is_zero() && offences.iter().all(|proven| proven.member != own.member)
        });
        offences.extend(seen);
        offences
    }
}
