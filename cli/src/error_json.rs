//! The JSON form of the error that ends a command.

use mesh30k_client::ClientError;
use mesh30k_client::gateway::GatewayError;
use mesh30k_client::journal::JournalError;
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::types::TxId;
use mesh30k_terminal::sentence;
use mesh30k_types::failure::Failure;
use serde::Serialize;

use crate::exit::ExitCode;

/// What a failed command prints with `--json`, under the key `error`.
#[derive(Serialize)]
pub(crate) struct ErrorJson {
    /// The most specific stable code that is known.
    code: String,
    message: String,
    exit_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<TxId>,
}

impl ErrorJson {
    /// Returns an error that has no code of its own.
    pub(crate) fn new(exit_code: ExitCode, message: String) -> Self {
        Self {
            code: exit_code.name().to_owned(),
            message,
            exit_code: exit_code as u8,
            transaction: None,
        }
    }

    pub(crate) fn of(error: &anyhow::Error) -> Self {
        let mut json = Self::new(ExitCode::of(error), sentence(error));

        // The errors inside `#[error(transparent)]` variants are not in the chain of causes.
        for cause in error.chain() {
            if let Some(error) = cause.downcast_ref::<JournalError>() {
                json.add_journal(error);
            } else if let Some(error) = cause.downcast_ref::<WalletError>() {
                json.add_wallet(error);
            } else if let Some(error) = cause.downcast_ref::<ClientError>() {
                json.add_client(error);
            } else if let Some(failure) = cause.downcast_ref::<Failure>() {
                json.code = failure.code.name().to_owned();
            } else {
                continue;
            }
            break;
        }
        json
    }

    fn add_journal(&mut self, error: &JournalError) {
        match error {
            JournalError::Wallet(error) => self.add_wallet(error),
            JournalError::EqualIsPending { id } => self.transaction = Some(*id),
            JournalError::EqualWasExecuted { id, .. } => {
                self.code = "already_executed".to_owned();
                self.transaction = Some(*id);
            }
            JournalError::KeyReused | JournalError::File { .. } => {}
        }
    }

    fn add_wallet(&mut self, error: &WalletError) {
        match error {
            WalletError::Client(error) => self.add_client(error),
            WalletError::Rejected { id, code, .. } => {
                if let Some(code) = code {
                    self.code.clone_from(code);
                }
                self.transaction = Some(*id);
            }
            other => self.transaction = other.pending_id(),
        }
    }

    fn add_client(&mut self, error: &ClientError) {
        if let ClientError::Gateway(GatewayError::Fork(_)) = error {
            self.code = "fork".to_owned();
        }
        if let ClientError::Refused(problem) = error {
            let code = match problem.failure_code {
                Some(code) => code.name(),
                None => problem.kind.trim_start_matches("/problems/"),
            };
            self.code = code.to_owned();
        }
    }
}
