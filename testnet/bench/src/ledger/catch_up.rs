//! Catch-up benchmark: the time that a new node and a restarted validator need to synchronise a
//! large state.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_client::ApiClient;
use mesh30k_home::config::Layers;
use mesh30k_ledger::types::{AccountId, Hash, Height, Uftns};
use mesh30k_testnet::size::Size;
use serde::Serialize;

use super::ours::{BenchContext, LedgerNetwork};
use crate::tools::{now, rss_of};

/// Number of validators. The network also has one observer node.
const VALIDATORS: usize = 4;
const JOINING_NODE: u32 = 5;
/// The joining node takes a snapshot if it is this many blocks behind. With the default of 256, it
/// would sometimes execute all blocks instead, because creating a million accounts takes about that
/// many.
const SNAPSHOT_AFTER_BLOCKS: &str = "4";
/// Opening balance of each account. The accounts exist only to enlarge the state, and send no
/// transactions.
const OPENING: Uftns = Uftns(1);
/// Polling interval while a node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The benchmark fails if a node takes longer than this.
const CATCH_UP_MAX: Duration = Duration::from_secs(300);

/// Catch-up measurements, in the order taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CatchUp {
    /// Number of accounts in the state.
    pub accounts: u64,
    /// Number of blocks needed to create the accounts.
    pub blocks: u64,
    /// Catch-up time of a new node without keys or data, in microseconds. The target is the
    /// validators' height at the node's start.
    pub joined_us: Vec<u64>,
    /// Time for a killed validator to restart and reach its previous height, in microseconds.
    pub restarted_us: Vec<u64>,
    /// Resident memory of each validator after all joins, in bytes. This includes memory used to
    /// serve snapshots.
    pub resident_bytes: Vec<u64>,
}

/// Creates `accounts` accounts by sending transfers. Then measures a node join and a validator
/// restart, `times` times each.
pub fn run(
    dir: &Path,
    accounts: u64,
    times: usize,
    bench_context: &BenchContext,
) -> Result<CatchUp> {
    let agents = u32::try_from(VALIDATORS + 1)?;
    let mut ours = LedgerNetwork::form(
        &dir.join("catch-up"),
        Size::new(VALIDATORS + 1, VALIDATORS, agents)?,
        bench_context,
    )?;
    ours.kill(JOINING_NODE)?;
    let config = &ours.node(JOINING_NODE)?.config;
    let layers = Layers::new().file(config)?.flag(
        "bench",
        "ledger.snapshot_after_blocks",
        SNAPSHOT_AFTER_BLOCKS,
    )?;
    fs::write(config, layers.to_text()?).context("cannot configure the joining node")?;

    let start = now();
    ours.pay((0..accounts).map(account), OPENING, bench_context)?;
    let first = ours.api_url(1)?;
    let mut done = CatchUp {
        accounts,
        blocks: height(&first)?.0,
        ..CatchUp::default()
    };
    bench_context.console.text(&format!(
        "created {accounts} accounts in {} blocks, took {:.0?}",
        done.blocks,
        start.elapsed()
    ));

    for _ in 0..times {
        fs::remove_dir_all(&ours.node(JOINING_NODE)?.data_dir)
            .context("cannot clear the joining node's data directory")?;
        let wanted = height(&first)?;
        done.joined_us
            .push(caught_up(&mut ours, JOINING_NODE, wanted, bench_context)?);
        ours.kill(JOINING_NODE)?;
    }

    done.resident_bytes = ours
        .pids()
        .into_iter()
        .take(VALIDATORS)
        .map(rss_of)
        .collect::<Result<_>>()?;

    for _ in 0..times {
        let follower = if ours.leader()? == 1 { 2 } else { 1 };
        let wanted = height(&ours.api_url(follower)?)?;
        ours.kill(follower)?;
        done.restarted_us
            .push(caught_up(&mut ours, follower, wanted, bench_context)?);
    }
    Ok(done)
}

fn account(number: u64) -> AccountId {
    AccountId::from_hash(&Hash::derive(
        "mesh30k bench account v1",
        &[&number.to_be_bytes()],
    ))
}

fn height(api: &str) -> Result<Height> {
    Ok(ApiClient::new(api).status()?.final_height)
}

/// Starts a node and returns the microseconds until its final height reaches `wanted`.
fn caught_up(
    ours: &mut LedgerNetwork,
    number: u32,
    wanted: Height,
    bench_context: &BenchContext,
) -> Result<u64> {
    let api = ours.api_url(number)?;
    let start = now();
    ours.launch(number)?;
    loop {
        let found = height(&api);
        let took = start.elapsed();
        if found.as_ref().is_ok_and(|found| *found >= wanted) {
            bench_context
                .console
                .text(&format!("node {number} caught up after {took:.2?}"));
            return Ok(u64::try_from(took.as_micros())?);
        }
        if took > CATCH_UP_MAX {
            bail!("node {number} did not reach block {wanted} within {CATCH_UP_MAX:?}: {found:?}");
        }
        bench_context.stop.pause(POLL_INTERVAL)?;
    }
}
