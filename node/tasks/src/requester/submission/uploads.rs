//! Access control and storage quotas for the blobs of tokens and logins.
//!
//! All people of a node share its blob store, and a hash is not a secret. A token may therefore
//! name a blob only after it has sent the content itself (proof of ownership). No answer reveals
//! whether the store has any other blob.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use mesh30k_blobs::{BlobError, Blobs, Retention, quota_bytes};
use mesh30k_home::store::{Batch, Store, StoreError, Table};
use mesh30k_home::tokens::{TokenId, Tokens};
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::users::upload_quota::{QuotaExceeded, Storage, UploadQuota};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

use crate::gate;
use crate::requester::error::TaskError;
use crate::services::{Services, blocking};

/// Stale proofs are deleted whenever the proofs have doubled, but not below this many.
const COMPACTED_PROOFS_MIN: usize = 4_096;
/// A token's default quota is the blob store's quota divided by this.
const DEFAULT_SHARES: u64 = 4;
/// All dashboard logins count as one token with this id, and have the default quota.
const LOGINS: TokenId = Payer::NodeAccount.namespace();

/// A token, and a blob whose content it has sent.
type Proof = (TokenId, BlobRef);

/// The reason why an upload failed.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("this token was revoked; ask the node's owner for a new one")]
    Revoked,
    #[error(transparent)]
    Quota(#[from] QuotaExceeded),
    #[error(
        "the uploads of dashboard logins need {} bytes, but their limit is {}; wait for tasks to \
         end (an unused upload counts for an hour), raise blobs.quota_mib, or use `mesh30k run` on \
         the node's machine",
        .0.needed_bytes,
        .0.limit_bytes
    )]
    LoginQuota(QuotaExceeded),
    #[error(
        "this token needs {} bytes for the inputs of its unfinished calls and its unread answers, \
         but its limit is {}; wait for calls to end and read their answers, or ask the node's \
         owner to raise blobs.quota_mib",
        .0.needed_bytes,
        .0.limit_bytes
    )]
    CallQuota(QuotaExceeded),
    #[error(transparent)]
    Blob(#[from] BlobError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Stores the files of the node's clients. Clones share the same state.
#[derive(Clone)]
pub struct Uploads {
    blobs: Blobs,
    tokens: Tokens,
    store: Store,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    proofs: BTreeSet<Proof>,
    /// Number of proofs after the last compaction.
    compacted: usize,
    quotas: BTreeMap<TokenId, UploadQuota>,
}

/// The space that an upload in progress takes. It is returned even if the client disconnects.
struct InFlight<'a> {
    uploads: &'a Uploads,
    token: TokenId,
    bytes: u64,
}

/// Applies a token's quota to an upload that its receiver stores itself. The owner has none.
pub(crate) struct UploadMeter<'a>(Option<(InFlight<'a>, u64)>);

impl UploadMeter<'_> {
    pub(crate) fn grow_to(&mut self, size_bytes: u64) -> Result<(), QuotaExceeded> {
        match &mut self.0 {
            Some((in_flight, limit_bytes)) => in_flight.grow_to(size_bytes, *limit_bytes),
            None => Ok(()),
        }
    }

    /// Counts the stored blob as the token's upload.
    pub(crate) async fn finish(self, blob: BlobRef) -> Result<(), UploadError> {
        let Some((in_flight, _)) = self.0 else {
            return Ok(());
        };
        let token = in_flight.token;
        let uploads = in_flight.uploads.clone();
        uploads.count(token, &BTreeSet::from([blob]));
        drop(in_flight);
        Ok(blocking(move || uploads.record((token, blob))).await?)
    }
}

impl Uploads {
    /// Loads the proofs. Blocks.
    pub(crate) fn open(services: &Services) -> Self {
        let uploads = Self {
            blobs: services.blobs.clone(),
            tokens: services.tokens.clone(),
            store: services.store.clone(),
            state: Arc::default(),
        };

        if let Err(error) = uploads.load() {
            tracing::warn!(%error, "the holders of tokens must upload their files again");
        }
        uploads
    }

    fn load(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        for entry in self.store.scan(Table::Uploads, &[]) {
            let (token, blob): Proof =
                serde_json::from_slice(&entry?.1).map_err(StoreError::Undecodable)?;
            state.proofs.insert((token, blob));
            state.quota(token).count(blob, self);
        }
        Ok(())
    }

    /// Returns those of `blobs` that the client must upload, and protects the others like uploads.
    ///
    /// # Errors
    /// Fails if the blobs do not fit the token's quota or the store.
    pub async fn prepare(
        &self,
        caller: Caller,
        blobs: Vec<BlobRef>,
    ) -> Result<Vec<BlobRef>, UploadError> {
        if caller.has_owner_rights() {
            return Ok(self.blobs.prepare_upload(blobs).await?);
        }

        let token = uploader(caller);
        let wanted = BTreeSet::from_iter(blobs);
        self.check_room(token, &wanted)?;
        let (proven, unproven): (BTreeSet<_>, _) =
            wanted.into_iter().partition(|blob| self.owns(token, blob));
        let evicted = self
            .blobs
            .prepare_upload(proven.iter().copied().collect())
            .await?;
        self.count(token, &proven);
        Ok(unproven.into_iter().chain(evicted).collect())
    }

