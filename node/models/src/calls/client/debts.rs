//! Counts the tokens that this node has read, and decides when to pay their hosts.
//!
//! One payment covers all calls with one purpose to one agent, and runs in the background. It asks
//! the host for a receipt, pays that with a [`Payment`], and tells the host.

use std::collections::BTreeMap;
use std::mem::take;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::token_price;
use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::operation::{EscrowOpen, EscrowRelease, MAX_INTENSITY_MG_PER_KWH, Operation};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{EscrowId, NodeId, Purpose, Skill, TimeMs, TxId, Uftns};
use mesh30k_models_core::calls::CREDIT_TOKENS;
use mesh30k_payments::Payment;
use mesh30k_payments::payment::{Action, ESCROW_MS, Opening, Stage};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::request::Request;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::engine::submit;
use mesh30k_tasks::{Services, now};
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::allowances::Allowances;
use super::directory::Server;
use super::escrows::Escrows;
use super::link::{Link, LinkError};
use super::reservation::PAYMENT_FEES_UFTNS;
use super::unpaid::Unpaid;
use crate::calls::wire::{GetReceipt, ModelRequest, Paid, Refusable, Terms};

/// Number of unpaid tokens that triggers a payment. It is half the credit, so that the payment is
/// final before the credit runs out.
pub(super) const PAYMENT_TOKENS: u64 = CREDIT_TOKENS as u64 / 2;
/// Maximum delay before a smaller debt is paid. The host's grace period is longer.
const PAYMENT_DELAY: Duration = Duration::from_secs(2);
/// Minimum pause between two payments to one agent, which limits the fees.
const PAYMENT_PAUSE: Duration = Duration::from_millis(100);
/// This node stops trying to pay after this long. The host has written off the debt by then.
const GIVE_UP_MS: u64 = 600_000;
/// Delay before the host is asked again.
const RETRY: Backoff = Backoff::from_millis(500, 30_000);

/// What this node owes one agent. A task pays it for as long as it exists.
#[derive(Default)]
struct Debt {
    /// Tokens read since the last payment began, by the purpose of their calls. No entry is 0.
    unbilled: BTreeMap<Purpose, u64>,
    /// Tokens moved out of `unbilled` whose payment is not yet on the ledger.
    paying: BTreeMap<Purpose, u64>,
    /// True if the host has been waiting for a payment, although this node may have paid for all
    /// that it has read.
    is_demanded: bool,
    /// Wakes the payment task before [`PAYMENT_DELAY`] is over.
    due: Arc<Notify>,
    failure: Option<Failure>,
    /// When the wallet got the transaction whose outcome the payment awaits.
    submitted_at: Option<TimeMs>,
}

/// The state of one payment, kept across its retries.
struct Settlement {
    server: Server,
    purpose: Purpose,
    tokens_max: u64,
    /// The tokens of the last receipt that this node has tried to pay.
    billed_tokens: u64,
    /// The release transaction, until the host has confirmed it. Asking for another receipt before
    /// then would pay twice.
    release: Option<TxId>,
    /// True if the last try went to the ledger, which costs fees.
    has_used_ledger: bool,
}

/// What this node owes for model calls.
pub(super) struct Debts {
    services: Arc<Services>,
    link: Arc<Link>,
    escrows: Escrows,
    owed: Mutex<BTreeMap<(NodeId, Terms), Debt>>,
    allowances: Mutex<Allowances>,
}

impl Debts {
    /// Keeps its escrows in `dir`, and cancels those that an earlier run has left there.
    pub(super) fn open(
        services: Arc<Services>,
        link: Arc<Link>,
        dir: &Path,
    ) -> Result<Arc<Self>, FileError> {
        let (escrows, leftover) =
            Escrows::open(dir).map_err(|error| FileError::unwritten(dir, error))?;
        let debts = Arc::new(Self {
            services,
            link,
            escrows,
            owed: Mutex::default(),
            allowances: Mutex::default(),
        });

        for escrow in leftover {
            let shutdown = debts.services.shutdown.clone();
            let debts = Arc::clone(&debts);
            let cancel = async move {
                let payment = Payment::cancel(Failure::unavailable("the node has restarted"));
                let stage = Stage::Signed(Opening {
                    escrow,
                    signed_at: now(),
                });
                if let Err(error) = debts.drive(payment, stage, None).await {
                    // A cancelled payment may end with the failure that it was given above.
                    tracing::debug!(%escrow, %error, "finished cancelling a leftover escrow");
                }
            };
            spawn(
                "model-refund",
                shutdown.run_until_cancelled_owned(Box::pin(cancel)),
            );
        }
        Ok(debts)
    }

