//! Reserves the cost of a call's tokens before they are read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mesh30k_agents_core::{Usage, token_price};
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::Uftns;
use mesh30k_models_core::calls::PIECE_TOKENS_MAX;
use mesh30k_tasks::{TaskError, blocking};
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::{Failure, FailureCode};

use super::Shared;
use super::debts::PAYMENT_TOKENS;
use super::directory::Server;
use super::group::CallGroup;

/// The fees of one payment, at about twice the minimum base fee.
pub(super) const PAYMENT_FEES_UFTNS: u64 = 100;
/// A reservation grows by this many tokens at a time, if the budget allows.
const STEP_TOKENS: u32 = 1_024;

/// The money reserved for one call. It counts against the group's budget, the node's balance and
/// the spending token's limit.
pub(super) struct Reservation {
    shared: Arc<Shared>,
    server: Server,
    payer: Payer,
    group: CallGroup,
    amount: Uftns,
    /// The most that the call may be billed.
    pub(super) covered: Usage,
}

impl Reservation {
    pub(super) const fn new(
        shared: Arc<Shared>,
        server: Server,
        payer: Payer,
        group: CallGroup,
    ) -> Self {
        Self {
            shared,
            server,
            payer,
            group,
            amount: Uftns::ZERO,
            covered: Usage {
                prompt_tokens: 0,
                completion_tokens: 0,
            },
        }
    }

    /// Grows the reservation, if necessary, so that it covers one more piece of the answer after
    /// `used`.
    pub(super) async fn extend(&mut self, used: Usage) -> Result<(), Failure> {
        let ahead = |tokens| Usage {
            completion_tokens: used.completion_tokens.saturating_add(tokens),
            ..self.covered
        };
        let least = ahead(PIECE_TOKENS_MAX);
        let wanted = ahead(STEP_TOKENS);
        if least.completion_tokens <= self.covered.completion_tokens {
            return Ok(());
        }

        // Near the end of the budget, a whole step may not fit although one more piece does.
        match self.cover(wanted).await {
            Err(failure) if failure.code == FailureCode::Budget => self.cover(least).await,
            covered => covered,
        }
    }

    /// Raises the reservation to `usage`.
    pub(super) async fn cover(&mut self, usage: Usage) -> Result<(), Failure> {
        let cost = self.cost(usage)?;
        let more = cost.saturating_sub(self.amount);
        if !more.is_zero() {
            self.group.reserve(more)?;
            self.hold_funds(more.0, cost)
                .await
                .inspect_err(|_| self.group.release(more))?;
            self.amount = cost;
        }
        // A free call needs no further checks.
        let completion_tokens = if self.server.terms.rate.is_zero() {
            u32::MAX
        } else {
            usage.completion_tokens
        };
        self.covered = Usage {
            completion_tokens,
            ..usage
        };
        Ok(())
    }

    /// Reserves `more` uFTNS of the balance and of the token's limit, for a call that may cost
    /// `cost` in all.
    async fn hold_funds(&self, more: u64, cost: Uftns) -> Result<(), Failure> {
        let services = &self.shared.context.services;
        let account = services.account();
        let balance = services
            .ledger
            .reader()
            .read(|state| query::account(state, &account))?
            .unwrap_or_default()
            .balance;

        // Concurrent calls share the balance, so their reservations are added up atomically.
        let add = |reserved: u64| {
            reserved
                .checked_add(more)
                .filter(|total| *total <= balance.0)
        };
        if let Err(reserved) =
            self.shared
                .reserved_uftns
                .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
        {
            return Err(Failure::budget(format!(
                "this request may cost {cost}, but the node's account {account} has only {} \
                 available; {HOW_TO_GET_FUNDS}",
                Uftns(balance.0.saturating_sub(reserved))
            )));
        }

        // If the spending token refuses the charge, the reservation above is undone.
        let tokens = services.tokens.clone();
        if let Payer::Token(token) = self.payer
            && let Err(error) = blocking(move || tokens.charge(token, Uftns(more))).await
        {
            self.shared
                .reserved_uftns
                .fetch_sub(more, Ordering::Relaxed);
            return Err(TaskError::Token(error).into());
        }
        Ok(())
    }

    /// Releases the reservation. The group and the spending token keep the charge for `usage`.
    pub(super) async fn settle(self, usage: Usage) {
        self.shared
            .reserved_uftns
            .fetch_sub(self.amount.0, Ordering::Relaxed);

        let unspent = match self.cost(usage) {
            Ok(cost) => self.amount.saturating_sub(cost),
            Err(error) => {
                tracing::warn!(%error, reserved = %self.amount, "cannot price a call; its token is not refunded");
                return;
            }
        };

        self.group.release(unspent);
        let tokens = self.shared.context.services.tokens.clone();
        if let Payer::Token(token) = self.payer
            && !unspent.is_zero()
            && let Err(error) = blocking(move || tokens.refund(token, unspent)).await
        {
            tracing::warn!(%error, %unspent, "cannot refund a spending token");
        }
    }

    /// Returns the price of `usage`, the highest possible charges, and an estimate of the fees. The
    /// actual charges and fees are not known for one call, because many calls share a payment.
    fn cost(&self, usage: Usage) -> Result<Uftns, Failure> {
        let services = &self.shared.context.services;
        let price = token_price(usage.tokens(), self.server.terms.rate);
        if usage.tokens() == 0
            || self.server.host == services.me()
            || !services.kind().is_work_paid() && price.is_zero()
        {
            return Ok(Uftns::ZERO);
        }

        let charges = services
            .ledger
            .reader()
            .read(|state| query::needed_reserve(state, &services.account(), price, None))?;
        let payments = if services.kind().is_work_paid() {
            u64::from(usage.completion_tokens) / PAYMENT_TOKENS + 1
        } else {
            0
        };

        Ok(price
            .saturating_add(charges.total())
            .saturating_add(Uftns(payments * PAYMENT_FEES_UFTNS)))
    }
}
