//! API tokens: the owner token, login tokens and spending tokens.
//!
//! A login token lets a browser use the dashboard until it expires. A spending token can spend from
//! the node's account, up to a limit. An attached agent that may spend has the same kind of limit
//! under its name, without a secret. A spending token with job rights stands for a person, who may
//! also upload files and submit tasks. The token of another member ([`AgentName::of_member`]) has
//! no secret: the mesh authenticates it.
//!
//! What a token has spent changes with every paid call, and is in the node's store. The tokens
//! themselves are credentials, and are in a file with a spare copy, so that damage to the store
//! cannot undo a revocation. After a restore or a repair of the store, nobody knows what a token
//! has spent, so it counts as used up until the owner renews it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_api::tokens::{
    CallSettings, ISSUER_SEPARATOR, JobRights, LoginAnswer, OWNER_TOKEN_FILE, OwnerToken,
    TokenRequest, TokenRow,
};
use mesh30k_ledger::types::{Hash, NodeId, TimeMs, Uftns};
use mesh30k_platform::process::own_uid;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use mesh30k_types::host_dir::DirName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::store::{Batch, Epoch, Store, StoreError, Table};

/// A token is this prefix, followed by `SECRET_BYTES` random bytes in hexadecimal and the node's
/// user id.
const PREFIX: &str = "m30k_";
const SECRET_BYTES: usize = 24;
const FILE: &str = "tokens.json";
/// Maximum number of spending tokens.
const TOKENS_MAX: usize = 256;
const LOGINS_FILE: &str = "logins.json";
/// Maximum number of login tokens. A new login replaces the oldest.
const LOGINS_MAX: usize = 64;
/// Lifetime of a login token: seven days.
const LOGIN_MS: u64 = 7 * 24 * 3_600_000;

/// The hash of a token's first secret. A rotation does not change it.
pub type TokenId = Hash;

#[derive(Clone, Serialize, Deserialize)]
struct Spender {
    #[serde(flatten)]
    grant: TokenRequest,
    /// The hash of the secret that has replaced the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rotated: Option<Hash>,
    /// Whether the names of the token's caches include its id. The tokens of 0.1.0 keep the caches
    /// that they have under their names.
    #[serde(default)]
    has_caches_by_id: bool,
    /// The epoch in which the store has all of the token's spending. Version 0.1 did not save it.
    #[serde(default)]
    epoch: Option<Epoch>,
    #[serde(skip)]
    spending: Spending,
}

/// The part of a spending token that is in the store.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Spending {
    spent_uftns: Uftns,
    /// The advance charges of unsettled tasks, by task id. They are part of the amount spent.
    advances: BTreeMap<Hash, Uftns>,
}

impl Spender {
    fn new(grant: TokenRequest, epoch: Epoch) -> Self {
        let spending = Spending::default();
        Self {
            grant,
            rotated: None,
            has_caches_by_id: grant.name.member().is_none(),
            epoch: Some(epoch),
            spending,
        }
    }

    const fn row(&self) -> TokenRow {
        let TokenRequest {
            name,
            limit_uftns,
            jobs,
            model_calls,
        } = self.grant;
        TokenRow {
            name,
            limit_uftns,
            spent_uftns: self.spending.spent_uftns,
            jobs,
            model_calls,
        }
    }

    fn charge(&mut self, wanted: Uftns) -> Result<(), TokenError> {
        self.spending.spent_uftns = spent_after(&self.row(), wanted)?;
        Ok(())
    }
}

impl Spending {
    const fn refund(&mut self, amount: Uftns) {
        self.spent_uftns = Uftns(self.spent_uftns.0.saturating_sub(amount.0));
    }

    /// Refunds a task's advance, less what the task has cost. A repetition has no effect.
    fn settle(&mut self, task: &Hash, cost: Uftns) {
        if let Some(advance) = self.advances.remove(task) {
            self.refund(Uftns(advance.0.saturating_sub(cost.0)));
        }
    }
}

type Spenders = BTreeMap<TokenId, Spender>;
/// The login tokens and their expiry times, oldest first.
type Logins = Vec<(TokenId, TimeMs)>;