    /// Records tokens that this node has read.
    pub(super) fn owe(self: &Arc<Self>, server: Server, purpose: Purpose, tokens: u64) {
        let count = |debt: &mut Debt| *debt.unbilled.entry(purpose).or_default() += tokens;
        if tokens > 0 && self.add(server, count) >= PAYMENT_TOKENS {
            self.pay_now(server);
        }
    }

    /// Starts the next payment at once. Free tokens are recorded only for carbon accounting, which
    /// is not urgent.
    pub(super) fn pay_now(&self, server: Server) {
        if !server.terms.rate.is_zero() {
            self.with_debt(server, |debt| debt.due.notify_one());
        }
    }

    /// Pays from the host's allowance if the host claims more than this node has counted.
    pub(super) fn on_demand(self: &Arc<Self>, server: Server) {
        self.add(server, |debt| debt.is_demanded = true);
        self.pay_now(server);
    }

    /// Describes the pending payment to `server`.
    pub(super) fn unpaid(&self, server: Server) -> Result<Unpaid, Failure> {
        let payer = self.services.account();
        let reader = self.services.ledger.reader();
        let account = reader.read(|state| query::account(state, &payer))?;
        let needed = self.total().saturating_add(Uftns(PAYMENT_FEES_UFTNS));

        let pending = self.with_debt(server, |debt| (debt.submitted_at, debt.failure.clone()));
        let (submitted_at, failure) = pending.unwrap_or_default();
        Ok(Unpaid {
            stopped: self.stopped(),
            submitted_ms: submitted_at.map(|at| monotonic().since_ms(at)),
            lacks_funds: account.unwrap_or_default().balance < needed,
            failure,
        })
    }

    /// Returns why this node follows no blocks, and so completes no payment, until its owner acts.
    pub(super) fn stopped(&self) -> Option<String> {
        let ledger = &self.services.ledger;
        if let Ok(Some(outdated)) = ledger.reader().outdated() {
            return Some(outdated.to_string());
        }
        ledger
            .halt_state()
            .reason()
            .or_else(|| ledger.disk().refusal())
    }

    /// Returns the price of all unpaid tokens.
    pub(super) fn total(&self) -> Uftns {
        let mut total = Uftns::ZERO;
        for ((_, terms), debt) in self.owed.lock().iter() {
            let tokens = debt.unbilled.values().chain(debt.paying.values()).sum();
            total = total.saturating_add(token_price(tokens, terms.rate));
        }
        total
    }

    /// Changes a debt, which is created if necessary. Returns its unbilled tokens.
    fn add(self: &Arc<Self>, server: Server, change: impl FnOnce(&mut Debt)) -> u64 {
        if server.host == self.services.me() {
            return 0;
        }
        let mut debts = self.owed.lock();
        let debt = debts.entry((server.host, server.terms)).or_insert_with(|| {
            let debt = Debt::default();
            let payments = Box::pin(Arc::clone(self).run(server, Arc::clone(&debt.due)));
            spawn(
                "model-payments",
                self.services
                    .shutdown
                    .clone()
                    .run_until_cancelled_owned(payments),
            );
            debt
        });
        change(debt);
        debt.unbilled.values().sum()
    }

