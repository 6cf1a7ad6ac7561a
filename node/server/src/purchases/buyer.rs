//! Admission of purchases. A repeated request does not start a second purchase, and no purchase may exceed its token's
//! remaining spending limit.

use std::net::SocketAddr;
use std::sync::Arc;

use mesh30k_api::purchases::{PurchaseRequest, PurchaseState};
use mesh30k_client::ApiClient;
use mesh30k_client::tasks::{Module, TaskOrder};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_tasks::attached::Tokens;
use mesh30k_types::skill::Skill;
use tokio::sync::{Mutex, watch};

use super::book::{KEPT_MAX, OPEN_MAX, Purchase, RecentPurchases};
use super::payer::{Payer, max_cost};
use crate::problem::{ApiError, sentence};

const INPUT_BYTES_MAX: usize = 512 << 10;
/// Maximum number of output tokens that a purchase from a language model pays for.
const ANSWER_TOKENS_MAX: u64 = 4_096;
/// Deadline for a purchase from a language model. OpenAI clients retry after ten minutes and would pay twice, so the
/// deadline is shorter than that.
const INFER_DEADLINE_MS: u64 = 540_000;

/// Buys work with the node's own account, by calling the node's API like any other client. Clones share the same state.
#[derive(Clone)]
pub struct Buyer {
    api: SocketAddr,
    key: Arc<SecretKey>,
    book: Arc<Mutex<RecentPurchases>>,
    signing: Arc<std::sync::Mutex<()>>,
}

impl Buyer {
    /// Creates a buyer for the node that listens at `api`. `key` is the key of the node's account.
    #[must_use]
    pub fn new(api: SocketAddr, key: SecretKey) -> Self {
        Self { api, key: Arc::new(key), book: Arc::default(), signing: Arc::default() }
    }

    pub(super) fn account(&self) -> AccountId {
        KeyPolicy::single(self.key.public()).account()
    }

    pub(super) async fn purchase(&self, token: Hash, id: Hash) -> Result<Purchase, ApiError> {
        let unknown =
            || format!("this token has no purchase {id}; the node keeps the last {KEPT_MAX} until it restarts");
        self.book.lock().await.get(token, id).ok_or_else(|| ApiError::not_found(unknown()))
    }

    /// Starts a purchase. If the request repeats an earlier one, returns the existing purchase instead.
    pub(super) async fn buy(
        &self,
        tokens: Tokens,
        token: Hash,
        request: PurchaseRequest,
    ) -> Result<Purchase, ApiError> {
        let (sender, state) = watch::channel(PurchaseState::Working);
        let asked = serde_json::to_vec(&request).map_err(|error| ApiError::internal(&error))?;
        let purchase = Purchase { id: id_of(token, &request)?, token, request: Hash::of(&asked), state };
        let mut book = Arc::clone(&self.book).lock_owned().await;
        match book.get(token, purchase.id) {
            Some(first) if first.request == purchase.request => return Ok(first),
            Some(_) => return Err(ApiError::conflict("this request id belongs to another request; use a new one")),
            None if book.is_full() => {
                return Err(ApiError::unavailable(format!("too many purchases (limit {OPEN_MAX}); try again")));
            }
            None => {}
        }
        // The rest runs on its own thread, so it completes even if the caller disconnects.
        let buyer = self.clone();
        let begun = spawn_blocking("purchase", move || {
            let (payer, order) = buyer.quote(request)?;
            let held = max_cost(&order);
            tokens.charge(token, held)?;
            book.insert(purchase.clone());
            spawn_blocking("purchase", move || {
                let (state, cost) = payer.buy(&order);
                if let Err(error) = tokens.refund(token, Uftns(held.0.saturating_sub(cost.0))) {
                    tracing::warn!(%error, %held, %cost, "failed to refund the unspent amount to a token");
                }
                sender.send_replace(state);
            });
            Ok(purchase)
        });
        begun.await.map_err(|_| ApiError::broken())?
    }

    /// Builds an order at the price of the cheapest matching agent, and checks that the node's account can pay for it.
    fn quote(&self, request: PurchaseRequest) -> Result<(Payer, TaskOrder), ApiError> {
        let client = ApiClient::new(&self.api.to_string());
        let (mut order, account) = (order_of(&client, request)?, self.account());
        order.reserve_per_part = Some(order.reserve(&client, &account).map_err(unavailable_error)?);
        let (balance, most) = (client.account(&account).map_err(unavailable_error)?.balance_uftns, max_cost(&order));
        if balance < most {
            return Err(ApiError::refused(format!(
                "this may cost {most}, but the node's account holds only {balance}; fund it with `mesh30k ledger send \
                 AMOUNT {account} --from KEY`"
            )));
        }
        let wallet = Wallet::open(client, SecretKey::clone(&self.key)).map_err(unavailable_error)?;
        Ok((Payer { wallet, signing: Arc::clone(&self.signing) }, order))
    }
}

fn order_of(client: &ApiClient, request: PurchaseRequest) -> Result<TaskOrder, ApiError> {
    let PurchaseRequest { skill, name, input, .. } = request;
    let bytes = input.len();
    if bytes > INPUT_BYTES_MAX {
        return Err(ApiError::too_large(format!("the input has {bytes} bytes; the limit is {INPUT_BYTES_MAX}")));
    }
    let sellers = client.sellers(skill).map_err(unavailable_error)?;
    let cheapest = sellers
        .iter()
        .filter(|row| name.is_none() || row.name == name)
        .find_map(|row| Some((row.skill()?, Uftns(row.price_uftns))));
    let Some((skill, price)) = cheapest else {
        let called = name.map(|name| format!(" called {name}")).unwrap_or_default();
        let able = skill.map(|skill| format!(" with the skill `{skill}`")).unwrap_or_default();
        return Err(ApiError::not_found(format!(
            "no agent{called}{able} is attached now; see `mesh30k mesh find --capability attached`"
        )));
    };
    let mut order = TaskOrder::new(Module::Skill { skill, name }, vec![input.into_bytes()]);
    // An escrow must hold a non-zero amount, even if the agent is free.
    order.amount_per_part = price.max(Uftns(1));
    if skill == Skill::Infer {
        // The price is per 1,000 tokens. A token is at least one byte long, so the input's length bounds its number of
        // tokens.
        let thousands = (bytes as u64 + ANSWER_TOKENS_MAX).div_ceil(1_000);
        order.amount_per_part = Uftns(order.amount_per_part.0.saturating_mul(thousands));
        order.deadline_ms = INFER_DEADLINE_MS;
    }
    Ok(order)
}

fn id_of(token: Hash, request: &PurchaseRequest) -> Result<Hash, ApiError> {
    if let Some(named) = &request.request_id {
        return Ok(Hash::derive("mesh30k purchase id v1", &[token.as_bytes(), named.as_bytes()]));
    }
    let mut id = Hash::ZERO;
    getrandom::fill(&mut id.0).map_err(|error| ApiError::unavailable(format!("cannot get random bytes: {error}")))?;
    Ok(id)
}

fn unavailable_error(error: impl std::error::Error) -> ApiError {
    ApiError::unavailable(sentence(&error))
}
