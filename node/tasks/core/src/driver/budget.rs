//! The task's budget: the price limit of each paid order.
//!
//! A run's price is not known in advance, so its order has a small limit, which is raised when the
//! job reaches it. What the task has paid, may owe, and has reserved for these limits never exceeds
//! its `--max-cost`. A reservation exists only in memory, and needs no transaction.

use mesh30k_agents_core::{OUTPUT_BYTES_MAX, Usage};
use mesh30k_ledger::features::pricing::ChargeTerms;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::Uftns;
use mesh30k_types::failure::Failure;

use super::attempt::State;
use super::{AttemptError, AttemptId, AttemptSpec, Driver, Effects, Funds};
use crate::order::Work;
use crate::record::Submission;

/// The first order for an unknown job pays for this much fuel, about half a second.
const FIRST_FUEL: u64 = 2_000_000_000;
/// The first order for a language model pays for an answer of this many tokens.
const FIRST_TOKENS: u32 = 1_000;
/// The order for an at-most-once call pays for this many tokens, because the call cannot be
/// repeated with a higher limit.
const AT_MOST_ONCE_TOKENS: u32 = 16_000;
/// A job that reaches its limit gets this many times as much.
const RAISE_FACTOR: u64 = 4;

/// The price limit that an order asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LimitRequest {
    /// The smallest useful limit.
    least: Uftns,
    /// The limit that the order gets if the budget allows it.
    wanted: Uftns,
}

/// An attempt's share of the budget.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    /// The price limit of the order.
    pub(super) limit: Uftns,
    /// The most that the run may cost, with its charges. It is 0 once the run is on a tab, which
    /// counts it instead.
    amount: Uftns,
    pub(super) terms: ChargeTerms,
}

/// The budget's answer to a [`LimitRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LimitDecision {
    Limit(Uftns),
    /// Try again later: other runs or unpaid charges may cost less than they have reserved.
    Wait,
    /// The budget does not cover even the smallest useful limit.
    Short,
}

impl LimitRequest {
    /// Returns the need of a run's first order. `fuel_seen` is the most that another part has used.
    pub(super) fn first(spec: &AttemptSpec, submission: &Submission, fuel_seen: u64) -> Self {
        let work = &spec.work;
        let price = |fuel, usage| {
            let price = work.price(spec.target.candidate.rate, fuel, Some(usage));
            price.min(price_max(spec))
        };
        if submission.spec.options.at_most_once && matches!(work, Work::Call(_)) {
            let longest = Usage {
                completion_tokens: AT_MOST_ONCE_TOKENS,
                ..usage_max(work, 0)
            };
            let most = price(0, longest);
            return Self {
                least: most,
                wanted: most,
            };
        }

        let shortest = Usage {
            prompt_tokens: 0,
            completion_tokens: 1,
        };
        let usual = Usage {
            prompt_tokens: u32::try_from(work.stdin().size / 2).unwrap_or(u32::MAX),
            completion_tokens: FIRST_TOKENS,
        };
        Self {
            least: price(0, shortest),
            wanted: price(FIRST_FUEL.max(fuel_seen.saturating_mul(2)), usual),
        }
    }

    /// Returns the need of a run that has reached `limit`, and whose host asks for `least`.
    fn raised(spec: &AttemptSpec, limit: Uftns, least: Uftns) -> Result<Self, Failure> {
        if least <= limit || least > price_max(spec) {
            return Err(Failure::declined(format!(
                "the host asks {least}, which its own price does not justify"
            )));
        }
        let wanted = match spec.work {
            Work::Job(_) => {
                Uftns(limit.0.saturating_mul(RAISE_FACTOR)).clamp(least, price_max(spec))
            }
            Work::Call(_) | Work::Native(_) => least,
        };
        Ok(Self { least, wanted })
    }

    /// Decides the price limit, given that `room` is left of the budget. `is_busy` says that some
    /// of the budget is reserved or owed.
    fn grant(self, room: Uftns, terms: &ChargeTerms, is_busy: bool) -> LimitDecision {
        let fits = |limit| cost_max(terms, limit) <= room;
        let wanted = self.wanted.max(self.least);
        if fits(wanted) {
            return LimitDecision::Limit(wanted);
        }
        if is_busy {
            return LimitDecision::Wait;
        }
        if !fits(self.least) {
            return LimitDecision::Short;
        }

        // The run gets all that is left, which is found by bisection.
        let mut low = self.least.0;
        let mut high = wanted.0;
        while low < high {
            let middle = low.midpoint(high).saturating_add(1);
            if fits(Uftns(middle)) {
                low = middle;
            } else {
                high = middle.saturating_sub(1);
            }
        }
        LimitDecision::Limit(Uftns(low))
    }
}

