//! Token emission: newly minted rewards for validating, hosting and reviewed contributions.
//!
//! Validators are paid for their time in the validator set. The payment is made in the first block of the next period
//! or epoch.
//!
//! Hosts are rewarded for work that other accounts paid for. A host's reward is paid lazily, when a block next modifies
//! its account. Ending a period therefore takes the same time for any number of hosts.

pub(crate) mod contribution;
mod contribution_record;
mod earnings_record;
mod period_record;
mod reward_interval_record;

pub use contribution_record::{Contribution, ContributionError, ContributionRecord, EmissionRecord};
pub use earnings_record::EarningsRecord;
pub use period_record::{PERIODS_KEPT, PeriodRecord, weight_of};
pub use reward_interval_record::RewardIntervalRecord;

use crate::features::pricing::Price;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::{Account, HostedWork};
use crate::rejection::Rejection;
use crate::types::{AccountId, PERIOD_MS, TimeMs, Uftns, period_of};
use crate::working::{ExecError, WorkingState};

/// At the start of a period or epoch, pays the validators for the previous reward interval and starts a new interval.
pub(crate) fn advance(
    working: &mut WorkingState<'_>,
    epoch_begins: bool,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let (last, period) = (period_of(working.tip.time), period_of(working.now));
    if last == period && !epoch_begins {
        return Ok(());
    }
    let record: PeriodRecord = working.must_read(&PeriodRecord::key(last))?;
    pay_validators(working, &record, events)?;
    if last != period {
        begin(working, period, &record)?;
    }
    let accounts = working.chain.validators.0.iter().map(|seat| seat.account).collect();
    working.write(RewardIntervalRecord::KEY.to_vec(), &RewardIntervalRecord { since: working.now, accounts });
    Ok(())
}

/// Pays each validator for the time between the first and last blocks of the reward interval. Downtime after the last
/// block earns no reward.
fn pay_validators(
    working: &mut WorkingState<'_>,
    record: &PeriodRecord,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let reward_interval: RewardIntervalRecord = working.must_read(RewardIntervalRecord::KEY)?;
    let amount =
        record.validator_reward(working.tip.time.since_ms(reward_interval.since), reward_interval.accounts.len());
    for account in &reward_interval.accounts {
        if working.not_jailed_since(account, reward_interval.since)? {
            pay(working, account, Contribution::Validating, amount, events)?;
        }
    }
    Ok(())
}

fn begin(working: &mut WorkingState<'_>, period: u64, last: &PeriodRecord) -> Result<(), ExecError> {
    let oldest = PeriodRecord::key(period.saturating_sub(PERIODS_KEPT));
    let kept = usize::try_from(PERIODS_KEPT).unwrap_or(usize::MAX);
    for (key, _) in working.scan(PeriodRecord::PREFIX, kept.saturating_add(1))? {
        if key < oldest {
            working.remove(key);
        }
    }
    let emission = Uftns(working.parameter(Parameter::EmissionPerPeriod));
    working.write(PeriodRecord::key(period), &last.next(emission));
    Ok(())
}

/// Adds the reward weight of a paid task part to its host's total and to the period's total.
pub(crate) fn count_work(working: &mut WorkingState<'_>, host: &AccountId, price: &Price) -> Result<(), ExecError> {
    let period = period_of(working.now);
    let key = PeriodRecord::key(period);
    // The record may not exist yet if this is a dry run before the period's first block.
    let mut record: PeriodRecord = working.read(&key)?.unwrap_or_default();
    let weight = weight_of(price, working.parameter(Parameter::GreenPpm));
    record.count(price, weight)?;
    working.write(key, &record);
    if weight.is_zero() {
        return Ok(());
    }
    let hosted = &mut working.account_mut(host)?.hosted;
    match hosted.iter_mut().find(|work| work.period == period) {
        Some(work) => work.weight = work.weight.checked_add(weight).ok_or(Rejection::AmountOverflow)?,
        None => hosted.push(HostedWork { period, weight }),
    }
    Ok(())
}

/// Pays outstanding hosting rewards for past periods to every account that the block modified.
pub(crate) fn settle(working: &mut WorkingState<'_>) -> Result<Vec<DueEvent>, ExecError> {
    let (mut events, running) = (Vec::new(), period_of(working.now));
    let is_owed = |account: &Account| account.hosted.iter().any(|work| work.period < running);
    let (_, accounts) = working.changed_accounts();
    let mut owed: Vec<AccountId> = accounts.filter(|(_, account)| is_owed(account)).map(|(id, _)| *id).collect();
    owed.sort_unstable();
    for id in owed {
        let hosted = &mut working.account_mut(&id)?.hosted;
        let (ended, rest) = std::mem::take(hosted).into_iter().partition::<Vec<_>, _>(|work| work.period < running);
        *hosted = rest;
        for work in ended {
            pay_host(working, &id, &work, &mut events)?;
        }
    }
    Ok(events)
}

fn pay_host(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    work: &HostedWork,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let record: Option<PeriodRecord> = working.read(&PeriodRecord::key(work.period))?;
    let began = TimeMs(work.period.saturating_mul(PERIOD_MS));
    match record {
        Some(record) if working.not_jailed_since(id, began)? => {
            pay(working, id, Contribution::Hosting, record.hosting_pay(work.weight), events)
        }
        // No reward: either the period's record has expired or the host was jailed.
        _ => Ok(()),
    }
}

/// Mints a reward, limited by the supply cap, and records it.
fn pay(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    kind: Contribution,
    earned: Uftns,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    if earned.is_zero() {
        return Ok(());
    }
    let amount = working.mint(id, earned)?;
    if amount.is_zero() {
        return Ok(());
    }
    let key = EarningsRecord::key(id);
    let mut record: EarningsRecord = working.read(&key)?.unwrap_or_default();
    let sum = if kind == Contribution::Validating { &mut record.validating } else { &mut record.hosting };
    *sum = sum.checked_add(amount).ok_or(Rejection::AmountOverflow)?;
    record.paid_at = working.now;
    working.write(key, &record);
    events.push(DueEvent::EmissionPaid { account: *id, kind, amount });
    Ok(())
}
