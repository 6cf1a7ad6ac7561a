//! The conversations of a node, and the lock that allows one turn at a time.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use mesh30k_api::conversations::{Change, ConversationRow, Partner, TranscriptEntry};
use mesh30k_home::store::{Log, LogReader, Store, StoreError, Table};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::clock;
use mesh30k_tasks::gate;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::sync::{OwnedMutexGuard, Semaphore};

use super::error::ConversationError;
use super::open_answers::OpenAnswers;
use super::quota::Quota;
use super::state::{Conversation, id_of};

const CONVERSATIONS_MAX: usize = 256;
const CONVERSATIONS_PER_TOKEN_MAX: usize = 64;
/// The last quarter is reserved for the node's owner.
const SHARED_CONVERSATIONS_MAX: usize = CONVERSATIONS_MAX / 4 * 3;
/// A transcript of this size accepts no new turn. It holds about four million tokens.
const TRANSCRIPT_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of requests that wait for one conversation's current turn.
const WAITING_MAX: usize = 4;

/// The conversations by id.
#[derive(Default)]
struct Slots {
    readable: BTreeMap<AgentName, Arc<Slot>>,
    /// The transcripts that cannot be read. Their names cannot be used again until they are
    /// deleted.
    unreadable: BTreeMap<AgentName, Unreadable>,
    quota: Quota,
}

struct Unreadable {
    error: Arc<StoreError>,
    /// The state after the first entry, if that entry is intact.
    created: Option<Conversation>,
}

/// The conversations in the node's store. They are read on first use. Clones share the same state.
#[derive(Clone)]
pub struct ConversationStore {
    store: Store,
    slots: Arc<Mutex<Option<Slots>>>,
    pub(super) open_answers: OpenAnswers,
}

struct Slot {
    state: Mutex<Arc<Conversation>>,
    /// `None` once the conversation is deleted. Only blocking threads lock it.
    transcript: Mutex<Option<Log>>,
    quota: Quota,
    turn: Arc<tokio::sync::Mutex<()>>,
    waiting: Semaphore,
}

/// The exclusive right to change a conversation. It ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Locked {
    slot: Arc<Slot>,
    _turn: Arc<OwnedMutexGuard<()>>,
}