/// An error from creating, revoking or charging a token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("unknown token; run `mesh30k node token list` to see existing tokens")]
    Unknown,
    #[error(
        "a token named {0} already exists; choose another name or run \
         `mesh30k node token revoke {0}`"
    )]
    Taken(AgentName),
    #[error("{0} has no secret to rotate, because it is the token of a member or of an agent")]
    NoSecret(AgentName),
    #[error("a node can have at most {TOKENS_MAX} tokens; revoke one first")]
    TooMany,
    #[error(
        "this request may cost {wanted}, but token {name} has only {left} left; the node's owner \
         can run `mesh30k node token renew {name}`, or create another token"
    )]
    Limit {
        name: AgentName,
        wanted: Uftns,
        left: Uftns,
    },
    #[error("cannot get random bytes for a token from the operating system: {0}")]
    Randomness(getrandom::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The node's owner, login and spending tokens. Agent tokens are stored separately. Clones share
/// the same state.
#[derive(Clone)]
pub struct Tokens {
    folder: PathBuf,
    store: Store,
    owner: TokenId,
    spenders: Arc<Mutex<Spenders>>,
    /// Serialises changes to `spenders`. A separate lock lets requests read `spenders` while a
    /// change is written to disk.
    changing: Arc<Mutex<()>>,
    logins: Arc<Mutex<Logins>>,
}

/// Generates a random token.
pub fn fresh() -> Result<String, TokenError> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(TokenError::Randomness)?;
    Ok(format!(
        "{PREFIX}{}{ISSUER_SEPARATOR}{}",
        hex::encode(bytes),
        own_uid()
    ))
}

/// Returns whether `text` contains something that has the format of an API token.
pub fn contains_token(text: &str) -> bool {
    text.split(PREFIX)
        .skip(1)
        .any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2 * SECRET_BYTES)
}

/// Returns the hash by which a token is stored and compared.
pub fn id_of(token: &str) -> TokenId {
    Hash::of(token.as_bytes())
}

/// Returns the id of a member's token, which has no secret. The id is stable, so a member whose
/// token is revoked and added again still finds its earlier tasks.
fn id_of_member(member: NodeId) -> TokenId {
    Hash::derive("mesh30k member token v1", &[&member.0.to_le_bytes()])
}

/// Returns the amount that a token will have spent after a charge of `wanted`.
fn spent_after(row: &TokenRow, wanted: Uftns) -> Result<Uftns, TokenError> {
    let left = Uftns(row.limit_uftns.0.saturating_sub(row.spent_uftns.0));
    match row.spent_uftns.checked_add(wanted) {
        Some(spent) if wanted <= left => Ok(spent),
        _ => Err(TokenError::Limit {
            name: row.name,
            wanted,
            left,
        }),
    }
}

/// Reads what the spending tokens in `folder` may do, while the node is stopped.
pub fn stored_grants(folder: &Path) -> Result<BTreeMap<TokenId, TokenRequest>, FileError> {
    let spenders: Spenders = private_file::load(&folder.join(FILE))?;
    Ok(spenders
        .into_iter()
        .map(|(id, spender)| (id, spender.grant))
        .collect())
}

/// Reads the spending tokens, and deletes the spending of those that were revoked.
fn load_spenders(folder: &Path, store: &Store) -> Result<Spenders, TokenError> {
    let mut spenders: Spenders = private_file::load(&folder.join(FILE))?;
    for (id, spender) in &mut spenders {
        spender.spending = store.get_json(Table::Spending, &id.0)?.unwrap_or_default();
    }
    let mut revoked = Batch::default();
    for entry in store.scan(Table::Spending, &[]) {
        let (key, _) = entry?;
        if !spenders.keys().any(|id| id.0 == *key) {
            revoked.delete(Table::Spending, &key);
        }
    }
    store.write(revoked)?;
    Ok(spenders)
}

/// Marks the tokens that `is_outdated` selects as used up, and moves all to the store's epoch.
/// Returns the names of the selected ones whose limit is above zero.
fn use_up(
    folder: &Path,
    store: &Store,
    spenders: &mut Spenders,
    is_outdated: impl Fn(&Spender) -> bool,
) -> Result<Vec<AgentName>, TokenError> {
    let mut names = Vec::new();
    let mut batch = Batch::default();
    for (id, spender) in spenders.iter_mut() {
        if is_outdated(spender) {
            let row = spender.row();
            if !row.limit_uftns.is_zero() {
                names.push(row.name);
            }
            // The advances go too, because their refunds may already have been spent.
            spender.spending = Spending {
                spent_uftns: row.spent_uftns.max(row.limit_uftns),
                advances: BTreeMap::new(),
            };
            batch.put_json(Table::Spending, &id.0, &spender.spending)?;
        }
        spender.epoch = Some(store.epoch());
    }

    // The file vouches for the counters, so they must be durable first.
    store.write(batch)?;
    store.sync()?;
    private_file::save(&folder.join(FILE), &*spenders)?;

    names.sort_unstable();
    Ok(names)
}