impl<E: Effects> Driver<'_, E> {
    /// Returns the most that the task's runs and debts can still take from the payer's balance.
    pub fn commitment(&self) -> Uftns {
        self.reserved()
            .saturating_add(self.effects.record().unlocked_debt())
    }

    /// Gives the waiting attempts their price limits, in the order of their parts.
    pub(super) fn fund_attempts(&mut self) {
        let waiting = self.attempts_in(|state| matches!(state, State::Funding(_)));
        if waiting.is_empty() {
            return;
        }
        let account = self.read_account();
        for id in waiting {
            let granted = account
                .clone()
                .and_then(|(funds, terms)| self.reserve(id, funds, terms));
            match granted {
                Ok(true) => self.on_funded(id),
                Ok(false) => return,
                Err(failure) => self.on_unfunded(id, failure),
            }
        }
    }

    /// Returns whether an attempt waits for funds that only paying the task's debts can free.
    pub(super) fn awaits_settlement(&self) -> bool {
        let mut attempts = self.attempts.values();
        attempts.any(|it| matches!(it.state, State::Funding(_))) && self.reserved().is_zero()
    }

    /// Makes a paused job, or a result above its limit, wait for a limit of at least `least`.
    pub(super) fn raise_limit(&mut self, id: AttemptId, least: Uftns) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        // Release the reservation while waiting, so that two paused runs cannot deadlock.
        let request = match attempt.reservation.take() {
            Some(reservation) => LimitRequest::raised(&attempt.spec, reservation.limit, least),
            None => Err(Failure::declined("the host asks to be paid for a free run")),
        };
        match request {
            Ok(request) => attempt.state = State::Funding(request),
            Err(failure) => self.end_attempt(id, Err(failure.into())),
        }
    }

    /// Frees the reservation of a run that is on a tab now.
    pub(super) fn convert_reservation(&mut self, id: AttemptId) {
        let attempt = self.attempts.get_mut(&id);
        if let Some(reservation) = attempt.and_then(|it| it.reservation.as_mut()) {
            reservation.amount = Uftns::ZERO;
        }
    }

    /// Returns what is left of the task's limit for further runs.
    pub(super) fn room(&self) -> Uftns {
        self.effects.record().room().saturating_sub(self.reserved())
    }

    fn reserved(&self) -> Uftns {
        let reservations = self.attempts.values().filter_map(|it| it.reservation);
        reservations.fold(Uftns::ZERO, |sum, it| sum.saturating_add(it.amount))
    }

    fn read_account(&self) -> Result<(Funds, ChargeTerms), Failure> {
        self.effects.check_may_pay()?;
        Ok((self.effects.funds()?, self.effects.charge_terms()?))
    }

    /// Reserves a price limit for an attempt. Returns `false` if it has to wait.
    fn reserve(
        &mut self,
        id: AttemptId,
        funds: Funds,
        terms: ChargeTerms,
    ) -> Result<bool, Failure> {
        let Some((run, State::Funding(request))) =
            self.attempts.get(&id).map(|it| (it.spec.id, it.state))
        else {
            return Ok(false);
        };
        let charged = self.effects.record().charged_price(id.1.host, run);
        let (limit, amount) = match charged {
            // The budget has counted the run before a restart.
            Some(price) if price >= request.least => (price, Uftns::ZERO),
            Some(_) => {
                return Err(Failure::declined(
                    "the host asks more than it was paid for this run",
                ));
            }
            None => {
                self.payments.check_host(id.1.host)?;
                let Some(limit) = self.find_limit(request, funds, &terms)? else {
                    return Ok(false);
                };
                (limit, cost_max(&terms, limit))
            }
        };

        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.reservation = Some(Reservation {
                limit,
                amount,
                terms,
            });
        }
        Ok(true)
    }

    fn find_limit(
        &self,
        request: LimitRequest,
        funds: Funds,
        terms: &ChargeTerms,
    ) -> Result<Option<Uftns>, Failure> {
        let room = self.room();
        let affordable = room.min(funds.spendable.saturating_sub(self.commitment()));
        let is_busy = !self.reserved().is_zero() || !self.is_paid_up();
        let max_cost = self.effects.record().max_cost();
        let balance = funds.balance;
        let needed = cost_max(terms, request.least);

        match request.grant(affordable, terms, is_busy) {
            LimitDecision::Limit(limit) => Ok(Some(limit)),
            // The other parts keep their reservations until this one is ready.
            LimitDecision::Wait if self.is_gathering() => Err(Failure::budget(format!(
                "the limit of {max_cost} or the balance of {balance} does not cover all parts at \
                 once; raise --max-cost, or add funds"
            ))),
            LimitDecision::Wait => Ok(None),
            LimitDecision::Short if needed > room => Err(Failure::limit_reached(format!(
                "the next part needs at least {needed}, but only {room} is left of the limit of \
                 {max_cost}"
            ))),
            LimitDecision::Short => Err(Failure::budget(format!(
                "the next part costs at least {needed} plus fees, but account {} has {balance}; \
                 {HOW_TO_GET_FUNDS}",
                self.submission.payer
            ))),
        }
    }

    fn on_unfunded(&mut self, id: AttemptId, failure: Failure) {
        let is_ordered = self.attempts.get(&id).is_some_and(|it| it.is_ordered);
        let error = if is_ordered && self.submission.spec.options.at_most_once {
            AttemptError::Fatal(Failure::incomplete(format!(
                "node {} has run the call, but cannot be paid: {failure}",
                id.1.host
            )))
        } else {
            AttemptError::Funding(failure)
        };
        self.end_attempt(id, Err(error));
    }
}

