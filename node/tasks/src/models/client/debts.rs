//! Pays hosts in the background for the tokens that this node has read.
//!
//! One payment covers all calls to one agent. It opens an escrow for the exact price of the host's receipt, and releases
//! it at once, so no money stays locked and nothing must be stored.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mesh30k_chain::{Executed, WalletError};
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::operation::{EscrowCancel, EscrowOpen, EscrowRelease, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, Purpose, Skill, TimeMs, TxId};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::models::{CREDIT_TOKENS, token_price};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::directory::Server;
use super::link::{Link, LinkError};
use crate::models::wire::{Request, Response, Terms};
use crate::services::{Services, now};

/// A payment starts at this many unpaid tokens, so that it is final before the host's credit runs out.
pub(super) const PAYMENT_TOKENS: u64 = CREDIT_TOKENS as u64 / 2;
/// Fewer tokens are paid after this long. The host's grace period is longer.
const PAYMENT_DELAY: Duration = Duration::from_secs(2);
/// Minimum pause between two payments to one agent, which limits the fees.
const PAYMENT_PAUSE: Duration = Duration::from_millis(100);
/// The tokens that this node pays a host on demand without having counted them, at most once per interval. They cover
/// an answer that was cut off by a restart of this node or by a lost response.
const ALLOWANCE_TOKENS: u64 = 1_024;
const ALLOWANCE_INTERVAL_MS: u64 = 600_000;
/// The ledger refunds an escrow after this long, if this node stops between its two transactions.
const ESCROW_MS: u64 = 600_000;
/// This node stops trying to pay after this long. The host has written off the debt by then.
const GIVE_UP_MS: u64 = 600_000;
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// It covers the host's wait for the payment's block.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// What this node owes one agent. A task pays it for as long as it exists.
#[derive(Default)]
struct Debt {
    /// Tokens read since the last payment began.
    unbilled: u64,
    /// True if the host has been waiting for a payment, although this node may have paid for all that it has read.
    is_demanded: bool,
    /// Ends the wait for the next payment.
    due: Arc<Notify>,
    failure: Option<String>,
}

/// One payment, over all its tries.
struct Payment {
    server: Server,
    tokens_max: u64,
    /// The release, until the host has confirmed it. Asking for another receipt before then would pay twice.
    release: Option<TxId>,
}

pub(super) struct Payer {
    services: Arc<Services>,
    link: Arc<Link>,
    debts: Mutex<BTreeMap<(NodeId, Terms), Debt>>,
    /// When each host last got the allowance.
    allowances: Mutex<BTreeMap<NodeId, TimeMs>>,
}

impl Payer {
    pub(super) fn new(services: Arc<Services>, link: Arc<Link>) -> Self {
        Self { services, link, debts: Mutex::default(), allowances: Mutex::default() }
    }

    /// Records tokens that this node has read.
    pub(super) fn owe(self: &Arc<Self>, server: Server, tokens: u64) {
        if tokens > 0 && self.add(server, |debt| debt.unbilled += tokens) >= PAYMENT_TOKENS {
            self.pay_now(server);
        }
    }

    /// Starts the next payment at once. Free tokens are recorded only for carbon accounting, which is not urgent.
    pub(super) fn pay_now(&self, server: Server) {
        if !server.terms.rate.is_zero() {
            self.with(server, |debt| debt.due.notify_one());
        }
    }

    /// Pays the allowance if the host claims more than this node has counted.
    pub(super) fn on_demand(self: &Arc<Self>, server: Server) {
        self.add(server, |debt| debt.is_demanded = true);
        self.pay_now(server);
    }

    /// Returns why the current payment to a server has failed so far.
    pub(super) fn failure(&self, server: Server) -> Option<String> {
        self.with(server, |debt| debt.failure.clone())?
    }

    /// Changes a debt, which is created if necessary. Returns its unbilled tokens.
    fn add(self: &Arc<Self>, server: Server, change: impl FnOnce(&mut Debt)) -> u64 {
        if server.host == self.services.me() {
            return 0;
        }
        let mut debts = lock(&self.debts);
        let debt = debts.entry((server.host, server.terms)).or_insert_with(|| {
            let debt = Debt::default();
            let payments = Box::pin(Arc::clone(self).run(server, Arc::clone(&debt.due)));
            spawn("model-payments", self.services.shutdown.clone().run_until_cancelled_owned(payments));
            debt
        });
        change(debt);
        debt.unbilled
    }

    /// Pays until nothing is owed, and then forgets the debt.
    async fn run(self: Arc<Self>, server: Server, due: Arc<Notify>) {
        loop {
            let _ = timeout(PAYMENT_DELAY, due.notified()).await;
            let taken = self.with(server, |debt| (take(&mut debt.unbilled), take(&mut debt.is_demanded)));
            let tokens_max = match taken.unwrap_or_default() {
                (0, true) if self.take_allowance(server.host) => ALLOWANCE_TOKENS,
                (counted, _) => counted,
            };
            if tokens_max > 0 {
                self.pay_with_retries(Payment { server, tokens_max, release: None }, &due).await;
            }
            sleep(PAYMENT_PAUSE).await;
            let mut debts = lock(&self.debts);
            let key = (server.host, server.terms);
            if debts.get(&key).is_none_or(|debt| debt.unbilled == 0 && !debt.is_demanded) {
                debts.remove(&key);
                return;
            }
        }
    }

