//! The one path of every ledger write: it is sent, simulated or written to a file, according to the
//! [`WriteMode`].

use std::path::Path;

use anyhow::{Result, ensure};
use mesh30k_api::explorer::Page;
use mesh30k_api::transactions::{DryRunRow, TransactionRow};
use mesh30k_client::ClientError;
use mesh30k_client::gateway::GatewayError;
use mesh30k_client::journal::Repeat;
use mesh30k_client::transaction_file::{DraftOptions, OpenFiles, TransactionFile};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::AccountId;
use mesh30k_terminal::or_dash;
use mesh30k_text::CommandLine;
use serde_json::json;

use super::{Session, WriteMode};
use crate::exit::{RefusedError, UsageError};
use crate::files::{check_new, create};
use crate::output::note;
use crate::render::{Output, emit};

/// How often an operation is simulated while other transactions of its account keep using its
/// nonce.
const MAX_SIMULATIONS: u32 = 10;

impl Session {
    /// Returns this session with the write mode of the command that is about to run.
    pub(crate) fn with_mode(self, mode: WriteMode, repeat: Option<Repeat>) -> Self {
        Self {
            mode,
            repeat,
            ..self
        }
    }

    /// Returns whether `--dry-run` was given. The command must then change nothing, not even local
    /// files.
    pub(crate) const fn is_dry_run(&self) -> bool {
        matches!(self.mode, WriteMode::DryRun)
    }

    /// Returns whether `--offline` was given. A file holds one transaction, so the command can
    /// submit only once.
    pub(crate) const fn is_offline(&self) -> bool {
        matches!(self.mode, WriteMode::Offline { .. })
    }

    /// Fails if `--offline` was given, but the command had no transaction to write.
    pub(crate) fn check_file_is_written(&self) -> Result<()> {
        let reason = "--offline wrote no file, because this command makes no transaction with \
            these arguments";
        ensure!(
            !self.is_offline() || self.written.get().is_some(),
            UsageError(reason.into())
        );
        Ok(())
    }

    /// Executes an operation signed by `key`, and waits until it is final.
    ///
    /// Returns `None` after a dry run or after writing the file of `--offline`. The result is then
    /// already emitted.
    pub(crate) fn submit(&self, key: &str, op: Operation) -> Result<Option<TransactionRow>> {
        self.check_network_is_unambiguous()?;
        let key = self.key_name(key)?;
        match &self.mode {
            WriteMode::Send => {
                // Once it is signed, no gateway can prove that it was refused.
                if self.gateway_client()?.is_some() {
                    match self.check_would_succeed(key, &op) {
                        Err(error) if is_too_large_to_prove(&error) => {}
                        checked => checked?,
                    }
                }
                self.warn_of_open_files(key)?;
                let wallet = self.wallet(key)?;
                Self::announce_signer(&wallet, key)?;
                return self.send(&wallet, op).map(Some);
            }
            WriteMode::DryRun => {
                let (file, row) = self.simulate(key, &op)?;
                self.warn_of_superseded(file.transaction().account)?;
                let mut out = dry_run_report(&file, &row);
                self.add_verification(&mut out);
                emit(out)?;
            }
            WriteMode::Offline { path, options } => {
                emit(self.write_file(key, op, path, *options)?)?
            }
        }
        Ok(None)
    }

    /// Like [`Self::submit`], but reports `what`, the IDs of any created records, and the block
    /// height.
    pub(crate) fn done(&self, key: &str, op: Operation, what: &str) -> Result<Output> {
        let Some(row) = self.submit(key, op)? else {
            return Ok(Output::empty());
        };
        let mut out = Output::new(&row);
        let made = row
            .created
            .iter()
            .map(|id| format!(" {id}"))
            .collect::<String>();
        out.line(format!(
            "{what}{made}: final in block {}",
            or_dash(row.height)
        ));
        self.link(&mut out, Page::Transaction(row.id));
        Ok(out)
    }

