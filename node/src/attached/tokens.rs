//! The owner's token, and those that spend from the node's account up to a limit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_api::tokens::{OWNER_TOKEN_FILE, OwnerToken, TokenRequest, TokenRow};
use mesh30k_core::attached::AgentName;
use mesh30k_ledger::types::{Hash, Uftns};

use super::store::{self, FileError};

const FILE: &str = "tokens.json";
/// Tokens that spend, at most.
const TOKENS_MAX: usize = 256;

/// The hash of a token: all that is kept and compared.
pub type TokenId = Hash;

type Spenders = BTreeMap<TokenId, TokenRow>;

/// Why a token was not made, or does not pay.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("there is no such token; `mesh30k token list` shows those there are")]
    Unknown,
    #[error("a token is called {0} already; choose another name, or `mesh30k token revoke {0}`")]
    Taken(AgentName),
    #[error("a node keeps at most {TOKENS_MAX} tokens; revoke one")]
    TooMany,
    #[error("this may cost {wanted}, and token {name} has {left} left; make another with `mesh30k token new`")]
    Limit { name: AgentName, wanted: Uftns, left: Uftns },
    #[error("the system gives no random bytes for a token: {0}")]
    Randomness(getrandom::Error),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The tokens of a node but those of its agents. Clones are the same.
#[derive(Clone)]
pub struct Tokens {
    folder: PathBuf,
    owner: TokenId,
    spenders: Arc<Mutex<Spenders>>,
}

/// A token that nobody can guess.
pub(super) fn fresh() -> Result<String, TokenError> {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).map_err(TokenError::Randomness)?;
    Ok(format!("m30k_{}", hex::encode(bytes)))
}

pub(super) fn id_of(token: &str) -> TokenId {
    Hash::of(token.as_bytes())
}

impl Tokens {
    /// Reads the tokens of a folder, and makes the owner's when the node first listens at `api`.
    ///
    /// # Errors
    /// Files that can't be read or written.
    pub fn open(folder: &Path, api: SocketAddr) -> Result<Self, TokenError> {
        let path = folder.join(OWNER_TOKEN_FILE);
        let owner = match store::load::<Option<OwnerToken>>(&path)? {
            Some(owner) if owner.api == api => owner,
            _ => {
                let owner = OwnerToken { api, token: fresh()? };
                store::save(&path, &owner)?;
                owner
            }
        };
        let spenders = Arc::new(Mutex::new(store::load(&folder.join(FILE))?));
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        Ok(Self { folder, owner: id_of(&owner.token), spenders })
    }

    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether this is the owner's token.
    #[must_use]
    pub fn is_owner(&self, token: &str) -> bool {
        id_of(token) == self.owner
    }

    /// The token's id, if it is one that spends.
    #[must_use]
    pub fn spender(&self, token: &str) -> Option<TokenId> {
        Some(id_of(token)).filter(|id| self.spenders().contains_key(id))
    }

    /// How a token stands.
    #[must_use]
    pub fn row(&self, id: TokenId) -> Option<TokenRow> {
        self.spenders().get(&id).copied()
    }

    /// All of them, by name.
    #[must_use]
    pub fn rows(&self) -> Vec<TokenRow> {
        let mut rows: Vec<TokenRow> = self.spenders().values().copied().collect();
        rows.sort_by_key(|row| row.name);
        rows
    }

    /// Makes a token that spends.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn create(&self, TokenRequest { name, limit_uftns }: TokenRequest) -> Result<String, TokenError> {
        let token = fresh()?;
        self.change(|spenders| {
            if spenders.values().any(|row| row.name == name) {
                return Err(TokenError::Taken(name));
            }
            spenders.insert(id_of(&token), TokenRow { name, limit_uftns, spent_uftns: Uftns::ZERO });
            if spenders.len() > TOKENS_MAX { Err(TokenError::TooMany) } else { Ok(()) }
        })?;
        Ok(token)
    }

    /// From now on the token of this name opens nothing.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn revoke(&self, name: AgentName) -> Result<(), TokenError> {
        self.change(|spenders| {
            let id = *spenders.iter().find(|(_, row)| row.name == name).ok_or(TokenError::Unknown)?.0;
            spenders.remove(&id);
            Ok(())
        })
    }

    /// Counts the most that something may cost, before it is bought: a crash then errs on the owner's side.
    ///
    /// # Errors
    /// [`TokenError::Limit`] when so much is not left.
    pub fn charge(&self, id: TokenId, wanted: Uftns) -> Result<(), TokenError> {
        self.change(|spenders| {
            let row = spenders.get_mut(&id).ok_or(TokenError::Unknown)?;
            let left = Uftns(row.limit_uftns.0.saturating_sub(row.spent_uftns.0));
            let spent = row.spent_uftns.checked_add(wanted).filter(|_| wanted <= left);
            row.spent_uftns = spent.ok_or(TokenError::Limit { name: row.name, wanted, left })?;
            Ok(())
        })
    }

    /// Gives back what was charged and not spent.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn refund(&self, id: TokenId, amount: Uftns) -> Result<(), TokenError> {
        self.change(|spenders| {
            let row = spenders.get_mut(&id).ok_or(TokenError::Unknown)?;
            row.spent_uftns = Uftns(row.spent_uftns.0.saturating_sub(amount.0));
            Ok(())
        })
    }

    /// A change counts once it is on disk.
    fn change(&self, change: impl FnOnce(&mut Spenders) -> Result<(), TokenError>) -> Result<(), TokenError> {
        let mut spenders = self.spenders();
        let mut changed = spenders.clone();
        change(&mut changed)?;
        store::save(&self.folder.join(FILE), &changed)?;
        *spenders = changed;
        Ok(())
    }

    fn spenders(&self) -> MutexGuard<'_, Spenders> {
        self.spenders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_outlives_the_process_and_the_token_is_not_on_disk() {
        let (dir, name) = (tempfile::tempdir().unwrap(), "editor".parse().unwrap());
        let tokens = Tokens::open(dir.path(), ([127, 0, 0, 1], 7400).into()).unwrap();
        let token = tokens.create(TokenRequest { name, limit_uftns: Uftns(10) }).unwrap();
        let id = tokens.spender(&token).unwrap();
        tokens.charge(id, Uftns(9)).unwrap();
        tokens.refund(id, Uftns(2)).unwrap();
        assert!(!std::fs::read_to_string(dir.path().join(FILE)).unwrap().contains(&token));
        let tokens = Tokens::open(dir.path(), ([127, 0, 0, 1], 7400).into()).unwrap();
        assert!(matches!(tokens.charge(id, Uftns(4)), Err(TokenError::Limit { left: Uftns(3), .. })));
        assert!(!tokens.is_owner(&token) && !tokens.is_owner(""));
        tokens.revoke(name).unwrap();
        assert_eq!(tokens.spender(&token), None);
    }
}