/// Marks all spending tokens of a restored node as used up, while it is stopped. Returns the names
/// of those whose limit is above zero.
pub fn use_up_stored(folder: &Path, store: &Store) -> Result<Vec<AgentName>, TokenError> {
    use_up(folder, store, &mut load_spenders(folder, store)?, |_| true)
}

impl Tokens {
    /// Loads the tokens from `folder`, and their spending from `store`. Creates a new owner token
    /// if none is stored, or if the stored one is for an API address other than `api`.
    pub fn open(folder: &Path, store: Store, api: SocketAddr) -> Result<Self, TokenError> {
        let path = folder.join(OWNER_TOKEN_FILE);
        let owner = match private_file::load::<Option<OwnerToken>>(&path)? {
            Some(owner) if owner.api == api => owner,
            _ => {
                let owner = OwnerToken {
                    api,
                    token: fresh()?,
                };
                private_file::save(&path, &owner)?;
                owner
            }
        };

        let mut spenders = load_spenders(folder, &store)?;
        let epoch = store.epoch();
        if spenders.values().any(|it| it.epoch != Some(epoch)) {
            let is_outdated = |spender: &Spender| spender.epoch.is_some_and(|old| old != epoch);
            for name in use_up(folder, &store, &mut spenders, is_outdated)? {
                tracing::warn!(
                    "the store may have lost what token {name} has spent, so it counts as used up; \
                     to renew it, run `mesh30k node token renew {name}`"
                );
            }
        }

        let spenders = Arc::new(Mutex::new(spenders));
        let logins = Arc::new(Mutex::new(private_file::load(&folder.join(LOGINS_FILE))?));
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());

        Ok(Self {
            folder,
            store,
            owner: id_of(&owner.token),
            spenders,
            changing: Arc::default(),
            logins,
        })
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns whether `token` is the owner token.
    pub fn is_owner(&self, token: &str) -> bool {
        id_of(token) == self.owner
    }

    /// Returns whether `token` is a login token that has not expired.
    pub fn is_login(&self, token: &str, now: TimeMs) -> bool {
        let id = id_of(token);
        // Also reject an expiry far in the future. Such a login was created while the clock was
        // ahead, and would stay valid for too long.
        self.logins.lock().iter().any(|(login, expires)| {
            *login == id && (1..=2 * LOGIN_MS).contains(&expires.since_ms(now))
        })
    }

    /// Creates a login token.
    pub fn log_in(&self, now: TimeMs) -> Result<LoginAnswer, TokenError> {
        let login = LoginAnswer {
            token: fresh()?,
            expires: now.plus_ms(LOGIN_MS),
        };
        let mut logins = self.logins.lock();
        if logins.len() >= LOGINS_MAX {
            logins.remove(0);
        }
        logins.push((id_of(&login.token), login.expires));
        private_file::save(&self.folder.join(LOGINS_FILE), &*logins)?;
        Ok(login)
    }

    /// Revokes one login token, or all of them if `token` is `None`.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the change cannot be saved. It then lasts only until the node
    /// restarts.
    pub fn log_out(&self, token: Option<&str>) -> Result<(), TokenError> {
        let mut logins = self.logins.lock();
        logins.retain(|(login, _)| token.is_some_and(|token| id_of(token) != *login));
        Ok(private_file::save(
            &self.folder.join(LOGINS_FILE),
            &*logins,
        )?)
    }

    /// Returns the id of `token` if it is a spending token.
    pub fn spender(&self, token: &str) -> Option<TokenId> {
        let hash = id_of(token);
        self.spenders
            .lock()
            .iter()
            .find(|(id, spender)| spender.rotated.unwrap_or(**id) == hash)
            .map(|(id, _)| *id)
    }

    /// Returns the caller for the requests of an authenticated member, if the owner has added a
    /// token for it.
    pub fn member(&self, member: NodeId) -> Option<Caller> {
        let id = id_of_member(member);
        self.job_rights(id).map(|_| Caller::Member(id))
    }

    /// Returns a spending token's name, limit and amount spent.
    pub fn row(&self, id: TokenId) -> Option<TokenRow> {
        self.spenders.lock().get(&id).map(Spender::row)
    }

    /// Returns the job rights of a token, unless it has none or is revoked.
    pub fn job_rights(&self, id: TokenId) -> Option<JobRights> {
        let row = self.row(id)?;
        // By default, only the disk limits a member's inputs, as it does when that member sends
        // jobs directly.
        let default_bytes = row.name.member().map(|_| u64::MAX);
        Some(JobRights {
            storage_bytes: row.jobs?.storage_bytes.or(default_bytes),
        })
    }