impl ConversationStore {
    /// Returns the conversations in `store`.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            slots: Arc::default(),
            open_answers: OpenAnswers::default(),
        }
    }

    /// Lists the conversations that the caller may see, most recently used first.
    pub async fn list(&self, caller: Caller) -> Result<Vec<ConversationRow>, ConversationError> {
        self.with_slots(move |slots| {
            check_caller(caller)?;

            let readable = slots
                .readable
                .values()
                .map(|slot| slot.state())
                .filter(|state| caller.may_see(state.creator));
            let unreadable = slots
                .unreadable
                .iter()
                .filter(|(_, it)| caller.may_see(it.creator()));
            let mut rows: Vec<_> = readable.map(|state| state.row()).collect();
            rows.extend(unreadable.map(|(id, it)| it.row(*id)));
            rows.sort_by_key(|row| std::cmp::Reverse(row.updated));
            Ok(rows)
        })
        .await
    }

    /// Returns the state of a conversation, without waiting for its current turn.
    ///
    /// # Errors
    /// Fails if the caller has no such conversation.
    pub async fn row(
        &self,
        caller: Caller,
        name: AgentName,
    ) -> Result<ConversationRow, ConversationError> {
        self.with_slots(move |slots| Ok(find(slots, caller, name)?.state().row()))
            .await
    }

    /// Returns the raw JSON of each [`TranscriptEntry`], oldest first. Parsed JSON could take a
    /// hundred times as much memory.
    ///
    /// # Errors
    /// Fails if the caller has no such conversation, or the store cannot be read.
    pub async fn transcript(
        &self,
        caller: Caller,
        name: AgentName,
    ) -> Result<Vec<Box<RawValue>>, ConversationError> {
        let slot = self
            .with_slots(move |slots| find(slots, caller, name))
            .await?;
        blocking(move || slot.read(name)).await
    }

    /// Waits for the current turn, and then deletes a conversation and its transcript. It also
    /// deletes a damaged conversation.
    ///
    /// # Errors
    /// Fails if the caller has no such conversation, or the store cannot be written.
    pub async fn delete(&self, caller: Caller, name: AgentName) -> Result<(), ConversationError> {
        let store = self.store.clone();
        let deleted = match self.lock(caller, name, None).await {
            Ok(locked) => {
                self.with_slots(move |slots| delete_readable(slots, &locked))
                    .await?
            }
            Err(ConversationError::Transcript(_)) => {
                self.with_slots(move |slots| delete_unreadable(slots, &store, caller, name))
                    .await?
            }
            Err(error) => return Err(error),
        };
        blocking(move || Ok(deleted.purge()?)).await
    }

    /// Waits for the current turn to end. A missing conversation is created if `partners` is given.
    pub(super) async fn lock(
        &self,
        caller: Caller,
        name: AgentName,
        partners: Option<Vec<Partner>>,
    ) -> Result<Locked, ConversationError> {
        let store = self.store.clone();
        let slot = self.with_slots(move |slots| match (find(slots, caller, name), partners) {
            (Err(ConversationError::NotFound(_)), Some(partners)) => {
                create(slots, &store, caller, name, partners)
            }
            (found, _) => found,
        });
        let slot = slot.await?;

        let queue_permit = slot.waiting.try_acquire().map_err(|_| {
            ConversationError::Busy(format!(
                "conversation {name} runs one turn at a time, and the limit of {WAITING_MAX} \
                 waiting requests is reached; retry when the current turn has ended"
            ))
        })?;
        let turn = Arc::clone(&slot.turn).lock_owned().await;
        drop(queue_permit);
        Ok(Locked {
            slot,
            _turn: Arc::new(turn),
        })
    }

    async fn with_slots<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Slots) -> Result<T, ConversationError> + Send + 'static,
    ) -> Result<T, ConversationError> {
        let store = self.clone();
        blocking(move || match &mut *store.slots.lock() {
            Some(slots) => work(slots),
            empty => work(empty.insert(load(&store.store)?)),
        })
        .await
    }
}