    /// Stores a stream as a blob, which the client may then use in its tasks.
    ///
    /// # Errors
    /// Fails if the stream does, or as soon as the token's quota, the store or the disk is full.
    pub async fn upload<E: Display>(
        &self,
        caller: Caller,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<BlobRef, UploadError> {
        if caller.has_owner_rights() {
            return Ok(self.blobs.upload(body).await?);
        }

        let token = uploader(caller);
        let stored = self
            .upload_within(token, self.limit_bytes(token)?, body)
            .await;
        let blob = match stored {
            Err(UploadError::Quota(exceeded)) if token == LOGINS => {
                Err(UploadError::LoginQuota(exceeded))
            }
            stored => stored,
        }?;
        let uploads = self.clone();
        // A disconnect must not leave the blob unrecorded.
        gate::exempt(blocking(move || uploads.record((token, blob)))).await?;
        Ok(blob)
    }

    /// Like [`Self::upload`], for many small blobs.
    ///
    /// # Errors
    /// Fails as soon as the token's quota, the store or the disk is full.
    pub async fn upload_batch(
        &self,
        caller: Caller,
        contents: Vec<Vec<u8>>,
    ) -> Result<Vec<BlobRef>, UploadError> {
        if caller.has_owner_rights() {
            return Ok(self.blobs.upload_batch(contents).await?);
        }
        let mut blobs = Vec::new();
        for bytes in contents {
            blobs.push(
                self.upload(
                    caller,
                    stream::iter([Ok::<_, Infallible>(Bytes::from(bytes))]),
                )
                .await?,
            );
        }
        Ok(blobs)
    }

    async fn upload_within<E: Display>(
        &self,
        token: TokenId,
        limit_bytes: u64,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<BlobRef, UploadError> {
        let mut in_flight = InFlight {
            uploads: self,
            token,
            bytes: 0,
        };
        in_flight.grow_to(0, limit_bytes)?;

        let mut size = 0_u64;
        let mut within_quota = Ok(());
        let metered = body.map(|chunk| {
            let chunk = chunk.map_err(|error| error.to_string())?;
            size = size.saturating_add(chunk.len() as u64);
            within_quota = in_flight.grow_to(size, limit_bytes);
            within_quota
                .map(|()| chunk)
                .map_err(|error| error.to_string())
        });

        let stored = self.blobs.upload(metered).await;
        within_quota?;
        let blob = stored?;
        self.count(token, &BTreeSet::from([blob]));
        drop(in_flight);
        Ok(blob)
    }

    pub(crate) fn meter(&self, caller: Caller) -> Result<UploadMeter<'_>, UploadError> {
        if caller.has_owner_rights() {
            return Ok(UploadMeter(None));
        }
        let token = uploader(caller);
        let in_flight = InFlight {
            uploads: self,
            token,
            bytes: 0,
        };
        Ok(UploadMeter(Some((in_flight, self.limit_bytes(token)?))))
    }

    /// Returns whether the token has uploaded a blob with this hash.
    pub fn has_uploaded(&self, token: TokenId, hash: Hash) -> bool {
        let any_size = (token, BlobRef { hash, size: 0 })
            ..=(
                token,
                BlobRef {
                    hash,
                    size: u64::MAX,
                },
            );
        self.state().proofs.range(any_size).next().is_some()
    }

    pub(super) fn owns(&self, token: TokenId, blob: &BlobRef) -> bool {
        self.state().proofs.contains(&(token, *blob))
    }

    /// Counts the leased inputs of a task against its token's quota, if they fit. A token without
    /// job rights has the default quota.
    pub(crate) fn admit(
        &self,
        token: TokenId,
        inputs: &BTreeSet<BlobRef>,
    ) -> Result<(), UploadError> {
        let rights = self.tokens.job_rights(token);
        let default_bytes = self.default_limit_bytes();
        let mut state = self.state();
        let quota = state.quota(token);
        let limit_bytes = rights
            .and_then(|rights| rights.storage_bytes)
            .unwrap_or(default_bytes);
        let refusal = if rights.is_some() {
            UploadError::Quota
        } else {
            UploadError::CallQuota
        };
        quota.check(inputs, limit_bytes, self).map_err(refusal)?;
        for blob in inputs.iter() {
            quota.count(*blob, self);
        }
        Ok(())
    }

    /// Counts an output for as long as it is unread.
    pub(crate) fn count_output(&self, token: TokenId, output: BlobRef) {
        self.state().quota(token).count(output, self);
    }

    /// Checks that a token's unread outputs leave room for another run.
    pub(crate) fn check_outputs(&self, token: TokenId) -> Result<(), UploadError> {
        let own_bytes = self
            .tokens
            .job_rights(token)
            .and_then(|rights| rights.storage_bytes);
        let default_bytes = self.default_limit_bytes();
        let mut state = self.state();
        let quota = state.quota(token);
        let limit_bytes = own_bytes.unwrap_or(default_bytes);
        Ok(quota.check_hard_limit(limit_bytes, self)?)
    }

    fn check_room(&self, token: TokenId, blobs: &BTreeSet<BlobRef>) -> Result<(), UploadError> {
        let limit_bytes = self.limit_bytes(token)?;
        Ok(self.state().quota(token).check(blobs, limit_bytes, self)?)
    }

    fn count(&self, token: TokenId, blobs: &BTreeSet<BlobRef>) {
        let mut state = self.state();
        for blob in blobs.iter() {
            state.quota(token).count(*blob, self);
        }
    }

    fn limit_bytes(&self, token: TokenId) -> Result<u64, UploadError> {
        if token == LOGINS {
            return Ok(self.default_limit_bytes());
        }

        let rights = self.tokens.job_rights(token).ok_or(UploadError::Revoked)?;
        Ok(rights
            .storage_bytes
            .unwrap_or_else(|| self.default_limit_bytes()))
    }

    fn default_limit_bytes(&self) -> u64 {
        let (_, store_bytes) = self.blobs.usage();
        store_bytes / DEFAULT_SHARES
    }

    /// Stores a proof. Blocks.
    ///
    /// The write is not synced: after a power loss, a client only has to upload its files again.
    fn record(&self, proof: Proof) -> Result<(), StoreError> {
        let mut state = self.state();
        if !state.proofs.insert(proof) {
            return Ok(());
        }

        let mut batch = Batch::default();
        batch.put_json(Table::Uploads, &row_key(&proof), &proof)?;
        if state.proofs.len() > COMPACTED_PROOFS_MIN.max(2 * state.compacted) {
            self.compact(&mut state, &mut batch);
        }
        self.store.write(batch)
    }

    /// Forgets evicted blobs and revoked tokens, and adds the deletion of their proofs to `batch`.
    /// The blob store's size thus bounds the proofs.
    fn compact(&self, state: &mut State, batch: &mut Batch) {
        let is_valid = |token: &TokenId| *token == LOGINS || self.tokens.row(*token).is_some();
        for quota in state.quotas.values_mut() {
            quota.refresh(self);
        }
        state
            .quotas
            .retain(|token, quota| is_valid(token) || !quota.is_unused());

        let stale = state.proofs.extract_if(.., |(token, blob)| {
            !is_valid(token) || self.blobs.retention(blob) == Retention::Absent
        });
        for proof in stale {
            batch.delete(Table::Uploads, &row_key(&proof));
        }
        state.compacted = state.proofs.len();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn row_key((token, blob): &Proof) -> Vec<u8> {
    [token.0, blob.hash.0].concat()
}

/// Returns the token under which the uploads of a caller without the owner's rights are recorded.
pub(super) const fn uploader(caller: Caller) -> TokenId {
    match caller.payer() {
        Payer::NodeAccount => LOGINS,
        Payer::Token(token) => token,
    }
}

impl State {
    fn quota(&mut self, token: TokenId) -> &mut UploadQuota {
        self.quotas.entry(token).or_default()
    }
}

impl Storage for Uploads {
    fn stored_bytes(&self, blob: &BlobRef) -> u64 {
        quota_bytes(blob.size)
    }

    fn is_protected(&self, blob: &BlobRef) -> bool {
        self.blobs.retention(blob) == Retention::Protected
    }
}

impl InFlight<'_> {
    fn grow_to(&mut self, size_bytes: u64, limit_bytes: u64) -> Result<(), QuotaExceeded> {
        let bytes = quota_bytes(size_bytes);
        self.uploads.state().quota(self.token).reserve(
            bytes.saturating_sub(self.bytes),
            limit_bytes,
            self.uploads,
        )?;
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.uploads.state().quota(self.token).release(self.bytes);
    }
}

impl From<UploadError> for Failure {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Blob(error) => error.into(),
            UploadError::Revoked
            | UploadError::Quota(_)
            | UploadError::LoginQuota(_)
            | UploadError::CallQuota(_) => Self::declined(error.to_string()),
            UploadError::Store(_) => Self::internal(error.to_string()),
        }
    }
}

impl From<UploadError> for TaskError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Revoked
            | UploadError::Quota(_)
            | UploadError::LoginQuota(_)
            | UploadError::CallQuota(_) => Self::Conflict(error.to_string()),
            UploadError::Blob(_) | UploadError::Store(_) => Self::Unavailable(error.to_string()),
        }
    }
}