    /// Pays until nothing is owed, and then forgets the debt.
    async fn run(self: Arc<Self>, server: Server, due: Arc<Notify>) {
        loop {
            let _ = timeout(PAYMENT_DELAY, due.notified()).await;
            let taken = self.with_debt(server, |debt| {
                debt.paying = take(&mut debt.unbilled);
                (debt.paying.clone(), take(&mut debt.is_demanded))
            });
            let (unbilled, is_demanded) = taken.unwrap_or_default();

            // The host demands a payment for tokens that this node has not counted. Pay it from the
            // host's allowance.
            if unbilled.is_empty() && is_demanded {
                let reserved = self.allowances.lock().reserve(server.host, monotonic());
                let billed_tokens = self
                    .pay_with_retries(server, Purpose::default(), reserved.tokens, &due)
                    .await;
                self.allowances
                    .lock()
                    .settle(server.host, &reserved, billed_tokens);
            }

            // An escrow has only one purpose, so each purpose needs its own payment. They run one
            // after another, because the host has only one open receipt at a time.
            for (purpose, tokens) in unbilled {
                self.pay_with_retries(server, purpose, tokens, &due).await;
                self.with_debt(server, |debt| debt.paying.remove(&purpose));
            }

            sleep(PAYMENT_PAUSE).await;
            let mut debts = self.owed.lock();
            let key = (server.host, server.terms);
            if debts
                .get(&key)
                .is_none_or(|debt| debt.unbilled.is_empty() && !debt.is_demanded)
            {
                debts.remove(&key);
                return;
            }
        }
    }

    /// Pays for at most `tokens_max` tokens. Returns the tokens that the host has billed.
    async fn pay_with_retries(
        &self,
        server: Server,
        purpose: Purpose,
        tokens_max: u64,
        due: &Notify,
    ) -> u64 {
        if tokens_max == 0 {
            return 0;
        }

        let mut payment = Settlement {
            server,
            purpose,
            tokens_max,
            billed_tokens: 0,
            release: None,
            has_used_ledger: false,
        };

        let started = monotonic();
        for retries in 0.. {
            let Err(error) = self.pay(&mut payment).await else {
                break;
            };

            tracing::debug!(host = %server.host, %error, "cannot pay for tokens yet");
            if monotonic().since_ms(started) > GIVE_UP_MS {
                self.services.metrics.count_drops("model_payments", 1);
                break;
            }
            self.with_debt(server, |debt| debt.failure = Some(error));

            // The host must not be able to shorten the pause after a try that has cost fees.
            sleep(RETRY.delay(if take(&mut payment.has_used_ledger) {
                retries
            } else {
                0
            }))
            .await;
            let _ = timeout(RETRY.delay(retries), due.notified()).await;
        }

        self.with_debt(server, |debt| debt.failure = None);
        payment.billed_tokens
    }

    /// Pays one receipt. If it is for fewer tokens than were read, the host has forgotten the rest.
    async fn pay(&self, payment: &mut Settlement) -> Result<(), Failure> {
        let server @ Server { host, terms, .. } = payment.server;
        let tokens_max = payment.tokens_max;

        // A retry reuses the release of an earlier try, so that the tokens are not paid twice.
        let release = match payment.release {
            Some(release) => release,
            None => match self.ask(host, GetReceipt { terms, tokens_max }).await? {
                Some(receipt) if self.is_payable(server, &receipt, tokens_max) => {
                    let open = self.escrow_for(server, payment.purpose, &receipt)?;
                    let release = EscrowRelease {
                        escrow: EscrowId::ZERO,
                        receipt: *receipt,
                        deficit_ug: 0,
                        extra_ug: 0,
                    };

                    payment.has_used_ledger = true;
                    payment.billed_tokens = receipt.report.tokens;
                    let paid = self.drive(Payment::new(open, release), Stage::New, Some(server));
                    // After a month, the host has forgotten the debt.
                    let Some(release) = Box::pin(paid).await? else {
                        return Ok(());
                    };
                    release
                }
                None => return Ok(()),
                _ => return Err(LinkError::malformed().into()),
            },
        };

        payment.release = Some(release);
        self.with_debt(server, |debt| debt.paying.remove(&payment.purpose));
        self.ask(host, Paid { terms, release }).await?;
        Ok(())
    }