impl Slot {
    fn new(state: Conversation, transcript: Log, quota: Quota) -> Arc<Self> {
        quota.set(state.creator.payer(), state.name, transcript.bytes());
        let state = Mutex::new(Arc::new(state));
        let transcript = Mutex::new(Some(transcript));
        Arc::new(Self {
            state,
            transcript,
            quota,
            turn: Arc::default(),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    fn state(&self) -> Arc<Conversation> {
        Arc::clone(&self.state.lock())
    }

    /// Reads the transcript's entries without parsing them. Blocks.
    fn read(&self, name: AgentName) -> Result<Vec<Box<RawValue>>, ConversationError> {
        let transcript = self.transcript.lock();
        let end = transcript.as_ref().ok_or_else(|| not_found(name))?;
        let state = self.state();
        let mut reader = empty_transcript(end.store(), id_of(state.creator, state.name)).read();
        let entries: Result<_, StoreError> = (0..end.records())
            .map(|_| reader.required_record())
            .collect();
        Ok(entries?)
    }
}

impl Unreadable {
    /// If the first entry is lost, the conversation counts as the owner's.
    fn creator(&self) -> Caller {
        self.created
            .as_ref()
            .map_or(Caller::Owner, |state| state.creator)
    }

    fn row(&self, id: AgentName) -> ConversationRow {
        let damage = Some(self.error.to_string());
        match &self.created {
            Some(created) => ConversationRow {
                damage,
                ..created.row()
            },
            None => ConversationRow {
                name: id,
                id,
                is_of_token: false,
                members: Vec::new(),
                facts: Vec::new(),
                turns: 0,
                cost_uftns: Uftns::ZERO,
                updated: TimeMs(0),
                damage,
            },
        }
    }
}

impl Locked {
    pub(super) fn state(&self) -> Arc<Conversation> {
        self.slot.state()
    }

    /// Records what a client asked for, unless the transcript or its token's quota is full.
    pub(super) async fn accept(&self, changes: Vec<Change>) -> Result<(), ConversationError> {
        self.write(changes, true).await
    }

    /// Records the outcome of an accepted turn. It may have been paid for, so the size limits do
    /// not apply.
    pub(super) async fn record(&self, change: Change) -> Result<(), ConversationError> {
        self.write(vec![change], false).await
    }

    /// Appends `changes` to the transcript, and then applies them to the state. Both steps happen
    /// even if the future is dropped.
    async fn write(&self, changes: Vec<Change>, is_limited: bool) -> Result<(), ConversationError> {
        let locked = self.clone();
        let name = self.state().name;
        let payer = self.state().creator.payer();
        let entries: Vec<_> = changes.into_iter().map(entry).collect();

        blocking(move || {
            let Self { slot, _turn } = &locked;
            let mut transcript = slot.transcript.lock();
            let transcript = transcript.as_mut().ok_or_else(|| not_found(name))?;

            // A resumed turn adds no entry now, but will record its outcome later. It gets twice
            // the limit, because it may already have been paid for.
            let bytes_max = if entries.is_empty() {
                2 * TRANSCRIPT_BYTES_MAX
            } else {
                TRANSCRIPT_BYTES_MAX
            };
            if is_limited && transcript.bytes() >= bytes_max {
                return Err(ConversationError::Limit(format!(
                    "the transcript of {name} has {} bytes, but the limit is {bytes_max}; start a \
                     new conversation",
                    transcript.bytes()
                )));
            }
            if is_limited {
                slot.quota.reserve(payer, name, json_bytes(&entries)?)?;
            }

            let appended = transcript.append(&entries);
            slot.quota.set(payer, name, transcript.bytes());
            appended?;

            // If the sync fails, the store still has the entries, and the state must agree with it.
            let synced = transcript.store().sync();
            let mut state = slot.state.lock();
            for entry in entries.iter() {
                Arc::make_mut(&mut state).apply(entry);
            }
            Ok(synced?)
        })
        .await
    }
}

/// Rejects dashboard logins and jobs, which would otherwise see the owner's conversations under the
/// same names.
fn check_caller(caller: Caller) -> Result<(), ConversationError> {
    if caller.may_use_conversations_and_checks() {
        return Ok(());
    }
    Err(ConversationError::Invalid(
        "only the node's owner and its spending tokens have conversations".to_owned(),
    ))
}

/// Looks up a conversation by name, or for the owner also by id. A spending token gets the same
/// error for another client's conversation as for an unknown name.
fn find(slots: &Slots, caller: Caller, name: AgentName) -> Result<Arc<Slot>, ConversationError> {
    check_caller(caller)?;

    let lookup = |id: AgentName| match slots.unreadable.get(&id) {
        Some(Unreadable { error, .. }) => {
            Some(Err(ConversationError::Transcript(Arc::clone(error))))
        }
        None => slots.readable.get(&id).cloned().map(Ok),
    };
    let by_id = || lookup(name).filter(|_| caller.has_owner_rights());
    lookup(id_of(caller, name))
        .or_else(by_id)
        .unwrap_or_else(|| Err(not_found(name)))
}

fn create(
    slots: &mut Slots,
    store: &Store,
    caller: Caller,
    name: AgentName,
    partners: Vec<Partner>,
) -> Result<Arc<Slot>, ConversationError> {
    let of_token = slots
        .readable
        .values()
        .filter(|slot| caller.payer().is_token() && slot.state().creator == caller)
        .count();
    let of_tokens = slots
        .readable
        .values()
        .filter(|slot| caller.payer().is_token() && slot.state().creator.payer().is_token())
        .count();
    for (holder, count, limit) in [
        ("this token has", of_token, CONVERSATIONS_PER_TOKEN_MAX),
        (
            "this node's tokens have",
            of_tokens,
            SHARED_CONVERSATIONS_MAX,
        ),
        ("this node has", slots.readable.len(), CONVERSATIONS_MAX),
    ] {
        if count >= limit {
            return Err(ConversationError::Limit(format!(
                "{holder} {count} conversations, and the limit is {limit}; delete one with \
                 `mesh30k chat remove NAME`"
            )));
        }
    }

    let id = id_of(caller, name);
    let first = entry(Change::Created {
        name,
        creator: caller,
        partners,
    });
    let state = Conversation::new(&first).ok_or_else(|| not_found(name))?;
    let mut transcript = empty_transcript(store, id);
    transcript.append(std::slice::from_ref(&first))?;

    let slot = Slot::new(state, transcript, slots.quota.clone());
    slots.readable.insert(id, Arc::clone(&slot));
    store.sync()?;
    Ok(slot)
}

/// Returns the transcript, which is now empty.
fn delete_readable(slots: &mut Slots, locked: &Locked) -> Result<Log, ConversationError> {
    let state = locked.state();
    let mut transcript = locked.slot.transcript.lock();
    let mut deleted = transcript.clone().ok_or_else(|| not_found(state.name))?;
    deleted.delete()?;
    *transcript = None;
    slots.quota.remove(state.creator.payer(), state.name);
    slots
        .readable
        .retain(|_, slot| !Arc::ptr_eq(slot, &locked.slot));
    Ok(deleted)
}

/// Like [`delete_readable`], for a conversation that [`find`] reports as damaged.
fn delete_unreadable(
    slots: &mut Slots,
    store: &Store,
    caller: Caller,
    name: AgentName,
) -> Result<Log, ConversationError> {
    let mut ids = [id_of(caller, name)]
        .into_iter()
        .chain(caller.has_owner_rights().then_some(name));
    let id = ids
        .find(|id| slots.unreadable.contains_key(id))
        .ok_or_else(|| not_found(name))?;
    let mut deleted = empty_transcript(store, id);
    deleted.delete()?;
    slots.unreadable.remove(&id);
    Ok(deleted)
}

fn empty_transcript(store: &Store, id: AgentName) -> Log {
    Log::new(store, Table::Conversations, id.as_str().as_bytes())
}

/// Replays all transcripts. One that cannot be used is left alone, and does not affect the others.
fn load(store: &Store) -> Result<Slots, StoreError> {
    let mut slots = Slots::default();
    for id in Log::ids(store, Table::Conversations)? {
        let Ok(id) = String::from_utf8_lossy(&id).parse::<AgentName>() else {
            continue;
        };

        match replay(store, id) {
            Ok((state, transcript)) => {
                _ = slots
                    .readable
                    .insert(id, Slot::new(state, transcript, slots.quota.clone()))
            }
            Err(error) => {
                tracing::error!(%id, %error, "cannot load a conversation");
                let created = replay_first(store, id).ok().map(|(state, _)| state);
                slots.unreadable.insert(
                    id,
                    Unreadable {
                        error: Arc::new(error),
                        created,
                    },
                );
            }
        }
    }
    Ok(slots)
}

fn replay_first(store: &Store, id: AgentName) -> Result<(Conversation, LogReader), StoreError> {
    let mut reader = empty_transcript(store, id).read();
    let first: TranscriptEntry = reader.required_record()?;
    let mut state = Conversation::new(&first).ok_or_else(|| reader.misplaced())?;
    state.apply(&first);
    Ok((state, reader))
}

fn replay(store: &Store, id: AgentName) -> Result<(Conversation, Log), StoreError> {
    let (mut state, mut reader) = replay_first(store, id)?;
    while let Some(entry) = reader.next_record::<TranscriptEntry>()? {
        state.apply(&entry);
    }
    Ok((state, reader.end().clone()))
}

fn entry(change: Change) -> TranscriptEntry {
    TranscriptEntry {
        at: TimeMs(clock::wall_ms()),
        change,
    }
}

fn json_bytes(entries: &[TranscriptEntry]) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in entries {
        bytes += serde_json::to_vec(entry)?.len() as u64;
    }
    Ok(bytes)
}

fn not_found(name: AgentName) -> ConversationError {
    ConversationError::NotFound(format!(
        "there is no conversation named {name}; start one with `mesh30k chat {name} --model MODEL`"
    ))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ConversationError> + Send + 'static,
) -> Result<T, ConversationError> {
    gate::spawn_blocking("conversation-store", work)
        .await
        .map_err(io::Error::other)?
}

#[cfg(test)]
mod tests;
