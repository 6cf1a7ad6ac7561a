//! Which purchases are begun: each once, and none that could cost more than its token has left.

use std::net::SocketAddr;
use std::sync::Arc;

use mesh30k_api::client::ApiClient;
use mesh30k_api::client::tasks::{Module, TaskOrder};
use mesh30k_api::client::wallet::Wallet;
use mesh30k_api::purchases::{PurchaseRequest, PurchaseState};
use mesh30k_core::attached::Skill;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use mesh30k_runtime::supervise::spawn_blocking;
use tokio::sync::{Mutex, watch};

use super::book::{Book, KEPT_MAX, OPEN_MAX, Purchase};
use super::payer::{Payer, most_cost};
use crate::api::problem::{ApiError, sentence};
use crate::attached::Tokens;

const INPUT_BYTES_MAX: usize = 512 << 10;
/// The longest answer of a model that is paid for.
const ANSWER_TOKENS_MAX: u64 = 4_096;
/// Less than the ten minutes after which OpenAI's clients ask again, and would pay again.
const INFER_DEADLINE_MS: u64 = 540_000;

/// Buys with the node's own account, as any client of its API would. Clones are the same.
#[derive(Clone)]
pub struct Buyer {
    api: SocketAddr,
    key: Arc<SecretKey>,
    book: Arc<Mutex<Book>>,
    signing: Arc<std::sync::Mutex<()>>,
}

impl Buyer {
    /// Of the node that listens at `api` and whose account has this key.
    #[must_use]
    pub fn new(api: SocketAddr, key: SecretKey) -> Self {
        Self { api, key: Arc::new(key), book: Arc::default(), signing: Arc::default() }
    }

    pub(super) fn account(&self) -> AccountId {
        KeyPolicy::single(self.key.public()).account()
    }

    pub(super) async fn purchase(&self, token: Hash, id: Hash) -> Result<Purchase, ApiError> {
        let unknown = || format!("no purchase {id} of this token is among the last {KEPT_MAX} since the node started");
        self.book.lock().await.get(token, id).ok_or_else(|| ApiError::not_found(unknown()))
    }

    /// Begins a purchase, or finds the one that the request repeats.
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
            Some(_) => return Err(ApiError::conflict("this request id was used for something else; take a new one")),
            None if book.is_full() => {
                return Err(ApiError::unavailable(format!("{OPEN_MAX} purchases are under way; try again")));
            }
            None => {}
        }
        // From here on it does not matter whether the caller hangs up.
        let buyer = self.clone();
        let begun = spawn_blocking("purchase", move || {
            let (payer, order) = buyer.quote(request)?;
            let held = most_cost(&order);
            tokens.charge(token, held)?;
            book.insert(purchase.clone());
            spawn_blocking("purchase", move || {
                let (state, cost) = payer.buy(&order);
                if let Err(error) = tokens.refund(token, Uftns(held.0.saturating_sub(cost.0))) {
                    tracing::warn!(%error, %held, %cost, "a token stays charged with more than a purchase cost");
                }
                sender.send_replace(state);
            });
            Ok(purchase)
        });
        begun.await.map_err(|_| ApiError::broken())?
    }

    /// The order for the cheapest agent that is as wanted, if the account can pay for it.
    fn quote(&self, request: PurchaseRequest) -> Result<(Payer, TaskOrder), ApiError> {
        let client = ApiClient::new(&self.api.to_string());
        let (mut order, account) = (order_of(&client, request)?, self.account());
        order.reserve_per_part = Some(order.reserve(&client, &account).map_err(not_now)?);
        let (balance, most) = (client.account(&account).map_err(not_now)?.balance_uftns, most_cost(&order));
        if balance < most {
            return Err(ApiError::refused(format!(
                "this can cost {most} and the node's account holds {balance}; fill it with `mesh30k ledger send AMOUNT \
                 {account} --from KEY`"
            )));
        }
        let wallet = Wallet::open(client, SecretKey::clone(&self.key)).map_err(not_now)?;
        Ok((Payer { wallet, signing: Arc::clone(&self.signing) }, order))
    }
}

fn order_of(client: &ApiClient, request: PurchaseRequest) -> Result<TaskOrder, ApiError> {
    let PurchaseRequest { skill, name, input, .. } = request;
    let bytes = input.len();
    if bytes > INPUT_BYTES_MAX {
        return Err(ApiError::too_large(format!("the input has {bytes} bytes, at most {INPUT_BYTES_MAX} are taken")));
    }
    let sellers = client.sellers(skill).map_err(not_now)?;
    let cheapest = sellers
        .iter()
        .filter(|row| name.is_none() || row.name == name)
        .find_map(|row| Some((row.skill()?, Uftns(row.price_uftns))));
    let Some((skill, price)) = cheapest else {
        let called = name.map(|name| format!(" called {name}")).unwrap_or_default();
        let able = skill.map(|skill| format!(" that can {skill}")).unwrap_or_default();
        return Err(ApiError::not_found(format!(
            "no agent{called}{able} is attached now; see `mesh30k mesh find --capability attached`"
        )));
    };
    let mut order = TaskOrder::new(Module::Skill { skill, name }, vec![input.into_bytes()]);
    // An escrow can't be empty.
    order.amount_per_part = price.max(Uftns(1));
    if skill == Skill::Infer {
        // The price is that of 1,000 tokens, and none is shorter than a byte.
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
    getrandom::fill(&mut id.0).map_err(|error| ApiError::unavailable(format!("no random bytes: {error}")))?;
    Ok(id)
}

fn not_now(error: impl std::error::Error) -> ApiError {
    ApiError::unavailable(sentence(&error))
}
