//! The host's tabs: signs receipts for what an account owes, and credits its payments.

use std::collections::BTreeMap;

use mesh30k_agents_core::token_price;
use mesh30k_ledger::features::escrow::{EnergyMethod, ModelCalls, TaskReceipt, TaskReport};
use mesh30k_ledger::types::{AccountId, Hash, Skill, TimeMs, TxId};
use mesh30k_models_core::calls::Tab;
use mesh30k_payments::is_for_tokens;
use mesh30k_runtime::clock::monotonic;
use mesh30k_sandbox::energy::Energy;
use mesh30k_types::failure::Failure;

use super::ModelHost;
use crate::calls::wire::Terms;

/// Settled tabs are dropped when there are this many tabs.
const TABS_MAX: usize = 4_096;

/// The tabs of all accounts.
#[derive(Default)]
pub(super) struct Tabs(BTreeMap<(AccountId, Terms), HostTab>);

/// A tab, with the details that its next receipt reports.
pub(super) struct HostTab {
    pub(super) tab: Tab,
    /// The task id of the next receipt. It changes with each payment, so a payment cannot be
    /// credited twice.
    task: Hash,
    wall_us: u64,
    /// The energy of the tokens that are owed.
    energy_mj: u64,
    /// The listing of the file that has answered last, and the calls that no payment has stated yet.
    model: Option<ModelCalls>,
    /// The tokens that wait because the account has no credit. They are billed before their delivery.
    pub(super) advance_tokens: u32,
}

impl HostTab {
    /// Runs `charge`, and adds the energy of the tokens that it has charged for a model with this
    /// many `parameters`.
    fn charge<T>(&mut self, parameters: Option<u64>, charge: impl FnOnce(&mut Tab) -> T) -> T {
        let owed = self.tab.owed();
        // A debt that was written off takes its energy with it.
        let energy_mj = if owed == 0 { 0 } else { self.energy_mj };
        let result = charge(&mut self.tab);
        let added = Energy::of_tokens(self.tab.owed().saturating_sub(owed), parameters);
        self.energy_mj = energy_mj.saturating_add(added.energy_mj);
        result
    }

    /// Returns the energy of `tokens` of those that are owed.
    fn energy_mj_of(&self, tokens: u64) -> u64 {
        let share_mj =
            u128::from(self.energy_mj) * u128::from(tokens) / u128::from(self.tab.owed().max(1));
        u64::try_from(share_mj).unwrap_or(u64::MAX)
    }
}

impl Tabs {
    pub(super) fn of(&mut self, account: AccountId, terms: Terms, now: TimeMs) -> &mut HostTab {
        if self.0.len() >= TABS_MAX && !self.0.contains_key(&(account, terms)) {
            for it in self.0.values_mut() {
                it.tab.expire(now);
            }
            self.0
                .retain(|_, it| it.tab.owed() > 0 || it.tab.prepaid() > 0);
        }

        let it = self.0.entry((account, terms)).or_insert_with(|| HostTab {
            tab: Tab::default(),
            task: random_id(),
            wall_us: 0,
            energy_mj: 0,
            model: None,
            advance_tokens: 0,
        });
        it.tab.expire(now);
        it
    }
}

impl ModelHost {
    /// Returns how many more tokens an account may get before it pays.
    pub(super) fn affordable_tokens(&self, account: AccountId, terms: Terms, it: &HostTab) -> u32 {
        let credit = self.tasks.with_credit(|credit| credit.available(&account));
        let on_credit = credit.0.saturating_mul(1_000).checked_div(terms.rate.0);
        let tokens = on_credit
            .unwrap_or(u64::MAX)
            .saturating_add(it.tab.prepaid());
        u32::try_from(tokens).unwrap_or(u32::MAX)
    }

    /// Like [`HostTab::charge`], but the new debt also takes the account's credit.
    pub(super) fn charge<T>(
        &self,
        (account, terms): (AccountId, Terms),
        it: &mut HostTab,
        parameters: Option<u64>,
        charge: impl FnOnce(&mut Tab) -> T,
    ) -> T {
        let owed = token_price(it.tab.owed(), terms.rate);
        let result = it.charge(parameters, charge);
        let added = token_price(it.tab.owed(), terms.rate).saturating_sub(owed);
        if !added.is_zero() {
            self.tasks
                .with_credit(|credit| credit.charge(account, added, monotonic()));
        }
        result
    }