    /// Returns the name under which hosts keep a token's cache. They know a token only by its name,
    /// which a later token can have too.
    pub fn cache_name(&self, id: TokenId, name: &DirName) -> DirName {
        match self.spenders.lock().get(&id) {
            Some(spender) if spender.has_caches_by_id => name.of_holder(id),
            _ => name.clone(),
        }
    }

    /// Returns the ids of all spending tokens.
    pub fn ids(&self) -> Vec<TokenId> {
        self.spenders.lock().keys().copied().collect()
    }

    /// Returns all spending tokens, sorted by name.
    pub fn rows(&self) -> Vec<TokenRow> {
        let mut rows: Vec<TokenRow> = self.spenders.lock().values().map(Spender::row).collect();
        rows.sort_by_key(|row| row.name);
        rows
    }

    /// Creates a spending token and returns its secret, which is empty for a member's token.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the name is taken, there are too many tokens, or the token cannot
    /// be saved.
    pub fn create(&self, request: TokenRequest) -> Result<String, TokenError> {
        let name = request.name;
        let (id, token) = match name.member() {
            Some(member) => (id_of_member(member), String::new()),
            None => fresh().map(|token| (id_of(&token), token))?,
        };
        self.change(|spenders| {
            if spenders.values().any(|spender| spender.grant.name == name) {
                return Err(TokenError::Taken(name));
            }
            if name.member().is_some() {
                self.forget_spending(id)?;
            }
            spenders.insert(id, Spender::new(request, self.store.epoch()));
            if spenders.len() > TOKENS_MAX {
                Err(TokenError::TooMany)
            } else {
                Ok(())
            }
        })?;
        Ok(token)
    }

    /// Returns the id of an attached agent's spending limit. No secret has this id.
    pub fn of_agent(name: AgentName) -> TokenId {
        Hash::derive("mesh30k agent spending v1", &[name.as_str().as_bytes()])
    }

    /// Sets an agent's spending limit. What the agent has spent still counts, so that a restart
    /// does not renew the limit.
    ///
    /// # Errors
    /// Same as [`Self::create`].
    pub fn set_agent_limit(&self, name: AgentName, limit_uftns: Uftns) -> Result<(), TokenError> {
        let id = Self::of_agent(name);
        if self.row(id).map_or(Uftns::ZERO, |row| row.limit_uftns) == limit_uftns {
            return Ok(());
        }

        self.change(|spenders| {
            if spenders
                .iter()
                .any(|(other, spender)| spender.grant.name == name && *other != id)
            {
                return Err(TokenError::Taken(name));
            }

            let request = TokenRequest {
                name,
                limit_uftns,
                jobs: None,
                model_calls: CallSettings::default(),
            };
            if !spenders.contains_key(&id) {
                self.forget_spending(id)?;
            }
            spenders
                .entry(id)
                .or_insert_with(|| Spender::new(request, self.store.epoch()))
                .grant
                .limit_uftns = limit_uftns;

            if spenders.len() > TOKENS_MAX {
                Err(TokenError::TooMany)
            } else {
                Ok(())
            }
        })
    }