    /// Like [`Self::submit`], but reports the ledger's description of the result.
    pub(crate) fn execute(&self, key: &str, op: Operation) -> Result<Output> {
        let Some(row) = self.submit(key, op)? else {
            return Ok(Output::empty());
        };
        let mut out = Output::new(&row);
        out.line(format!(
            "{}: final in block {}",
            row.outcome.unwrap_or_default(),
            or_dash(row.height)
        ));
        Ok(out)
    }

    /// Fails if `op` is about to be sent and the ledger would reject it, so that it costs no fee.
    pub(crate) fn refuse_if_rejected(&self, key: &str, op: &Operation) -> Result<()> {
        self.check_network_is_unambiguous()?;
        // Through gateways, `submit` checks every operation.
        if self.mode == WriteMode::Send && self.gateway_client()?.is_none() {
            self.check_would_succeed(key, op)?;
        }
        Ok(())
    }

    fn check_would_succeed(&self, key: &str, op: &Operation) -> Result<()> {
        if !self.is_repetition(key, op)? {
            let (_, row) = self.simulate(key, op)?;
            ensure!(
                row.succeeded,
                RefusedError(format!("{}; nothing was sent", row.outcome))
            );
        }
        Ok(())
    }

    /// Drafts and simulates `op` as the next transaction of `key`.
    fn simulate(&self, key: &str, op: &Operation) -> Result<(TransactionFile, DryRunRow)> {
        let client = self.client()?;
        let (account, policy) = self.sender(key)?;

        // The simulation sees only final transactions, so it must not skip the nonces of pending
        // ones.
        let next_nonce = || anyhow::Ok(client.account(&op.sender(account))?.next_nonce);
        retry_if_nonce_is_used(next_nonce, |nonce| {
            let options = DraftOptions {
                valid_ms: None,
                nonce: Some(nonce),
            };
            let file = TransactionFile::draft(&client, account, &policy, op.clone(), options)?;
            let row = file.simulate(&client)?;
            Ok((file, row))
        })
    }

    /// Simulates a transaction and reports its effect and fee. Fails if the ledger would reject it.
    pub(crate) fn dry_run(&self, file: &TransactionFile) -> Result<Output> {
        Ok(dry_run_report(file, &file.simulate(&self.client()?)?))
    }

    fn write_file(
        &self,
        key: &str,
        op: Operation,
        path: &Path,
        options: DraftOptions,
    ) -> Result<Output> {
        check_new(path)?;
        let client = self.client()?;
        let (account, policy) = self.sender(key)?;
        let file = TransactionFile::draft(&client, account, &policy, op, options)?;
        let tx = file.transaction();
        let shown = path.display();

        // A rejection is only a warning, because the state may change before the file is submitted.
        let simulated = file.simulate(&client)?;
        let is_next = matches!(tx.op, Operation::Freeze(_))
            || tx.nonce == client.account(&tx.account)?.next_nonce;
        if !simulated.succeeded && is_next {
            note(format_args!(
                "Warning: the ledger would reject this transaction now: {}.",
                simulated.outcome
            ));
        }

        create(path, &file.text())?;
        self.written.get_or_init(|| ());
        self.remember_file(&file, path);

        let id = tx.id();
        let missing = file.missing();
        let nonce = tx.nonce;
        let until = file.deadline();
        let mut out = Output::new(
            &json!({"id": id, "missing_signatures": missing, "nonce": nonce, "valid_until": until}),
        );
        out.line(format!(
            "unsigned transaction ({}) written to {shown}",
            tx.op.name()
        ));
        out.hint(file.progress());
        out.hint(format_args!(
            "Run `{}` for each key, then `{}`.",
            CommandLine::new("mesh30k wallet tx sign").path(path),
            CommandLine::new("mesh30k wallet tx submit").path(path)
        ));
        Ok(out)
    }

    /// Returns the record of the transaction files that were created or signed with this keystore.
    pub(crate) fn open_files(&self) -> Result<OpenFiles> {
        Ok(OpenFiles::beside(self.keystore()?.dir()))
    }

    /// Records a transaction file, and warns about each other file with the same nonce.
    pub(crate) fn remember_file(&self, file: &TransactionFile, path: &Path) {
        let Ok(files) = self.open_files() else { return };
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        for warning in files.remember(file.transaction(), &path.display().to_string()) {
            note(warning);
        }
    }

