//! Queries for an account's paid and pending automatic rewards.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, State, account, earnings, jail, period, reward_interval, tip};
use crate::features::emission::{EarningsRecord, PeriodRecord};
use crate::features::grants::GrantRecord;
use crate::state::read;
use crate::types::{AccountId, PERIOD_MS, TimeMs, Uftns, period_of};

/// An account's automatic rewards for validating and hosting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AutomaticRewards {
    /// Rewards paid so far, or `None` if there were none.
    pub paid: Option<EarningsRecord>,
    /// End of the account's current or last jail term. The account earns nothing for a reward interval that overlaps
    /// the term.
    pub locked_until: Option<TimeMs>,
    /// The pending validator reward, or `None` if the account is not a validator.
    pub seat: Option<ValidatorReward>,
    /// Pending hosting rewards, per period.
    pub work: Vec<HostingReward>,
}

/// A pending validator reward, paid by the first block of the next period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValidatorReward {
    /// Start of the unpaid interval.
    pub since: TimeMs,
    /// The reward accrued up to the last block.
    pub amount: Uftns,
}

/// A pending hosting reward. It is paid when a block modifies the account after the period has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostingReward {
    /// The period: block time / [`PERIOD_MS`].
    pub period: u64,
    /// Whether the period has ended, so that the amount no longer changes.
    pub is_over: bool,
    /// The reward weight of the work.
    pub weight: Uftns,
    /// The reward. For the current period, an estimate.
    pub amount: Uftns,
    /// The inputs for the period's reward calculation, or `None` if its rewards have expired.
    pub of: Option<PeriodRecord>,
}

/// Returns an account's paid and pending automatic rewards.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn own_pay(state: State<'_>, id: &AccountId) -> Answer<AutomaticRewards> {
    let now = tip(state)?.time;
    let locked_until = jail(state, id)?.map(|record| record.until);
    let is_free = |since: TimeMs| locked_until.is_none_or(|until| until <= since);
    let unless_locked = |since, amount| if is_free(since) { amount } else { Uftns::ZERO };
    let work = account(state, id)?.unwrap_or_default().hosted.into_iter().map(|work| {
        let of = period(state, work.period)?;
        let amount = of.map_or(Uftns::ZERO, |of| of.hosting_pay(work.weight));
        let amount = unless_locked(TimeMs(work.period.saturating_mul(PERIOD_MS)), amount);
        Ok(HostingReward {
            period: work.period,
            is_over: work.period < period_of(now),
            weight: work.weight,
            amount,
            of,
        })
    });
    let work = work.collect::<Answer<_>>()?;
    let reward_interval = reward_interval(state)?;
    let seats = reward_interval.accounts.iter().filter(|holder| *holder == id).count() as u64;
    let running = period(state, period_of(now))?.unwrap_or_default();
    let each = running.validator_reward(now.since_ms(reward_interval.since), reward_interval.accounts.len());
    let amount = unless_locked(reward_interval.since, Uftns(each.0.saturating_mul(seats)));
    let seat = (seats > 0).then_some(ValidatorReward { since: reward_interval.since, amount });
    Ok(AutomaticRewards { paid: earnings(state, id)?, locked_until, seat, work })
}

/// Returns the remaining amount of an account's starter grant.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn grant(state: State<'_>, account: &AccountId) -> Answer<Uftns> {
    let record: Option<GrantRecord> = read(state, &GrantRecord::key(account))?;
    Ok(record.unwrap_or_default().left)
}
