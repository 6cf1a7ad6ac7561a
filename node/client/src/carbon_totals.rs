//! Carbon accounting totals over a whole chain.

use std::collections::BTreeMap;

use mesh30k_api::carbon::{CarbonPage, PageQuery};
use mesh30k_api::routes;
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::query::{CarbonReport, ClimateAwards, FundCheck, UseRow};
use mesh30k_ledger::records::Totals;
use mesh30k_ledger::types::{AccountId, Hash, Height, NodeId, TimeMs};
use serde::{Deserialize, Serialize};

use crate::{ApiClient, ClientError};

/// Usage and payment totals since genesis, together with the fund balances.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CarbonTotals {
    /// Height of the last block included.
    pub height: Height,
    /// Block time of that block.
    pub time: TimeMs,
    /// Number of blocks that were unavailable. The funds can be reconciled only if this is zero.
    pub missing_blocks: u64,
    /// Usage and payment rows.
    pub uses: Vec<UseRow>,
    pub awards: ClimateAwards,
    /// Balances of the treasury and the carbon pool at genesis.
    pub opening: GenesisPools,
    /// Breakdown of the FTNS supply.
    pub totals: Totals,
    /// Display names of accounts, where known.
    #[serde(default)]
    pub names: BTreeMap<AccountId, String>,
    /// Names of the members of a private mesh. Empty on a public network.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<NodeId, String>,
}

impl CarbonTotals {
    /// Fetches and sums all pages of a node's carbon report. Continues until it has caught up with
    /// the node's last final block.
    pub fn fetch(client: &ApiClient) -> Result<Self, ClientError> {
        Self::fetch_pages(client, None)
    }

    /// Like [`Self::fetch`], but with separate rows for each task that matches `wanted`. The rows
    /// of the other tasks are merged, so they use little memory and the funds can still be
    /// reconciled.
    pub fn fetch_tasks(
        client: &ApiClient,
        wanted: impl Fn(&Hash) -> bool,
    ) -> Result<Self, ClientError> {
        Self::fetch_pages(client, Some(&wanted))
    }

    fn fetch_pages(
        client: &ApiClient,
        tasks: Option<&dyn Fn(&Hash) -> bool>,
    ) -> Result<Self, ClientError> {
        let mut sums = CarbonReport::default();
        let mut next = Height(1);
        let mut missing_blocks = 0;

        loop {
            let page = client.call(routes::CARBON_REPORT.query(&PageQuery {
                from: Some(next.0),
                per_task: Some(tasks.is_some()),
            }))?;

            for mut row in page.uses {
                row.key.task = row
                    .key
                    .task
                    .filter(|task| tasks.is_some_and(|wanted| wanted(task)));
                sums.add_row(&row);
            }
            sums.add_awards(page.awards);
            missing_blocks += page.missing_blocks;

            // Also stop if the cursor does not advance, to avoid an infinite loop.
            if page.next > page.tip || page.next <= next {
                let CarbonPage {
                    tip: height,
                    time,
                    opening,
                    totals,
                    ..
                } = page;
                let uses = sums.rows().collect();
                let awards = sums.awards();
                let names = BTreeMap::new();
                let members = BTreeMap::new();
                return Ok(Self {
                    height,
                    time,
                    missing_blocks,
                    uses,
                    awards,
                    opening,
                    totals,
                    names,
                    members,
                });
            }

            next = page.next;
        }
    }

    /// Returns the rows as a [`CarbonReport`], which supports grouping.
    pub fn report(&self) -> CarbonReport {
        let mut sums = CarbonReport::default();
        for row in &self.uses {
            sums.add_row(row);
        }
        sums.add_awards(self.awards);
        sums
    }

    /// Reconciles the carbon pool.
    pub fn carbon_pool(&self) -> FundCheck {
        self.report().carbon_pool(&self.opening, &self.totals)
    }

    /// Returns whether the totals come from a private member that has skipped blocks. That is
    /// normal, so its funds are not reconciled.
    pub fn is_partial_private_mesh(&self) -> bool {
        self.missing_blocks > 0 && !self.members.is_empty()
    }

    /// Returns a message for each failed reconciliation check. The list is empty if everything
    /// balances.
    pub fn failures(&self) -> Vec<String> {
        let pool = self.carbon_pool();
        let mut failures = Vec::new();
        if self.missing_blocks > 0 && !self.is_partial_private_mesh() {
            failures.push(format!(
                "this node is missing {} blocks, so the funds cannot be reconciled; only an \
                 archive node has all",
                self.missing_blocks
            ));
        }

        if !pool.balances() && !self.is_partial_private_mesh() {
            let FundCheck {
                opening_uftns,
                in_uftns,
                out_uftns,
                held_uftns,
            } = pool;
            failures.push(format!(
                "the carbon pool holds {held_uftns} uFTNS, but should hold {opening_uftns} + \
                 {in_uftns} - {out_uftns}"
            ));
        }

        if !self.report().total().balances() {
            failures.push(
                "payments do not equal base price + carbon charge + premium + royalty".to_owned(),
            );
        }

        if !self.totals.is_conserved() {
            failures.push(
                "the ledger's supply does not equal the amount minted minus the amount burned"
                    .to_owned(),
            );
        }
        failures
    }

    /// Returns the account's display name, or its abbreviated id if it has none.
    pub fn name(&self, account: &AccountId) -> String {
        self.names.get(account).cloned().unwrap_or_else(|| {
            let text = account.to_string();
            let tail = text.len().saturating_sub(5);
            format!(
                "{}\u{2026}{}",
                text.get(..10).unwrap_or_default(),
                text.get(tail..).unwrap_or_default()
            )
        })
    }
}