    /// Warns if the next transaction of `key` takes the nonce of a file that is still collecting
    /// signatures.
    pub(crate) fn warn_of_open_files(&self, key: &str) -> Result<()> {
        match self.sender(key) {
            Ok((account, _)) => self.warn_of_superseded(account),
            // The caller reports an unusable key with better advice.
            Err(_) => Ok(()),
        }
    }

    /// Like [`Self::warn_of_open_files`], but takes the account.
    pub(crate) fn warn_of_superseded(&self, account: AccountId) -> Result<()> {
        let client = self.client()?;
        if let Ok(files) = self.open_files() {
            for warning in files.superseded_by_next(&client, account) {
                note(warning);
            }
        }
        Ok(())
    }
}

/// Returns whether a dry run reads more records than a witness may have, as a large batch does.
fn is_too_large_to_prove(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(ClientError::Gateway(GatewayError::NoAnswer { refusal: Some(problem), .. }))
            if problem.status == 413
    )
}

/// Calls `simulate` with the account's next nonce. A node sends transactions of its own. If one has
/// used the nonce meanwhile, a rejection or an error says nothing about the operation, so the
/// simulation is repeated.
fn retry_if_nonce_is_used<T>(
    next_nonce: impl Fn() -> Result<u64>,
    simulate: impl Fn(u64) -> Result<(T, DryRunRow)>,
) -> Result<(T, DryRunRow)> {
    let mut attempts = 1;
    loop {
        let nonce = next_nonce()?;
        let outcome = simulate(nonce);
        let has_succeeded = outcome.as_ref().is_ok_and(|(_, row)| row.succeeded);
        if has_succeeded || attempts == MAX_SIMULATIONS || next_nonce()? == nonce {
            return outcome;
        }
        attempts += 1;
    }
}

/// Reports the effect and the fee that the simulation of `file` found, or fails with the reason of
/// its rejection.
fn dry_run_report(file: &TransactionFile, row: &DryRunRow) -> Output {
    let mut out = Output::new(row);
    if !row.succeeded {
        out.fail(RefusedError(format!(
            "dry run: the transaction would be rejected, for a fee of {}: {}",
            row.fee_uftns, row.outcome
        )));
        return out;
    }
    out.line(format!(
        "Dry run at block {}; nothing was changed.",
        row.height
    ));
    out.line(format!("  effect  {}", row.outcome));
    if !row.fee_uftns.is_zero() {
        out.line(format!("  fee     {}", row.fee_uftns));
    }

    if let missing @ 2.. = file.missing() {
        out.note(format_args!(
            "The dry run assumed {missing} signatures. Collect them with --offline FILE."
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use mesh30k_ledger::types::{Height, Uftns};

    use super::*;

    /// Returns the last nonce, and whether its simulation succeeded. Other transactions use the
    /// first `used` nonces during the simulations. The draft notices that for nonce 0, and the
    /// ledger for the others.
    fn simulated(used: u64, is_valid: bool) -> (u64, bool) {
        let next = Cell::new(0);
        let simulate = |nonce: u64| {
            next.set(used.min(nonce + 1));
            ensure!(nonce > 0 || used == 0, "nonce 0 is already used");
            let row = DryRunRow {
                height: Height(1),
                succeeded: is_valid && nonce == next.get(),
                outcome: String::new(),
                rejection_code: None,
                fee_uftns: Uftns::ZERO,
            };
            anyhow::Ok((nonce, row))
        };
        let (nonce, row) = retry_if_nonce_is_used(|| Ok(next.get()), simulate).unwrap();
        (nonce, row.succeeded)
    }

    #[test]
    fn simulation_is_repeated_only_while_other_transactions_use_its_nonce() {
        assert_eq!(simulated(0, true), (0, true));
        assert_eq!(simulated(3, true), (3, true));
        assert_eq!(simulated(3, false), (3, false));
        assert_eq!(
            simulated(u64::MAX, true),
            (u64::from(MAX_SIMULATIONS) - 1, false)
        );
    }
}
