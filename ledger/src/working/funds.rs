//! Locking, bonding and slashing of tokens. Each operation also updates the running totals.

use crate::movement::Reason;
use crate::rejection::Rejection;
use crate::types::{AccountId, Uftns};
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// Moves free balance to the treasury.
    pub(crate) fn pay_treasury(
        &mut self,
        from: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        self.debit(from, amount, reason)?;
        self.add_to_treasury(amount)
    }

    /// Burns free balance.
    pub(crate) fn burn(
        &mut self,
        from: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        self.debit(from, amount, reason)?;
        let totals = &mut self.globals_mut().totals;
        totals.burned = totals
            .burned
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Adds to the treasury. The caller has taken the amount from another total.
    pub(crate) fn add_to_treasury(&mut self, amount: Uftns) -> Result<(), ExecError> {
        let totals = &mut self.globals_mut().totals;
        totals.treasury = totals
            .treasury
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Moves free balance into the locked total. The caller stores the amount in its own record.
    pub(crate) fn lock(
        &mut self,
        from: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        self.debit(from, amount, reason)?;
        self.count_locked(amount)
    }

    /// Moves locked funds to an account's free balance. The caller updates its own record.
    pub(crate) fn unlock(
        &mut self,
        to: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        self.uncount_locked(amount)?;
        self.credit(to, amount, reason)
    }

    /// Adds to the locked total. Call it when funds move from a pool into a record.
    pub(crate) fn count_locked(&mut self, amount: Uftns) -> Result<(), ExecError> {
        let totals = &mut self.globals_mut().totals;
        totals.escrows = totals
            .escrows
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Subtracts from the locked total. Call it when funds leave a record.
    pub(crate) fn uncount_locked(&mut self, amount: Uftns) -> Result<(), ExecError> {
        let totals = &mut self.globals_mut().totals;
        totals.escrows = totals
            .escrows
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Moves free balance to stake. The voting weight is unchanged.
    pub(crate) fn bond(&mut self, id: &AccountId, amount: Uftns) -> Result<(), ExecError> {
        let account = self.account_mut(id)?;
        let before = account.balance;
        let overdrawn = Rejection::Overdrawn {
            needed: amount,
            balance: before,
        };
        let after = before.checked_sub(amount).ok_or(overdrawn)?;
        account.balance = after;
        account.stake = account
            .stake
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        self.movements.record(id, Reason::Bonded, before, after);

        let totals = &mut self.globals_mut().totals;
        totals.balances = totals
            .balances
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        totals.stakes = totals
            .stakes
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Moves stake to free balance.
    pub(crate) fn unbond(&mut self, id: &AccountId, amount: Uftns) -> Result<(), ExecError> {
        let account = self.account_mut(id)?;
        account.stake = account
            .stake
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        let before = account.balance;
        let after = before
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        account.balance = after;
        self.movements.record(id, Reason::Unbonded, before, after);

        let totals = &mut self.globals_mut().totals;
        totals.stakes = totals
            .stakes
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        totals.balances = totals
            .balances
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Slashes `amount` of stake, pays `reward` of it to `to`, and burns the rest.
    pub(crate) fn slash(
        &mut self,
        id: &AccountId,
        amount: Uftns,
        reward: Uftns,
        to: &AccountId,
    ) -> Result<(), ExecError> {
        let height = self.height;
        let snapshots = self.globals().snapshots;
        let account = self.account_mut(id)?;
        account.checkpoint(height, snapshots);
        account.stake = account
            .stake
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        let balance = account.balance;
        self.movements.record(id, Reason::Slashed, balance, balance);

        let burned = amount
            .checked_sub(reward)
            .ok_or(Rejection::AmountOverflow)?;
        let totals = &mut self.globals_mut().totals;
        totals.stakes = totals
            .stakes
            .checked_sub(amount)
            .ok_or(Rejection::AmountOverflow)?;
        totals.burned = totals
            .burned
            .checked_add(burned)
            .ok_or(Rejection::AmountOverflow)?;

        self.credit(to, reward, Reason::SlashReward)
    }
}
