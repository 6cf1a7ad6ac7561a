//! The optional step of payment on the requester: how much each order of a paid run promises.

use mesh30k_ledger::types::Uftns;
use mesh30k_tasks_core::attached::{OUTPUT_BYTES_MAX, Usage};
use mesh30k_tasks_core::driver::AttemptError;
use mesh30k_tasks_core::funds::Need;
use mesh30k_tasks_core::order::{Order, Signed, Work};
use mesh30k_types::failure::Failure;

use super::attempt::Attempt;
use super::funding::HeldSlot;
use crate::wire::OrderPayment;

/// The first order for an unknown job pays for this much fuel, about half a second.
const FIRST_FUEL: u64 = 2_000_000_000;
/// The first order for a language model pays for an answer of this many tokens.
const FIRST_TOKENS: u32 = 1_000;
/// The same for an at-most-once call, which cannot be repeated if its answer turns out to be too
/// dear.
const AT_MOST_ONCE_TOKENS: u32 = 16_000;
/// A job that reaches its limit gets this many times as much.
const RAISE_FACTOR: u64 = 4;

impl Attempt {
    /// Returns the signed promise to pay for the run from a slot.
    pub(super) fn promise(&self, held: &HeldSlot) -> OrderPayment {
        let services = &self.funding.context.services;
        let order = Order {
            run: self.spec.id,
            agent: self.agent(),
            rate: self.rate(),
            limit: held.limit,
            slot: held.slot,
        };
        let order = Signed::new(
            order,
            &services.ledger.reader().context(),
            &services.host_key.get(),
        );
        OrderPayment {
            order,
            quote: self.spec.target.quote,
        }
    }

    /// Returns the slot for the next order. `is_accepted` says whether the host has accepted an
    /// earlier one.
    pub(super) async fn acquire(
        &self,
        need: Need,
        is_accepted: bool,
    ) -> Result<HeldSlot, AttemptError> {
        let task = &self.funding.task;
        self.funding.acquire(need).await.map_err(|failure| {
            if is_accepted && task.is_at_most_once() {
                AttemptError::Fatal(Failure::incomplete(format!(
                    "node {} has run the call, but cannot be paid: {failure}",
                    self.host()
                )))
            } else {
                AttemptError::Funding(failure)
            }
        })
    }

    pub(super) fn first_need(&self) -> Need {
        let tokens = |prompt_bytes: u64, completion_tokens| {
            Some(Usage {
                prompt_tokens: u32::try_from(prompt_bytes / 2).unwrap_or(u32::MAX),
                completion_tokens,
            })
        };
        let price = |fuel, usage| {
            self.spec
                .work
                .price(self.rate(), fuel, usage)
                .min(self.price_max())
        };
        if self.funding.task.is_at_most_once() && matches!(self.spec.work, Work::Call(_)) {
            let most = price(
                0,
                Some(Usage {
                    completion_tokens: AT_MOST_ONCE_TOKENS,
                    ..self.usage_max(0)
                }),
            );
            return Need {
                least: most,
                wanted: most,
            };
        }
        let wanted = price(
            FIRST_FUEL.max(self.spec.fuel_seen.saturating_mul(2)),
            tokens(self.spec.work.stdin().size, FIRST_TOKENS),
        );
        Need {
            least: price(0, tokens(0, 1)),
            wanted,
        }
    }

    pub(super) fn raised_need(&self, limit: Uftns, least: Uftns) -> Result<Need, Failure> {
        if least <= limit || least > self.price_max() {
            return Err(Failure::declined(format!(
                "the host asks {least}, which its own price does not justify"
            )));
        }
        let wanted = match self.spec.work {
            Work::Job(_) => {
                Uftns(limit.0.saturating_mul(RAISE_FACTOR)).clamp(least, self.price_max())
            }
            Work::Call(_) | Work::Native(_) => least,
        };
        Ok(Need { least, wanted })
    }

    /// Returns the price of the longest possible run.
    fn price_max(&self) -> Uftns {
        let fuel = if let Work::Job(job) = &self.spec.work {
            job.limits.fuel.saturating_add(FIRST_FUEL)
        } else {
            0
        };
        self.spec.work.price(
            self.rate(),
            fuel,
            Some(self.usage_max(OUTPUT_BYTES_MAX as u64)),
        )
    }

    pub(super) fn usage_max(&self, output_bytes: u64) -> Usage {
        let most = Usage {
            prompt_tokens: u32::MAX,
            completion_tokens: u32::MAX,
        };
        Usage::plausible(
            Some(most),
            self.spec.work.stdin().size as usize,
            output_bytes as usize,
        )
    }
}
