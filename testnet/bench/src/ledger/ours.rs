//! The mesh30k side of the ledger benchmark: validator processes, funded accounts and signing
//! clients.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::routes;
use mesh30k_api::transactions::{BatchAnswer, BatchBody, HexBody, TransactionRow};
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{BatchTransfer, Operation, Transfer, TransferItem};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_runtime::clock::{monotonic_us, wall_ms};
use mesh30k_terminal::Console;
use mesh30k_testnet::launcher::{Fleet, ResourceProfile};
use mesh30k_testnet::layout::{Layout, NodeLayout, USERS};
use mesh30k_testnet::ready;
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;

use super::closed_loop::Client;
use super::http::Http;

/// Number of accounts that pay each other.
pub const ACCOUNTS: u64 = 3_000;
/// Opening balance of each account.
const OPENING: Uftns = Uftns::ftns(100);
/// Fee limit per transfer. It leaves room for the base fee to rise while blocks are full.
const FEE_LIMIT: Uftns = Uftns(100_000);
/// Validity period of a transfer, in milliseconds.
const VALIDITY_MS: u64 = 120_000;
/// Timeout for finality, in milliseconds. It is passed to the node as `wait_ms`.
const WAIT_MS: u64 = 30_000;
/// Number of recipients per funding transaction.
const PAID_AT_ONCE: usize = 500;
const PAYMENTS_UNDER_WAY: usize = 16;
/// Timeout for a round of funding transactions.
const FUNDING_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of polls while waiting for a node to restart.
const RESTART_TRIES: u32 = 300;
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// Context shared by all measurements that start nodes.
pub struct BenchContext {
    /// The node binary to measure.
    pub program: PathBuf,
    /// Destination for progress output.
    pub console: Console,
    /// Set when the user interrupts the benchmark.
    pub stop: StopFlag,
}

/// A running network of validators.
pub struct LedgerNetwork {
    fleet: Fleet,
    layout: Layout,
    context: ChainContext,
}

/// An account with its signing key and next nonce.
#[derive(Clone, Debug)]
pub struct Payer {
    key: SecretKey,
    account: AccountId,
    context: ChainContext,
    nonce: u64,
}

impl Payer {
    /// Derives a test account from the index `number`. The nonce starts at zero, so the account
    /// must not have sent any transaction.
    pub fn new(number: u64, context: ChainContext) -> Self {
        let key = SecretKey::from_seed(
            Hash::derive("mesh30k bench payer v1", &[&number.to_be_bytes()]).0,
        );
        let account = KeyPolicy::single(key.public()).account();
        Self {
            key,
            account,
            context,
            nonce: 0,
        }
    }

    pub const fn account(&self) -> AccountId {
        self.account
    }

    /// Signs the next transfer of one uFTNS.
    pub fn transfer(&mut self, to: AccountId, memo: &str) -> SignedTransaction {
        let op = Operation::Transfer(Transfer {
            to,
            amount: Uftns(1),
            memo: memo.to_owned(),
        });
        let valid_until = TimeMs(wall_ms().saturating_add(VALIDITY_MS));
        let tx = Transaction::new(
            &self.context,
            self.account,
            self.nonce,
            valid_until,
            FEE_LIMIT,
            op,
        );
        self.nonce = self.nonce.saturating_add(1);
        tx.sign(&[&self.key])
    }
}

impl LedgerNetwork {
    /// Starts `validators` validator processes in `dir` and funds all accounts.
    pub fn start(dir: &Path, validators: usize, bench_context: &BenchContext) -> Result<Self> {
        let ours = Self::form(
            dir,
            Size::new(validators, validators, u32::try_from(validators)?)?,
            bench_context,
        )?;
        let accounts = (0..ACCOUNTS).map(|number| Payer::new(number, ours.context).account);
        ours.pay(accounts, OPENING, bench_context)?;
        Ok(ours)
    }

