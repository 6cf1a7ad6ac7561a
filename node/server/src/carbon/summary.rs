//! `GET /v1/carbon/summary`: what the work of a period cost and emitted, and the balances of the
//! accounts.
//!
//! Each request reads the blocks that are new since the last one, so the summary needs no storage
//! and no background work.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use mesh30k_api::carbon::{AccountSummary, CarbonGroup, CarbonSummary, Period, SummaryQuery};
use mesh30k_chain::LedgerReader;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::query::{self, CarbonReport, Use, UseRow};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, NodeId, Region};
use mesh30k_tasks::gate;
use tokio::sync::Mutex;

use super::history::{Breakdown, History, start_of};
use crate::http::extract::{Params, account_list};
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;

/// Maximum number of pages of blocks that one request reads.
const REQUEST_PAGES: usize = 8;
/// Maximum number of rows in each list of the response.
const ROWS_MAX: usize = 100;

/// The totals of the blocks that are read so far. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct SummaryCache(Arc<Mutex<Scan>>);

#[derive(Default)]
struct Scan {
    history: History,
    /// The first block that is not read yet, or 0 before the first page.
    next: Height,
    /// True once the scan has passed the rollups of pruned blocks.
    is_past_rollups: bool,
    missing_blocks: u64,
}

impl Scan {
    /// Reads one more page. Returns true if the totals include the last final block.
    fn advance(
        &mut self,
        ledger: &LedgerReader,
        state: &dyn StateRead,
    ) -> Result<bool, StateError> {
        let storage = |error: StoreError| StateError::Storage(error.to_string());
        let tip = query::tip(state)?;
        let pruned_below = ledger.store().pruned_below().map_err(storage)?;
        // Start again if the unread blocks went into a rollup, which cannot be split, or if the
        // chain was rolled back.
        if (self.is_past_rollups && self.next < pruned_below) || self.next > tip.height.next() {
            *self = Self::default();
        }

        let page = ledger
            .store()
            .carbon_page(self.next.max(Height(1)), CarbonReport::default())
            .map_err(storage)?;
        let mut rows: Vec<UseRow> = page.sums.rows().collect();
        // A member of a private mesh need not declare a country. Its node's country applies.
        for row in rows
            .iter_mut()
            .filter(|row| row.key.requester_region.is_none())
        {
            row.key.requester_region = query::baseline_region(state, &row.key.requester)?;
        }

        self.history.add(rows.into_iter(), tip.time);
        self.next = page.next;
        self.is_past_rollups = page.next >= pruned_below;
        self.missing_blocks += page.missing_blocks();
        Ok(page.next > tip.height)
    }
}

pub(crate) async fn summary(
    State(state): State<ApiState>,
    Params(params): Params<SummaryQuery>,
) -> Result<Json<CarbonSummary>, ApiError> {
    let named = account_list("accounts", params.accounts.as_deref())?;
    let ledger = state.ledger().reader().clone();
    let mut scan = Arc::clone(&state.summary().0).lock_owned().await;
    // Skip the gate. Waiting there while holding the lock would block every other caller.
    let summed = gate::exempt(blocking(move || {
        summarise(&ledger, &mut scan, params.period, &named)
    }));
    summed
        .await?
        .map(Json)
        .map_err(|error| ApiError::internal(&error))
}

fn summarise(
    ledger: &LedgerReader,
    scan: &mut Scan,
    period: Period,
    named: &[AccountId],
) -> Result<CarbonSummary, StateError> {
    // Release the state between pages, because a long read would delay the next block.
    let mut is_complete = false;
    for _ in 0..REQUEST_PAGES {
        is_complete = ledger.read(|state| scan.advance(ledger, state))?;
        if is_complete {
            break;
        }
    }

    let time = ledger.read(query::tip)?.time;
    let since = start_of(period, time);
    let sums = scan.history.breakdown(since);

    let mut accounts = ranked_accounts(ledger, &sums, named);
    let more_accounts = accounts.len().saturating_sub(ROWS_MAX) as u64;
    accounts.truncate(ROWS_MAX);
    let accounts = ledger.read(|state| {
        accounts
            .into_iter()
            .map(|account| account_summary(state, &sums, account))
            .collect::<Result<_, _>>()
    })?;

    let grouping_max = sums.countries.len().max(sums.grids.len());
    Ok(CarbonSummary {
        time,
        since,
        is_complete,
        missing_blocks: scan.missing_blocks,
        is_truncated: sums.is_truncated || grouping_max > ROWS_MAX,
        total: sums.total,
        hours: scan.history.hours(since.unwrap_or_default()),
        countries: groups(&sums.countries, |country| {
            country.unwrap_or(Region::UNKNOWN).to_string()
        }),
        purposes: groups(&sums.purposes, ToString::to_string),
        grids: groups(&sums.grids, ToString::to_string),
        accounts,
        more_accounts,
    })
}

/// Returns the groups with the largest footprints first.
fn groups<K>(sums: &BTreeMap<K, Use>, name: impl Fn(&K) -> String) -> Vec<CarbonGroup> {
    let mut groups: Vec<_> = sums
        .iter()
        .map(|(key, total)| CarbonGroup {
            name: name(key),
            total: *total,
        })
        .collect();
    groups.sort_by_key(|group| Reverse(group.total.carbon_ug));
    groups.truncate(ROWS_MAX);
    groups
}

/// Lists the named accounts, and then all requesters and the accounts of all nodes, those with the
/// most parts first.
fn ranked_accounts(ledger: &LedgerReader, sums: &Breakdown, named: &[AccountId]) -> Vec<AccountId> {
    let mut parts: BTreeMap<AccountId, u64> = sums
        .requesters
        .iter()
        .map(|(account, requested)| (*account, requested.parts))
        .collect();
    for (id, node) in ledger.roster().nodes.iter() {
        let sum = parts.entry(node.record.account).or_default();
        *sum = sum.saturating_add(hosted(sums, Some(*id)).parts);
    }

    let mut others: Vec<(AccountId, u64)> = parts
        .into_iter()
        .filter(|(account, _)| !named.contains(account))
        .collect();
    others.sort_by_key(|(_, parts)| Reverse(*parts));
    named
        .iter()
        .copied()
        .chain(others.into_iter().map(|(account, _)| account))
        .collect()
}

fn hosted(sums: &Breakdown, node: Option<NodeId>) -> Use {
    node.and_then(|node| sums.hosts.get(&node))
        .copied()
        .unwrap_or_default()
}

fn account_summary(
    state: &dyn StateRead,
    sums: &Breakdown,
    account: AccountId,
) -> Result<AccountSummary, StateError> {
    let record = query::account(state, &account)?;
    let node = query::node_of_account(state, &account)?;
    Ok(AccountSummary {
        account,
        node,
        balance_uftns: record
            .as_ref()
            .map(|record| record.balance)
            .unwrap_or_default(),
        staked_uftns: record
            .as_ref()
            .map(|record| record.stake)
            .unwrap_or_default(),
        requested: sums.requesters.get(&account).copied().unwrap_or_default(),
        hosted: hosted(sums, node),
    })
}
