//! Storage for operators' breaker commands. Every node persists them, so they survive a restart of
//! the whole mesh.

use std::path::PathBuf;

use mesh30k_chain::LedgerReader;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Scope, TimeMs};
use mesh30k_membership_core::health::{BreakerCommand, BreakerCommandError, BreakerOverrides};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::command::{MAX_SIGNED_COMMAND_BYTES, SignedCommand};
use parking_lot::{Mutex, MutexGuard};

/// An error from applying or saving a breaker command.
#[derive(Debug, thiserror::Error)]
pub enum ApplyBreakerError {
    #[error(transparent)]
    Refused(#[from] BreakerCommandError),
    #[error("{0} does not exist; see `mesh30k mesh tree`")]
    Unknown(Scope),
    #[error(
        "this command or a newer one for {0} is already in effect; to reapply the command, sign it \
         again"
    )]
    Replaced(Scope),
    #[error("the command is in effect but was not saved, so this node may lose it on restart")]
    NotSaved(#[from] FileError),
    #[error("this node is starting; try again")]
    Starting,
    #[error("cannot read the ledger")]
    State(#[from] StateError),
}

pub(crate) struct BreakerCommandStore {
    pub(crate) ledger: LedgerReader,
    path: PathBuf,
    overrides: Mutex<BreakerOverrides>,
}

impl BreakerCommandStore {
    /// Loads the saved commands. A corrupt file does not prevent startup, because other nodes also
    /// have the commands.
    pub(crate) fn open(path: PathBuf, ledger: LedgerReader, now: TimeMs) -> Self {
        let lines: Vec<String> = private_file::load_or_move_aside(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load breaker commands; will fetch them from other nodes");
            Vec::new()
        });
        let orders = Self {
            ledger,
            path,
            overrides: Mutex::default(),
        };

        let chain = orders.ledger.context();
        let operators = orders.operators().unwrap_or_default();
        for line in lines {
            let signed = hex::decode(line)
                .ok()
                .and_then(|bytes| decode(&bytes, MAX_SIGNED_COMMAND_BYTES).ok());
            if signed.is_none_or(|signed| {
                orders
                    .overrides()
                    .merge(signed, &chain, &operators, now)
                    .is_err()
            }) {
                tracing::warn!(path = %orders.path.display(), "skipping invalid breaker command");
            }
        }
        orders
    }

    /// Applies a newly signed command.
    pub(crate) fn submit(
        &self,
        signed: SignedCommand<BreakerCommand>,
        now: TimeMs,
    ) -> Result<(), ApplyBreakerError> {
        signed
            .check(&self.ledger.context(), &self.operators()?, now)
            .map_err(BreakerCommandError::from)?;

        let scope = signed.order.scope;
        let roster = self.ledger.roster();
        match scope {
            Scope::Sector(sector) if !roster.sectors.contains_key(&sector) => {
                Err(ApplyBreakerError::Unknown(scope))
            }
            Scope::Cluster(cluster) if !roster.clusters.contains_key(&cluster) => {
                Err(ApplyBreakerError::Unknown(scope))
            }
            _ if self.merge(vec![signed], now)? => Ok(()),
            _ => Err(ApplyBreakerError::Replaced(scope)),
        }
    }

    /// Merges commands and returns whether any was new. Stops at the first invalid command, so a
    /// batch of forged commands costs only one signature check.
    pub(crate) fn merge(
        &self,
        orders: Vec<SignedCommand<BreakerCommand>>,
        now: TimeMs,
    ) -> Result<bool, ApplyBreakerError> {
        let chain = self.ledger.context();
        let operators = self.operators()?;
        let mut overrides = self.overrides();
        let mut is_changed = false;
        let mut result = Ok(());
        for signed in orders {
            match overrides.merge(signed, &chain, &operators, now) {
                Ok(is_new) => is_changed |= is_new,
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        if is_changed {
            let lines: Vec<String> = overrides
                .all()
                .iter()
                .map(|signed| hex::encode(encode(signed)))
                .collect();
            tokio::task::block_in_place(|| private_file::save(&self.path, &lines))?;
        }
        result?;
        Ok(is_changed)
    }

    pub(crate) fn operators(&self) -> Result<Vec<PublicKey>, StateError> {
        Ok(self.ledger.obeyed_operators()?.keys)
    }

    pub(crate) fn overrides(&self) -> MutexGuard<'_, BreakerOverrides> {
        self.overrides.lock()
    }
}
