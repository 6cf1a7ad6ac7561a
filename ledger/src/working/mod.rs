//! The working state of an executing block: cached accounts and pending writes. Writes go to a
//! transaction layer, and a commit merges that layer into the block layer.

mod accounts;
mod call;
mod deadlines;
mod error;
mod funds;
pub(crate) mod leap;

pub(crate) use call::Call;
pub(crate) use error::ExecError;

use borsh::{BorshDeserialize, BorshSerialize};
use std::borrow::Cow;

use crate::codec::encode;
use crate::fees::BaseFee;
use crate::finality::ValidatorSet;
use crate::movement::{MovementLog, Reason};
use crate::operators::Operators;
use crate::parameters::{Parameter, Parameters};
use crate::records::{Account, Due, Globals, Quarter, Regions, Tip, Totals};
use crate::rejection::Rejection;
use crate::signing::ChainContext;
use crate::state::{
    ChangeSet, Entry, StateError, StateRead, decode_record, keyspace, merged_scan, read,
    read_or_corrupt,
};
use crate::state_fee::Growth;
use crate::types::{AccountId, Epoch, Height, NetworkKind, Region, TimeMs, Uftns};
use accounts::Accounts;

/// Chain data that is constant during a block, except for the parameters and the operators.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) context: ChainContext,
    pub(crate) kind: NetworkKind,
    pub(crate) epoch: Epoch,
    pub(crate) validators: ValidatorSet,
    /// The validator set of the next block, or `None` if it is unchanged.
    pub(crate) next_validators: Option<ValidatorSet>,
    pub(crate) operators: Operators,
    pub(crate) parameters: Parameters,
    /// The base fee for all transactions in the block.
    pub(crate) base_fee: BaseFee,
}

/// Maximum number of accounts to prefetch. This covers a full block of single transfers. A block of
/// batch transfers may refer to 100 times as many accounts.
const MAX_FETCHED: usize = 4_000;

#[derive(Debug, Clone)]
struct Layer {
    raw: ChangeSet,
    globals: Globals,
}

/// A transactional overlay over the parent state, used while a block executes.
pub(crate) struct WorkingState<'a> {
    base: &'a dyn StateRead,
    pub(crate) tip: Tip,
    pub(crate) chain: Chain,
    pub(crate) height: Height,
    pub(crate) now: TimeMs,
    block: Layer,
    tx: Layer,
    accounts: Accounts,
    pub(crate) movements: MovementLog,
    proposer_fees: Uftns,
    /// Number of steps that this block has spent on counting votes.
    pub(crate) count_steps: usize,
    /// Totals before the block.
    opening: Totals,
}

impl<'a> WorkingState<'a> {
    pub(crate) fn open(
        base: &'a dyn StateRead,
        height: Height,
        now: TimeMs,
    ) -> Result<Self, StateError> {
        let globals: Globals = read_or_corrupt(base, keyspace::GLOBALS)?;
        let layer = Layer {
            raw: ChangeSet::new(),
            globals,
        };

        let parameters: Parameters = read_or_corrupt(base, keyspace::PARAMETERS)?;
        let base_fee = read(base, keyspace::BASE_FEE)?
            .unwrap_or(BaseFee(0))
            .within(&parameters);
        let chain = Chain {
            context: read_or_corrupt(base, keyspace::CONTEXT)?,
            kind: read(base, keyspace::KIND)?.unwrap_or_default(),
            epoch: read_or_corrupt(base, keyspace::EPOCH)?,
            validators: read_or_corrupt(base, keyspace::VALIDATORS)?,
            next_validators: read(base, keyspace::NEXT_VALIDATORS)?,
            operators: read_or_corrupt(base, keyspace::OPERATORS)?,
            parameters,
            base_fee,
        };

        let tip = read_or_corrupt(base, keyspace::TIP)?;
        let opening = layer.globals.totals;
        Ok(Self {
            base,
            tip,
            chain,
            height,
            now,
            block: layer.clone(),
            tx: layer,
            accounts: Accounts::default(),
            movements: MovementLog::new(),
            proposer_fees: Uftns::ZERO,
            count_steps: 0,
            opening,
        })
    }

    /// Opens an empty block after the tip, at the tip's time. Queries use it to run the ledger's
    /// own rules.
    pub(crate) fn after_tip(base: &'a dyn StateRead) -> Result<Self, StateError> {
        let tip: Tip = read_or_corrupt(base, keyspace::TIP)?;
        Self::open(base, tip.height.next(), tip.time)
    }

    /// Commits the changes since the last commit or abort.
    pub(crate) fn commit(&mut self) {
        // Use `extend`, because `append` would traverse the whole block's map for each transaction.
        if !self.tx.raw.is_empty() {
            self.block.raw.extend(std::mem::take(&mut self.tx.raw));
        }
        self.block.globals.clone_from(&self.tx.globals);
        self.accounts.commit();
        self.movements.commit();
    }

