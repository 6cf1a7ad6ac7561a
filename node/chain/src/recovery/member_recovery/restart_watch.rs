//! Fork detection on a public network: finds a restart by the operators that drops this node's last
//! block, or that ends the fork at which this node has halted.
//!
//! The observer follows every other restart automatically. It cannot follow a restart of these two
//! kinds without its owner's consent, so it receives no more blocks.

use std::collections::BTreeMap;

use mesh30k_chain_core::BranchPoint;
use mesh30k_ledger::query;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock;

use super::plan::Refusal;
use super::service::RecoverError;
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::recovery::branch_store::Undecided;
use crate::sync::validator_set_proof;

/// Time without a block after which a peer is asked, and the interval of the requests. Equals two
/// idle block intervals.
const SILENCE_MS: u64 = 10_000;
/// Number of peers that `--accept` asks. An ordinary node has this many hubs.
const ACCEPT_ATTEMPTS: usize = 4;

/// Asks one peer at a time for restarts, while no blocks arrive.
pub(super) struct RestartWatch {
    peers: Peers,
    attempt: usize,
    asked_at: TimeMs,
    /// The restart that has stopped this node.
    blocking_restart: Option<BranchPoint>,
}

impl RestartWatch {
    pub(super) fn new(peers: Peers) -> Self {
        Self {
            peers,
            attempt: 0,
            asked_at: clock::monotonic(),
            blocking_restart: None,
        }
    }

    /// Asks the next peer if that is due, and tells the owner of a restart that this node cannot
    /// follow.
    pub(super) async fn step(&mut self, ledger: &LedgerHandle) -> Result<(), RecoverError> {
        if ledger.reader().still_ms() < SILENCE_MS
            || clock::monotonic().since_ms(self.asked_at) < SILENCE_MS
        {
            return Ok(());
        }
        self.ask_next(ledger).await
    }

    async fn ask_next(&mut self, ledger: &LedgerHandle) -> Result<(), RecoverError> {
        self.asked_at = clock::monotonic();
        self.attempt = self.attempt.wrapping_add(1);
        let Some((_, peer)) = self.peers.to_ask(self.attempt) else {
            return Ok(());
        };

        let authority = ledger.reader().current_authority()?;
        let Some(proof) = validator_set_proof::ask(ledger.control(), peer, authority.place()).await
        else {
            return Ok(());
        };
        let Some(restart) = ledger
            .reader()
            .read(|state| proof.restart_by_operators(authority, state))?
        else {
            return Ok(());
        };

        let tip = ledger.reader().read(query::tip)?;
        if !restart.drops(tip.height, tip.block) && !ledger.halt_state().is_forked() {
            return Ok(());
        }

        let question = format!(
            "the operators have restarted the chain after their block {}, and this node cannot \
             continue from its block {}; to follow them, and undo the final blocks that they \
             lack, run `mesh30k node recover --accept`",
            restart.last, tip.height
        );
        if self.blocking_restart.is_none() {
            tracing::error!("{question}");
        }

        ledger.trust().branch().set_forks(
            BTreeMap::new(),
            vec![Undecided {
                recovery: restart.recovery,
                question,
            }],
        );
        self.blocking_restart = Some(restart);
        Ok(())
    }

    /// Abandons the ledger for the restart that has stopped this node, because its owner says so.
    pub(super) async fn accept(&mut self, ledger: &LedgerHandle) -> Result<(), RecoverError> {
        // Ask now, because the restart may be too recent for `step` to have found it.
        for _ in 0..ACCEPT_ATTEMPTS {
            if self.blocking_restart.is_none() {
                self.ask_next(ledger).await?;
            }
        }
        let restart = self
            .blocking_restart
            .take()
            .ok_or(Refusal::NothingToAccept)?;

        // Stop trusting a checkpoint that the restart undoes. After a fork, that may be any
        // checkpoint, because the branches may have diverged at any block.
        let is_forked = ledger.halt_state().is_forked();
        let checkpoint = ledger
            .trust()
            .checkpoint()
            .filter(|checkpoint| is_forked || checkpoint.height > restart.last);
        ledger.trust().branch().update(|record| {
            record.undone_checkpoint = checkpoint
                .map(|checkpoint| checkpoint.block)
                .or(record.undone_checkpoint);
            // Record the restart, so that this node refuses the undone blocks. Other nodes may
            // still serve them.
            record.branch.0.push(restart);
            record.abandon_ledger();
        });
        Ok(())
    }
}