    /// Records for the next receipt that the file of `listing` has begun an answer. A server that its
    /// owner runs has no listing.
    pub(super) fn count_call(&self, account: AccountId, terms: Terms, listing: Option<Hash>) {
        let mut state = self.state();
        let it = state.tabs.of(account, terms, monotonic());
        let calls = it.model.map_or(0, |model| model.calls).saturating_add(1);
        it.model = listing.map(|listing| ModelCalls { listing, calls });
    }

    /// Records the time of a finished call for the next receipt.
    pub(super) fn record_time(&self, account: AccountId, terms: Terms, wall_us: u64) {
        let mut state = self.state();
        let it = state.tabs.of(account, terms, monotonic());
        it.wall_us = it.wall_us.saturating_add(wall_us);
    }

    /// Signs a receipt for at most `tokens_max` of the tokens that `account` owes, or else must
    /// pay in advance.
    pub(super) fn bill(
        &self,
        account: AccountId,
        terms: Terms,
        tokens_max: u64,
    ) -> Result<Option<Box<TaskReceipt>>, Failure> {
        let report = self.state().tabs.0.get(&(account, terms)).map(|it| {
            let due = match it.tab.owed() {
                0 => u64::from(it.advance_tokens).saturating_sub(it.tab.prepaid()),
                owed => owed,
            };
            let tokens = due.min(tokens_max);
            TaskReport {
                task: it.task,
                part: 0,
                module: Skill::Infer.module(),
                // One receipt covers many calls, and must not reveal their content.
                input: Hash::ZERO,
                output: Hash::ZERO,
                runs: 1,
                exit_code: 0,
                fuel: 0,
                tokens,
                price: token_price(tokens, terms.rate),
                wall_us: it.wall_us,
                peak_memory_bytes: 0,
                energy_mj: it.energy_mj_of(tokens),
                energy_method: EnergyMethod::PerToken,
                intensity_mg_per_kwh: self.services.live_mg_per_kwh(),
                model: it.model,
                host: self.services.me(),
                agent: terms.agent,
            }
        });

        let receipt = report
            .filter(|report| report.tokens > 0)
            .map(|report| self.tasks.sign(report));
        Ok(receipt.transpose()?.map(Box::new))
    }

    /// Credits the payment `release` once it is final. A payment that was already credited changes
    /// nothing.
    pub(super) async fn on_paid(
        &self,
        account: AccountId,
        terms: Terms,
        release: TxId,
    ) -> Result<(), Failure> {
        let (income, report) = self.tasks.income(account, release).await?;
        let mut state = self.state();
        let tab = state.tabs.0.get_mut(&(account, terms));
        if let Some(it) = tab.filter(|it| it.task == report.task && is_for_tokens(&report)) {
            let in_advance = report.tokens.saturating_sub(it.tab.owed());
            let prepaid = token_price(in_advance, terms.rate);
            self.tasks
                .with_credit(|credit| credit.on_paid(income, prepaid, monotonic()));

            it.tab.pay(report.tokens);
            it.task = random_id();
            it.wall_us = it.wall_us.saturating_sub(report.wall_us);
            it.energy_mj = it.energy_mj.saturating_sub(report.energy_mj);
            if let Some((model, paid)) = it.model.as_mut().zip(report.model) {
                model.calls = model.calls.saturating_sub(paid.calls);
            }
        }
        drop(state);
        self.payments.send_replace(());
        Ok(())
    }
}

fn random_id() -> Hash {
    let random = getrandom::u64().unwrap_or(0).to_le_bytes();
    Hash::derive(
        "mesh30k tab v1",
        &[&random, &mesh30k_runtime::clock::wall_us().to_le_bytes()],
    )
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, Uftns};

    use super::*;

    #[test]
    fn receipt_has_the_energy_of_its_own_tokens() {
        let mut tabs = Tabs::default();
        let account = AccountId([1; 20]);
        let terms = Terms {
            agent: AgentId(1),
            rate: Uftns::ZERO,
        };
        let mut charge = |now: TimeMs, parameters: Option<u64>, tokens: u64| {
            let it = tabs.of(account, terms, now);
            it.charge(parameters, |tab| tab.charge(tokens, now));
            [it.energy_mj_of(1), it.energy_mj_of(it.tab.owed())]
        };
        assert_eq!(charge(TimeMs(0), Some(1_000_000_000), 10), [50, 500]);
        assert_eq!(charge(TimeMs(0), None, 10), [175, 3_500]);
        assert_eq!(
            charge(TimeMs(3_600_000), None, 2),
            [300, 600],
            "the old debt is written off"
        );
    }
}