    /// Starts a network of the given size in `dir` and waits until it is ready.
    pub fn form(dir: &Path, size: Size, bench_context: &BenchContext) -> Result<Self> {
        let BenchContext {
            program,
            console,
            stop,
        } = bench_context;
        let layout = Layout::create(dir, size)?;
        let started_us = monotonic_us();
        let mut fleet = Fleet::start_in(&layout, program, ResourceProfile::Dedicated)?;
        ready::wait(&mut fleet, &layout, console, stop, started_us)
            .context("the mesh failed to start")?;
        let context = layout.genesis.context();
        Ok(Self {
            fleet,
            layout,
            context,
        })
    }

    /// Pays `amount` to each account and waits until all payments are final.
    ///
    /// # Errors
    /// Fails if a payment is rejected or is not final before the timeout.
    pub fn pay(
        &self,
        accounts: impl Iterator<Item = AccountId>,
        amount: Uftns,
        bench_context: &BenchContext,
    ) -> Result<()> {
        let [(alice, _), ..] = USERS;
        let wallet = Wallet::open(
            ApiClient::new(&self.api_url(1)?),
            self.layout.unlock(alice)?,
        )?;

        let mut accounts = accounts.peekable();
        let mut nonce = wallet.row()?.next_nonce;
        while accounts.peek().is_some() {
            bench_context.stop.check()?;
            let mut last = None;
            for _ in 0..PAYMENTS_UNDER_WAY {
                let transfers: Vec<_> = accounts
                    .by_ref()
                    .take(PAID_AT_ONCE)
                    .map(|to| TransferItem { to, amount })
                    .collect();
                if transfers.is_empty() {
                    break;
                }

                let signed =
                    wallet.sign(nonce, Operation::BatchTransfer(BatchTransfer { transfers }))?;
                wallet.submit(&signed)?;
                nonce = nonce.saturating_add(1);
                last = Some(signed.id());
            }

            if let Some(last) = last {
                wallet.wait_final(last, FUNDING_TIMEOUT)?;
            }
        }
        Ok(())
    }

    /// Returns all accounts, in order.
    pub fn payers(&self) -> Vec<Payer> {
        (0..ACCOUNTS)
            .map(|number| Payer::new(number, self.context))
            .collect()
    }

    /// Returns the process id of each node.
    pub fn pids(&self) -> Vec<u32> {
        self.fleet
            .processes()
            .iter()
            .map(mesh30k_testnet::process::NodeProcess::pid)
            .collect()
    }

    /// Returns the API address of each node.
    pub fn apis(&self) -> Vec<SocketAddr> {
        self.layout.nodes.iter().map(|node| node.api).collect()
    }

    /// Returns the leader's node number, starting at 1.
    pub fn leader(&self) -> Result<u32> {
        let ask = |node: &NodeLayout| {
            let client = ApiClient::with_timeout(&node.api_url(), Duration::from_secs(2));
            client.status().ok().and_then(|status| status.leader)
        };
        let NodeId(leader) = self
            .layout
            .nodes
            .iter()
            .find_map(ask)
            .context("no node reports a leader")?;
        Ok(u32::try_from(leader)?)
    }

    /// Returns the leader's API address.
    pub fn leader_api(&self) -> Result<SocketAddr> {
        Ok(self.node(self.leader()?)?.api)
    }

    /// Returns a node's paths and addresses.
    pub fn node(&self, number: u32) -> Result<&NodeLayout> {
        self.layout
            .nodes
            .iter()
            .find(|node| node.number == number)
            .with_context(|| format!("node {number} does not exist"))
    }

    /// Returns the URL of a node's API.
    pub fn api_url(&self, number: u32) -> Result<String> {
        Ok(self.node(number)?.api_url())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: u32) -> Result<()> {
        self.fleet
            .process_mut(number)
            .context("no such node")?
            .kill();
        Ok(())
    }