/// Returns a price plus the most that its charges can be.
pub(super) fn cost_max(terms: &ChargeTerms, price: Uftns) -> Uftns {
    // Royalties are rounded down, so the royalty on a sum can exceed the sum of the royalties.
    let rounding = Uftns((terms.royalty_ppm > 0).into());
    price
        .saturating_add(terms.reserve(price).total())
        .saturating_add(rounding)
}

/// Returns the most tokens that a call with an output of this size can have used.
pub(super) fn usage_max(work: &Work, output_bytes: u64) -> Usage {
    let most = Usage {
        prompt_tokens: u32::MAX,
        completion_tokens: u32::MAX,
    };
    Usage::plausible(
        Some(most),
        work.stdin().size as usize,
        output_bytes as usize,
    )
}

/// Returns the price of the longest possible run.
fn price_max(spec: &AttemptSpec) -> Uftns {
    let fuel = match &spec.work {
        Work::Job(job) => job.limits.fuel.saturating_add(FIRST_FUEL),
        Work::Call(_) | Work::Native(_) => 0,
    };
    let usage = usage_max(&spec.work, OUTPUT_BYTES_MAX as u64);
    spec.work
        .price(spec.target.candidate.rate, fuel, Some(usage))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn run_gets_the_largest_limit_that_fits(
            least in 0..5_000_u64,
            wanted in 0..20_000_u64,
            room in 0..20_000_u64,
            royalty_ppm in 0..200_000_u64,
        ) {
            let terms = ChargeTerms { carbon_price: 1, premium_ppm: 100_000, royalty_ppm };
            let request = LimitRequest { least: Uftns(least), wanted: Uftns(wanted) };
            let fitting = (least..=wanted.max(least))
                .map(Uftns)
                .rfind(|limit| cost_max(&terms, *limit).0 <= room);
            let expected = fitting.map_or(LimitDecision::Short, LimitDecision::Limit);
            prop_assert_eq!(request.grant(Uftns(room), &terms, false), expected);
        }

        #[test]
        fn sum_of_runs_costs_no_more_than_was_reserved_for_them(
            prices in prop::collection::vec(0..5_000_u64, 1..40),
            carbon_price in 0..2_u64,
            royalty_ppm in 0..200_000_u64,
        ) {
            let terms = ChargeTerms { carbon_price, premium_ppm: 0, royalty_ppm };
            let sum = Uftns(prices.iter().sum());
            let reserved: u64 = prices.iter().map(|price| cost_max(&terms, Uftns(*price)).0).sum();
            prop_assert!(sum.0 + terms.reserve(sum).total().0 <= reserved);
        }
    }
}