    fn take_allowance(&self, host: NodeId) -> bool {
        let mut allowances = lock(&self.allowances);
        let now = monotonic();
        allowances.retain(|_, at| now.since_ms(*at) < ALLOWANCE_INTERVAL_MS);
        let is_unused = !allowances.contains_key(&host);
        allowances.entry(host).or_insert(now);
        is_unused
    }

    async fn pay_with_retries(&self, mut payment: Payment, due: &Notify) {
        let server = payment.server;
        let started = monotonic();
        let mut pause = RETRY_MIN;
        while let Err(error) = self.pay(&mut payment).await {
            tracing::debug!(host = %server.host, %error, "cannot pay for tokens yet");
            if monotonic().since_ms(started) > GIVE_UP_MS {
                self.services.metrics.count_drops("model_payments", 1);
                break;
            }
            self.with(server, |debt| debt.failure = Some(error.to_string()));
            // A try that reaches the ledger costs fees, so the host must not be able to shorten the pause after it.
            sleep(if error.code == FailureCode::Budget { pause } else { RETRY_MIN }).await;
            let _ = timeout(pause, due.notified()).await;
            pause = RETRY_MAX.min(2 * pause);
        }
        self.with(server, |debt| debt.failure = None);
    }

    /// Pays one receipt. If it is for fewer tokens than were read, the host has forgotten the rest.
    async fn pay(&self, payment: &mut Payment) -> Result<(), Failure> {
        let server @ Server { host, terms, .. } = payment.server;
        let tokens_max = payment.tokens_max;
        let release = match payment.release {
            Some(release) => release,
            None => match self.link.send(host, Request::Bill { terms, tokens_max }, REQUEST_TIMEOUT).await? {
                Response::Receipt(Some(receipt)) if self.is_payable(server, &receipt, tokens_max) => {
                    *payment.release.insert(self.release(server, *receipt).await?)
                }
                Response::Receipt(None) => return Ok(()),
                _ => return Err(LinkError::malformed().into()),
            },
        };
        if let Some(Err(rejected)) = self.services.ledger.wallet().executed(&release)?.map(succeeded) {
            payment.release = None;
            return Err(rejected);
        }
        self.link.send(host, Request::Paid { terms, release }, REQUEST_TIMEOUT).await?;
        Ok(())
    }

    fn is_payable(&self, server: Server, receipt: &TaskReceipt, tokens_max: u64) -> bool {
        let TaskReport { part, module, fuel, tokens, price, host, agent, .. } = receipt.report;
        (part, module, fuel, host, agent) == (0, Skill::Infer.module(), 0, server.host, server.terms.agent)
            && (1..=tokens_max).contains(&tokens)
            && price == token_price(tokens, server.terms.rate)
            && receipt.report.intensity_mg_per_kwh.unwrap_or(0) <= MAX_INTENSITY_MG_PER_KWH
            && self.services.is_signed(receipt)
    }

    /// Pays a receipt. A transaction with an unknown result counts as paid, so that no token is paid twice.
    async fn release(&self, server: Server, receipt: TaskReceipt) -> Result<TxId, Failure> {
        let ledger = &self.services.ledger;
        let payer = self.services.account();
        let price = receipt.report.price;
        let listing =
            self.services.node(server.host).map(|host| Item::Agent(server.name.to_string()).listing_id(&host.account));
        let listed = listing.map(|id| ledger.read(|state| query::listing(state, &id))).transpose()?.flatten();
        let listing = listed.and(listing);
        let open = EscrowOpen {
            task: receipt.report.task,
            module: Skill::Infer.module(),
            capability: Skill::Infer.capability(),
            parts: 1,
            amount_per_part: price,
            reserve_per_part: ledger.read(|state| query::needed_reserve(state, &payer, price, listing))?.total(),
            release_deadline: now().plus_ms(ESCROW_MS),
            mandate: None,
            prepaid: None,
            listing,
            purpose: Purpose::default(),
        };
        let failed = |error: WalletError| Failure::budget(error.to_string());
        let escrow = succeeded(ledger.wallet().execute(Operation::EscrowOpen(open), |_| ()).await.map_err(failed)?)?;
        // The host then credits the payment even if this node crashes before it can report it.
        let announce = |release| {
            let link = Arc::clone(&self.link);
            let paid = Request::Paid { terms: server.terms, release };
            spawn("model-paid", async move { link.send(server.host, paid, REQUEST_TIMEOUT).await.is_ok() });
        };
        let released = match ledger
            .wallet()
            .execute(Operation::EscrowRelease(EscrowRelease { escrow, receipt }), announce)
            .await
        {
            Err(WalletError::Unresolved { id }) => Ok(id),
            released => released.map_err(failed).and_then(succeeded),
        };
        if released.is_err() {
            // If this fails too, the escrow expires.
            let _ = ledger.wallet().execute(Operation::EscrowCancel(EscrowCancel { escrow }), |_| ()).await;
        }
        released
    }

    fn with<T>(&self, server: Server, act: impl FnOnce(&mut Debt) -> T) -> Option<T> {
        lock(&self.debts).get_mut(&(server.host, server.terms)).map(act)
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn succeeded(Executed { id, outcome, .. }: Executed) -> Result<TxId, Failure> {
    match outcome {
        Outcome::Executed { .. } => Ok(id),
        rejected => Err(Failure::budget(rejected.to_string())),
    }
}