    /// Rolls back the changes since the last commit or abort.
    pub(crate) fn abort(&mut self) {
        self.tx.raw.clear();
        self.tx.globals.clone_from(&self.block.globals);
        self.accounts.abort();
        self.movements.abort();
    }

    /// Returns all committed changes as a change set.
    pub(crate) fn into_changes(self) -> ChangeSet {
        let mut changes = self.accounts.records();
        changes.extend(self.block.raw);
        changes.insert(
            keyspace::GLOBALS.to_vec(),
            Some(encode(&self.block.globals)),
        );
        changes
    }

    /// Returns the committed changes, excluding accounts and globals.
    pub(crate) const fn committed_records(&self) -> &ChangeSet {
        &self.block.raw
    }

    /// Returns the changes since the last commit or abort, excluding accounts and globals.
    pub(crate) const fn uncommitted_records(&self) -> &ChangeSet {
        &self.tx.raw
    }

    /// Returns by how much the committed changes have enlarged the accounts.
    pub(crate) const fn committed_account_growth(&self) -> Growth {
        self.accounts.kept_growth()
    }

    /// Returns by how much the changes since the last commit or abort have enlarged the accounts.
    pub(crate) fn uncommitted_account_growth(&self) -> Growth {
        self.accounts.uncommitted_growth()
    }

    /// Returns the net change in balances and stakes since the start of the block.
    pub(crate) fn moved(&self) -> [i128; 2] {
        self.accounts.moved()
    }