    /// Restarts a stopped node without waiting for it.
    pub fn launch(&mut self, number: u32) -> Result<()> {
        let node = self.node(number)?.clone();
        self.fleet.restart(&node)
    }

    /// Like [`Self::launch`], but waits until the node reports a leader.
    pub fn restart(&mut self, number: u32) -> Result<()> {
        self.launch(number)?;
        let client = ApiClient::with_timeout(&self.api_url(number)?, Duration::from_secs(2));
        for _ in 0..RESTART_TRIES {
            if client.status().is_ok_and(|status| status.leader.is_some()) {
                return Ok(());
            }
            std::thread::sleep(RESTART_PAUSE);
        }
        bail!(
            "node {number} is not ready {:?} after its restart",
            RESTART_PAUSE * RESTART_TRIES
        )
    }
}

/// A client that submits one transfer at a time and waits until it is final.
pub struct SingleTransferClient {
    http: Http,
    path: String,
    payer: Payer,
    to: AccountId,
    memo: String,
}

impl SingleTransferClient {
    /// Connects to the node at `api`.
    pub async fn connect(api: SocketAddr, payer: Payer, memo_bytes: usize) -> Result<Self> {
        let http = Http::connect_as_owner(api).await?;
        let path = format!("{}?wait_ms={WAIT_MS}", routes::SUBMIT_TRANSACTION.path());
        let to = payer.account;
        Ok(Self {
            http,
            path,
            payer,
            to,
            memo: "m".repeat(memo_bytes),
        })
    }
}

impl Client for SingleTransferClient {
    async fn once(&mut self) -> Result<u64> {
        let signed = self.payer.transfer(self.to, &self.memo);
        let body = serde_json::to_string(&HexBody {
            hex: hex::encode(signed.to_bytes()),
        })?;
        let answer = self.http.post(&self.path, &body).await?;
        let row: Option<TransactionRow> = serde_json::from_slice(&answer.body).ok();
        match row {
            Some(row) if row.succeeded == Some(true) => Ok(1),
            _ => bail!(
                "transfer was not finalised: {}",
                String::from_utf8_lossy(&answer.body)
            ),
        }
    }
}

/// A client that submits batches of transfers from many senders and waits until each batch is
/// final.
pub struct BatchTransferClient {
    http: Http,
    path: String,
    payers: Vec<Payer>,
    next: usize,
    batch: usize,
}

impl BatchTransferClient {
    /// Connects to the node at `api`. The client signs for `payers` in round-robin order.
    pub async fn connect(api: SocketAddr, payers: Vec<Payer>, batch: usize) -> Result<Self> {
        let http = Http::connect_as_owner(api).await?;
        let path = format!("{}?wait_ms={WAIT_MS}", routes::SUBMIT_TRANSACTIONS.path());
        Ok(Self {
            http,
            path,
            payers,
            next: 0,
            batch,
        })
    }
}

impl Client for BatchTransferClient {
    async fn once(&mut self) -> Result<u64> {
        let mut body = BatchBody {
            hex: Vec::with_capacity(self.batch),
        };
        for _ in 0..self.batch {
            let to = self
                .payers
                .get((self.next + 1) % self.payers.len())
                .context("no payer accounts")?
                .account;
            let count = self.payers.len();
            let payer = self
                .payers
                .get_mut(self.next % count)
                .context("no payer accounts")?;
            body.hex
                .push(hex::encode(payer.transfer(to, "").to_bytes()));
            self.next += 1;
        }

        let answer = self
            .http
            .post(&self.path, &serde_json::to_string(&body)?)
            .await?;
        let done: Option<BatchAnswer> = serde_json::from_slice(&answer.body).ok();
        match done {
            Some(done) if done.succeeded == self.batch => Ok(done.succeeded as u64),
            _ => bail!(
                "batch was not finalised: {}",
                String::from_utf8_lossy(&answer.body)
            ),
        }
    }
}
