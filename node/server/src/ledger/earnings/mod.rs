//! This node's earnings in the last 24 hours. They are computed on demand from final blocks, so
//! they need no separate storage and no background work.

mod tally;

use std::sync::Arc;

use mesh30k_api::earnings::{Earnings, PaidWork};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::operation::{Effect, Operation, PartReleased};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Height, NodeId};
use mesh30k_tasks::gate;
use tokio::sync::Mutex;

use self::tally::{BlockPay, Tally};
use super::blocking;
use crate::http::problem::ApiError;

/// Cache of the earnings computed so far. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct EarningsCache(Arc<Mutex<Tally>>);

impl EarningsCache {
    /// Scans more blocks and returns the totals so far. `budget` is a soft limit on the number of
    /// blocks plus transactions to scan. Returns `None` if the node is not registered.
    pub(crate) async fn read(
        &self,
        ledger: &LedgerReader,
        node: Option<NodeId>,
        budget: usize,
    ) -> Result<Option<Earnings>, ApiError> {
        let Some(node) = node else { return Ok(None) };
        let ledger = ledger.clone();
        let mut tally = Arc::clone(&self.0).lock_owned().await;
        // Skip the gate. Waiting there while holding the lock would block every other caller.
        let summed = gate::exempt(blocking(move || sum(&ledger, node, &mut tally, budget)));
        summed.await?.map_err(|error| ApiError::internal(&error))
    }

    /// Returns an agent's paid work in the blocks that are scanned so far.
    pub(crate) async fn of_agent(&self, agent: AgentId) -> PaidWork {
        self.0.lock().await.of_agent(agent)
    }
}

fn sum(
    ledger: &LedgerReader,
    node: NodeId,
    tally: &mut Tally,
    budget: usize,
) -> Result<Option<Earnings>, StateError> {
    let tip = ledger.read(query::tip)?;
    // Scan the blocks outside `ledger.read`, because a long read would delay the next block.
    let is_complete = tally.advance(tip.height, tip.time, budget, |height| {
        block_pay(ledger, node, height)
    })?;

    ledger.read(|state| {
        let Some(record) = query::node(state, node)? else {
            return Ok(None);
        };
        let zone = query::location(state, &record)?.zone;
        Ok(Some(Earnings {
            since: tally.since(),
            is_complete,
            total: tally.total(),
            hours: tally.hours(),
            zone,
            mg_per_kwh: query::intensity(state, zone)?.mg_per_kwh,
        }))
    })
}

fn block_pay(
    ledger: &LedgerReader,
    node: NodeId,
    height: Height,
) -> Result<Option<BlockPay>, StateError> {
    let stored = ledger
        .store()
        .block(height)
        .map_err(|error| StateError::Storage(error.to_string()))?;
    let Some(stored) = stored else {
        return Ok(None);
    };

    let mut work = Vec::new();
    for (signed, outcome) in stored.block.transactions.iter().zip(&stored.outcomes) {
        if let Operation::EscrowRelease(release) = &signed.tx.op
            && let Outcome::Executed {
                effect:
                    Effect::PartReleased(PartReleased {
                        price, footprint, ..
                    }),
                ..
            } = outcome
            && release.receipt.report.host == node
        {
            let agent = release.receipt.report.agent;
            let energy_mj = footprint.energy_mj;
            let carbon_ug = footprint.carbon_ug;
            work.push((
                agent,
                PaidWork {
                    parts: release.receipt.report.runs.into(),
                    income_uftns: price.base.0,
                    energy_mj,
                    carbon_ug,
                },
            ));
        }
    }

    let time = stored.block.header.time;
    let transactions = stored.block.transactions.len();
    Ok(Some(BlockPay {
        time,
        transactions,
        work,
    }))
}