    /// Returns the state before the block.
    pub(crate) const fn base(&self) -> &'a dyn StateRead {
        self.base
    }

    /// Returns the totals before the block.
    pub(crate) const fn opening(&self) -> &Totals {
        &self.opening
    }

    /// Reads an account as it was before the block.
    pub(crate) fn before(&self, id: &AccountId) -> Result<Option<Account>, StateError> {
        read(self.base, &keyspace::account(id))
    }

    /// Returns the current quarter's totals and the accounts that the block modified. Changes made
    /// to these accounts bypass the undo log.
    pub(crate) fn changed_accounts(
        &mut self,
    ) -> (
        &mut Quarter,
        impl Iterator<Item = (&AccountId, &mut Account)>,
    ) {
        (&mut self.tx.globals.quarter, self.accounts.changed())
    }

    pub(crate) fn globals(&self) -> &Globals {
        &self.tx.globals
    }

    pub(crate) fn globals_mut(&mut self) -> &mut Globals {
        &mut self.tx.globals
    }

    pub(crate) fn parameter(&self, parameter: Parameter) -> u64 {
        self.chain.parameters.get(parameter)
    }

    pub(crate) const fn kind(&self) -> NetworkKind {
        self.chain.kind
    }

    // Raw records.

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        match self.tx.raw.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.get_committed(key),
        }
    }

    /// Reads a record as it was at the last commit.
    pub(crate) fn get_committed(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        match self.block.raw.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.base.get(key),
        }
    }

    pub(crate) fn read<T: BorshDeserialize + BorshSerialize>(
        &self,
        key: &[u8],
    ) -> Result<Option<T>, StateError> {
        self.get(key)?
            .map(|bytes| decode_record(key, &bytes))
            .transpose()
    }

    /// Reads a record that must exist because another record refers to it.
    pub(crate) fn must_read<T: BorshDeserialize + BorshSerialize>(
        &self,
        key: &[u8],
    ) -> Result<T, StateError> {
        self.read(key)?.ok_or_else(|| StateError::Corrupt {
            key: hex::encode(key),
            reason: "a referenced record is missing".into(),
        })
    }

    pub(crate) fn write<T: BorshSerialize>(&mut self, key: Vec<u8>, value: &T) {
        self.tx.raw.insert(key, Some(encode(value)));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.tx.raw.insert(key, None);
    }

    pub(crate) fn scan(&self, prefix: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        merged_scan(
            self.base,
            &[&self.block.raw, &self.tx.raw],
            prefix,
            &[],
            limit,
        )
    }

    /// Lists up to `limit` records whose key is `prefix` plus an account id, starting after the id
    /// `after`.
    pub(crate) fn scan_owned<T: BorshDeserialize + BorshSerialize>(
        &self,
        prefix: &[u8],
        after: Option<AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, T)>, StateError> {
        let from = after
            .map(|account| keyspace::key(prefix, &[&account.0, &[0]]))
            .unwrap_or_default();
        let entries = merged_scan(
            self.base,
            &[&self.block.raw, &self.tx.raw],
            prefix,
            &from,
            limit,
        )?;

        let record = |(key, value): &Entry| {
            let account = decode_record(key, key.strip_prefix(prefix).unwrap_or_default())?;
            Ok((account, decode_record(key, value)?))
        };
        entries.iter().map(record).collect()
    }

    pub(crate) fn schedule(&mut self, at: TimeMs, due: &Due) {
        self.write(keyspace::due(at, due), &());
    }

    // Accounts and funds. All balance changes go through these methods, which update the totals and
    // the voting-weight history, and record the movement.

    pub(crate) fn account(&self, id: &AccountId) -> Result<Option<Account>, StateError> {
        Ok(self.peek_account(id)?.map(Cow::into_owned))
    }

    /// Like [`WorkingState::account`], but does not copy a cached account.
    pub(crate) fn peek_account(
        &self,
        id: &AccountId,
    ) -> Result<Option<Cow<'_, Account>>, StateError> {
        self.accounts.peek_account(self.base, id)
    }

    pub(crate) fn attested_region(&self, id: &AccountId) -> Result<Option<Region>, StateError> {
        Ok(self
            .peek_account(id)?
            .and_then(|account| account.attested_region()))
    }

    pub(crate) fn regions(&self) -> Result<Regions, StateError> {
        self.must_read(keyspace::REGIONS)
    }

    /// Prefetches up to `MAX_FETCHED` accounts, which is faster than reading them one by one.
    pub(crate) fn fetch(&mut self, ids: impl Iterator<Item = AccountId>) -> Result<(), StateError> {
        self.accounts
            .fetch(self.base, ids.take(MAX_FETCHED).collect())
    }

    /// Caches a transaction's sender, which is accessed repeatedly.
    pub(crate) fn begin(&mut self, own: &AccountId) -> Result<(), StateError> {
        self.accounts.begin(self.base, own)
    }

    /// Returns an account for modification, creating it if it is missing. Do not change its
    /// balance: the totals and the movements would not be updated.
    pub(crate) fn account_mut(&mut self, id: &AccountId) -> Result<&mut Account, StateError> {
        self.accounts.change(self.base, id)
    }

    /// Like [`WorkingState::account_mut`], for changes that survive a rejection.
    pub(crate) fn account_mut_no_undo(
        &mut self,
        id: &AccountId,
    ) -> Result<&mut Account, StateError> {
        self.accounts.change_no_undo(self.base, id)
    }

    /// Adds to an account's balance, creating the account if it is missing.
    pub(crate) fn credit(
        &mut self,
        id: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        let totals = &mut self.tx.globals.totals;
        totals.balances = totals
            .balances
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        let height = self.height;
        let snapshots = self.tx.globals.snapshots;
        let account = self.account_mut(id)?;
        account.checkpoint(height, snapshots);
        let before = account.balance;
        let after = before
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        account.balance = after;
        self.movements.record(id, reason, before, after);
        Ok(())
    }

    /// Subtracts from an account's balance, or rejects an overdraft.
    pub(crate) fn debit(
        &mut self,
        id: &AccountId,
        amount: Uftns,
        reason: Reason,
    ) -> Result<(), ExecError> {
        let height = self.height;
        let snapshots = self.tx.globals.snapshots;
        // If the debit is rejected, the rollback also removes an account created here.
        let account = self.account_mut(id)?;
        let balance = account.balance;
        let overdrawn = || Rejection::Overdrawn {
            needed: amount,
            balance,
        };
        let rest = balance.checked_sub(amount).ok_or_else(overdrawn)?;

        account.checkpoint(height, snapshots);
        account.balance = rest;
        self.movements.record(id, reason, balance, rest);

        let totals = &mut self.tx.globals.totals;
        totals.balances = totals.balances.checked_sub(amount).ok_or_else(overdrawn)?;
        Ok(())
    }

    pub(crate) fn save_voting_weight(&self, account: &mut Account) {
        account.checkpoint(self.height, self.tx.globals.snapshots);
    }

    /// Charges a fee. Half is burned (rounded up) and half is collected for the proposer.
    pub(crate) fn take_fee(&mut self, payer: &AccountId, fee: Uftns) -> Result<(), ExecError> {
        if fee.is_zero() {
            return Ok(());
        }
        self.debit(payer, fee, Reason::Fee)?;
        let share = Uftns(fee.0 >> 1);
        let burned = Uftns(fee.0.saturating_sub(share.0));
        let totals = &mut self.tx.globals.totals;
        totals.burned = totals
            .burned
            .checked_add(burned)
            .ok_or(Rejection::AmountOverflow)?;
        self.proposer_fees = self
            .proposer_fees
            .checked_add(share)
            .ok_or(Rejection::AmountOverflow)?;
        Ok(())
    }

    /// Sets the next block's base fee from this block's weight.
    pub(crate) fn move_base_fee(&mut self, weight: u64) {
        let next = self.chain.base_fee.after(weight, &self.chain.parameters);
        // Write only on a change. No record is stored until the fee first rises above its minimum.
        if next != self.chain.base_fee {
            self.write(keyspace::BASE_FEE.to_vec(), &next);
        }
    }

    /// Returns and resets the fees collected for the proposer.
    pub(crate) const fn take_proposer_fees(&mut self) -> Uftns {
        std::mem::replace(&mut self.proposer_fees, Uftns::ZERO)
    }
}