    /// Deletes the stored spending for `id`, which may be left over from a revoked token with the
    /// same id.
    fn forget_spending(&self, id: TokenId) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        batch.delete(Table::Spending, &id.0);
        self.store.write(batch)
    }

    /// Gives the token called `name` a new secret, and returns that. The old one stops working. The
    /// token keeps its rights, its spending and its tasks.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the token is unknown or has no secret, or the change cannot be
    /// saved.
    pub fn rotate(&self, name: AgentName) -> Result<String, TokenError> {
        let token = fresh()?;
        self.change(|spenders| {
            let (id, spender) = spenders
                .iter_mut()
                .find(|(_, spender)| spender.grant.name == name)
                .ok_or(TokenError::Unknown)?;
            if name.member().is_some() || *id == Self::of_agent(name) {
                return Err(TokenError::NoSecret(name));
            }
            spender.rotated = Some(id_of(&token));
            Ok(())
        })?;
        Ok(token)
    }

    /// Lets the token called `name` spend its whole limit again. The advances of its unsettled
    /// tasks still count.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the token is unknown or the change cannot be saved.
    pub fn renew(&self, name: AgentName) -> Result<TokenRow, TokenError> {
        let id = self
            .spenders
            .lock()
            .iter()
            .find(|(_, spender)| spender.grant.name == name)
            .map(|(id, _)| *id)
            .ok_or(TokenError::Unknown)?;

        self.spend(id, Batch::default(), |spender| {
            let advances = spender.spending.advances.values();
            spender.spending.spent_uftns = Uftns(advances.map(|advance| advance.0).sum());
            Ok(())
        })?;
        self.store.sync()?;
        self.row(id).ok_or(TokenError::Unknown)
    }

    /// Revokes the spending token called `name`.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the token is unknown or the change cannot be saved.
    pub fn revoke(&self, name: AgentName) -> Result<(), TokenError> {
        self.change(|spenders| {
            let id = *spenders
                .iter()
                .find(|(_, spender)| spender.grant.name == name)
                .ok_or(TokenError::Unknown)?
                .0;
            spenders.remove(&id);
            Ok(())
        })
    }

    /// Deducts the maximum cost of a call from a token's remaining limit. Charging before the call
    /// runs ensures that a crash cannot cause overspending. Free work needs no limit and is not
    /// recorded.
    ///
    /// # Errors
    /// Returns [`TokenError::Limit`] if the charge would exceed the token's limit.
    pub fn charge(&self, id: TokenId, wanted: Uftns) -> Result<(), TokenError> {
        if wanted == Uftns::ZERO {
            return Ok(());
        }
        self.spend(id, Batch::default(), |spender| spender.charge(wanted))?;
        Ok(self.store.sync()?)
    }

    /// Checks that a token could be charged `wanted`.
    ///
    /// # Errors
    /// Same as [`Self::charge`].
    pub fn check_room(&self, id: TokenId, wanted: Uftns) -> Result<(), TokenError> {
        if wanted == Uftns::ZERO {
            return Ok(());
        }
        spent_after(&self.row(id).ok_or(TokenError::Unknown)?, wanted).map(drop)
    }

    /// Refunds the unspent part of a charge.
    ///
    /// # Errors
    /// Returns [`TokenError`] if the token is unknown or the change cannot be saved.
    pub fn refund(&self, id: TokenId, amount: Uftns) -> Result<(), TokenError> {
        if amount == Uftns::ZERO {
            return Ok(());
        }
        self.spend(id, Batch::default(), |spender| {
            spender.spending.refund(amount);
            Ok(())
        })?;
        Ok(self.store.sync()?)
    }

    /// Like [`Self::charge`], but atomically with the `batch` that stores the task. Records the
    /// advance under the task's id, so that it is refunded exactly once, even after a crash. The
    /// caller syncs the store.
    ///
    /// # Errors
    /// As for [`Self::charge`]. The batch is then not written.
    pub fn charge_task(
        &self,
        id: TokenId,
        task: Hash,
        advance: Uftns,
        batch: Batch,
    ) -> Result<(), TokenError> {
        if advance.is_zero() {
            return Ok(self.store.write(batch)?);
        }
        self.spend(id, batch, |spender| {
            spender.charge(advance)?;
            spender.spending.advances.insert(task, advance);
            Ok(())
        })
    }

    /// Refunds a task's advance, less its `cost`. Does nothing if that has been done, or if the
    /// token is revoked. The caller syncs the store.
    pub fn settle_task(&self, id: TokenId, task: Hash, cost: Uftns) -> Result<(), TokenError> {
        let settled = self.spend(id, Batch::default(), |spender| {
            spender.spending.settle(&task, cost);
            Ok(())
        });
        match settled {
            Err(TokenError::Unknown) => Ok(()),
            settled => settled,
        }
    }

    /// Changes the spending of one token. That takes effect only once it is in the store, together
    /// with `batch`.
    fn spend(
        &self,
        id: TokenId,
        mut batch: Batch,
        change: impl FnOnce(&mut Spender) -> Result<(), TokenError>,
    ) -> Result<(), TokenError> {
        let _guard = self.changing.lock();
        let mut spender = self
            .spenders
            .lock()
            .get(&id)
            .cloned()
            .ok_or(TokenError::Unknown)?;
        change(&mut spender)?;
        batch.put_json(Table::Spending, &id.0, &spender.spending)?;
        self.store.write(batch)?;
        self.spenders.lock().insert(id, spender);
        Ok(())
    }

    /// Adds, changes or removes tokens. The change takes effect only after it has been written to
    /// disk.
    fn change(
        &self,
        change: impl FnOnce(&mut Spenders) -> Result<(), TokenError>,
    ) -> Result<(), TokenError> {
        let _guard = self.changing.lock();
        let mut changed = self.spenders.lock().clone();
        change(&mut changed)?;
        private_file::save(&self.folder.join(FILE), &changed)?;
        *self.spenders.lock() = changed;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