    /// Runs a payment to its end, and returns its release.
    ///
    /// Debts live in memory, so a restart never repeats a payment, and its stage needs no sync.
    async fn drive(
        &self,
        mut payment: Payment,
        mut stage: Stage,
        server: Option<Server>,
    ) -> Result<Option<TxId>, Failure> {
        loop {
            let action = payment.step(stage, &*self.services);
            match action {
                Action::Submit(operation) => {
                    let is_opening = matches!(*operation, Operation::EscrowOpen(_));
                    let payee =
                        server.filter(|_| matches!(*operation, Operation::EscrowRelease(_)));
                    let on_signed = |tx| {
                        if is_opening {
                            self.forget_escrow(stage);
                            stage = Stage::Signed(Opening {
                                escrow: tx,
                                signed_at: now(),
                            });
                            self.escrows.add(&tx)?;
                        } else if let Some(payee) = payee {
                            self.announce(payee, tx);
                        }
                        Ok(())
                    };

                    self.set_submitted_at(server, Some(monotonic()));
                    payment.on_answer(submit(&self.services, *operation, on_signed).await);
                    self.set_submitted_at(server, None);
                }
                Action::Commit(opening) => {
                    stage = Stage::Opened(opening);
                    payment.on_committed(Ok(()));
                }
                Action::Wait { delay_ms, cause } => {
                    tracing::debug!(%cause, delay_ms, "a payment backs off");
                    if let Some(server) = server {
                        self.with_debt(server, |debt| debt.failure = Some(cause));
                    }
                    sleep(Duration::from_millis(delay_ms)).await;
                }
                Action::Finish(paid) => {
                    self.forget_escrow(stage);
                    return paid.map(|paid| paid.release);
                }
            }
        }
    }

    fn set_submitted_at(&self, server: Option<Server>, at: Option<TimeMs>) {
        if let Some(server) = server {
            self.with_debt(server, |debt| debt.submitted_at = at);
        }
    }

    fn forget_escrow(&self, stage: Stage) {
        if let Stage::Signed(opening) | Stage::Opened(opening) = stage {
            self.escrows.remove(&opening.escrow);
        }
    }

    /// Tells the host a release's id before the release is submitted, so that the host credits it
    /// even if this node crashes.
    fn announce(&self, Server { host, terms, .. }: Server, release: TxId) {
        let link = Arc::clone(&self.link);
        spawn("model-paid", async move {
            link.send(host, Paid { terms, release }).await
        });
    }

    /// Sends a payment request to the host. Every error becomes `Unavailable`, because the error is
    /// passed on to the waiting call. If the host could choose the code, it could prevent the
    /// failover and avoid its own penalty.
    async fn ask<T>(
        &self,
        host: NodeId,
        request: impl Request<ModelRequest, Answer = Refusable<T>> + Clone,
    ) -> Result<T, Failure> {
        let response = self.link.send(host, request).await;
        response.map_err(|error| Failure::unavailable(Failure::from(error).to_string()))
    }

    fn is_payable(&self, server: Server, receipt: &TaskReceipt, tokens_max: u64) -> bool {
        let TaskReport {
            part,
            module,
            fuel,
            tokens,
            price,
            host,
            agent,
            ..
        } = receipt.report;
        (part, module, fuel, host, agent)
            == (0, Skill::Infer.module(), 0, server.host, server.terms.agent)
            && receipt.report.runs == 1
            && (1..=tokens_max).contains(&tokens)
            && price == token_price(tokens, server.terms.rate)
            && receipt.report.intensity_mg_per_kwh.unwrap_or(0) <= MAX_INTENSITY_MG_PER_KWH
            && self.services.is_signed(receipt)
    }

    /// Returns the escrow for a receipt's exact price.
    fn escrow_for(
        &self,
        server: Server,
        purpose: Purpose,
        receipt: &TaskReceipt,
    ) -> Result<EscrowOpen, Failure> {
        let ledger = &self.services.ledger;
        let payer = self.services.account();
        let price = receipt.report.price;

        let listing = self
            .services
            .node(server.host)
            .map(|host| Item::Agent(server.name.to_string()).listing_id(&host.account));
        let listed = listing
            .map(|id| ledger.reader().read(|state| query::listing(state, &id)))
            .transpose()?
            .flatten();
        let listing = listed.and(listing);

        Ok(EscrowOpen {
            task: receipt.report.task,
            module: Skill::Infer.module(),
            capability: Skill::Infer.capability(),
            parts: 1,
            amount_per_part: price,
            reserve_per_part: ledger
                .reader()
                .read(|state| query::needed_reserve(state, &payer, price, listing))?
                .total(),
            release_deadline: now().plus_ms(ESCROW_MS),
            mandate: None,
            listing,
            purpose,
        })
    }

    fn with_debt<T>(&self, server: Server, act: impl FnOnce(&mut Debt) -> T) -> Option<T> {
        self.owed
            .lock()
            .get_mut(&(server.host, server.terms))
            .map(act)
    }
}
