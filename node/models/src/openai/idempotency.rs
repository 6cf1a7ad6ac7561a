//! The `Idempotency-Key` header: a repeated request gets the first answer again, and is not paid
//! twice.
//!
//! The answers are kept in memory, so a restart of the node forgets them.

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode};
use bytes::Bytes;
use hashlink::LruCache;
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::calls::Format;
use mesh30k_types::caller::Payer;
use parking_lot::Mutex;

use super::error::OpenAiError;

/// Each spending token has its own cache, so that one client cannot evict the answers of another. A
/// node has at most 256 of them, and the owner.
const TOKENS_MAX: usize = 257;
const KEYS_PER_TOKEN_MAX: usize = 1_024;
/// Maximum size of one token's cached answers. Beyond it the oldest answers are dropped. Their keys
/// stay, so a repeated request is refused instead of being paid for again.
const BYTES_PER_TOKEN_MAX: usize = 4 << 20;

/// A finished HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recorded {
    pub(super) format: Format,
    pub(super) headers: Vec<(&'static str, HeaderValue)>,
    pub(super) body: Bytes,
}

enum State {
    Running,
    Done(Recorded),
    Dropped,
}

/// Maps the hash of a key to the hash of its request and its state.
type Keys = LruCache<Hash, (Hash, State)>;

/// The recent requests that had a key. Clones share the same state.
#[derive(Clone)]
pub(super) struct Replays(Arc<Mutex<LruCache<Payer, Keys>>>);

pub(super) enum Lookup {
    New(Recorder),
    Repeat(Recorded),
}

impl Default for Replays {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::new(TOKENS_MAX))))
    }
}

impl Replays {
    /// Returns the answer to an earlier request with `key`, or claims the key.
    pub(super) fn begin(
        &self,
        payer: Payer,
        key: &[u8],
        request: Hash,
    ) -> Result<Lookup, OpenAiError> {
        let key = Hash::of(key);
        let conflict =
            |code, message: &str| Err(OpenAiError::new(StatusCode::CONFLICT, code, message));
        self.with_keys(payer, |keys| match keys.get(&key) {
            Some((first, _)) if *first != request => conflict(
                "idempotency_key_reused",
                "this Idempotency-Key belongs to another request; use a new key",
            ),
            Some((_, State::Running)) => conflict(
                "request_in_progress",
                "the request with this Idempotency-Key is still running; retry later",
            )
            .map_err(|error| error.retryable(true)),
            Some((_, State::Dropped)) => conflict(
                "answer_expired",
                "the request with this Idempotency-Key was answered, but the answer is no longer \
                 stored; use a new key",
            ),
            Some((_, State::Done(recorded))) => Ok(Lookup::Repeat(recorded.clone())),
            None => {
                keys.insert(key, (request, State::Running));
                Ok(Lookup::New(Recorder {
                    replays: self.clone(),
                    payer,
                    key,
                    request,
                    headers: Vec::new(),
                    body: Vec::new(),
                    done: None,
                }))
            }
        })
    }

    fn with_keys<T>(&self, payer: Payer, use_keys: impl FnOnce(&mut Keys) -> T) -> T {
        let mut payers = self.0.lock();
        let mut keys = payers
            .remove(&payer)
            .unwrap_or_else(|| Keys::new(KEYS_PER_TOKEN_MAX));
        let result = use_keys(&mut keys);
        payers.insert(payer, keys);
        result
    }
}

/// Records one answer. If it is dropped before [`Self::finish`], the key can be used again.
pub(super) struct Recorder {
    replays: Replays,
    payer: Payer,
    key: Hash,
    request: Hash,
    /// The headers that name the model and its file. A repeat needs them, because the model may
    /// have been replaced.
    pub(super) headers: Vec<(&'static str, HeaderValue)>,
    body: Vec<u8>,
    done: Option<State>,
}

impl Recorder {
    pub(super) fn record(&mut self, bytes: &[u8]) {
        if self.body.len() <= BYTES_PER_TOKEN_MAX {
            self.body.extend_from_slice(bytes);
        }
    }

    pub(super) fn finish(mut self, format: Format) {
        let fits = self.body.len() <= BYTES_PER_TOKEN_MAX;
        let headers = std::mem::take(&mut self.headers);
        let recorded = || {
            State::Done(Recorded {
                format,
                headers,
                body: Bytes::copy_from_slice(&self.body),
            })
        };
        self.done = Some(if fits { recorded() } else { State::Dropped });
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let done = self.done.take();
        self.replays.with_keys(self.payer, |keys| {
            keys.remove(&self.key);
            let Some(done) = done else { return };
            keys.insert(self.key, (self.request, done));
            let mut bytes = 0_usize;
            for (_, (_, state)) in keys.iter_mut().rev() {
                let State::Done(recorded) = state else {
                    continue;
                };
                bytes = bytes.saturating_add(recorded.body.len());
                if bytes > BYTES_PER_TOKEN_MAX {
                    *state = State::Dropped;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(replays: &Replays, key: &str) -> Recorder {
        let Ok(Lookup::New(recorder)) =
            replays.begin(Payer::NodeAccount, key.as_bytes(), Hash::ZERO)
        else {
            panic!("{key}")
        };
        recorder
    }

    fn answer(replays: &Replays, key: &str, bytes: usize) {
        let mut recorder = begin(replays, key);
        recorder.record(&vec![0; bytes]);
        recorder.finish(Format::Json);
    }

    fn repeat(replays: &Replays, key: &str) -> Result<usize, (&'static str, bool)> {
        match replays
            .begin(Payer::NodeAccount, key.as_bytes(), Hash::ZERO)
            .map_err(|error| (error.code, error.is_retryable))?
        {
            Lookup::Repeat(recorded) => Ok(recorded.body.len()),
            Lookup::New(_) => Err(("new", false)),
        }
    }

    #[test]
    fn key_is_held_while_running_and_released_by_a_failure() {
        let replays = Replays::default();
        let running = begin(&replays, "a");
        assert_eq!(repeat(&replays, "a"), Err(("request_in_progress", true)));
        assert!(matches!(
            replays.begin(Payer::Token(Hash::ZERO), b"a", Hash::ZERO),
            Ok(Lookup::New(_))
        ));
        drop(running);
        answer(&replays, "a", 3);
        assert_eq!(repeat(&replays, "a"), Ok(3));
        assert_eq!(
            replays
                .begin(Payer::NodeAccount, b"a", Hash::of(b"other"))
                .err()
                .unwrap()
                .code,
            "idempotency_key_reused"
        );
    }

    #[test]
    fn evicted_answer_is_not_bought_again() {
        let replays = Replays::default();
        answer(&replays, "old", BYTES_PER_TOKEN_MAX);
        answer(&replays, "new", 1);
        answer(&replays, "huge", BYTES_PER_TOKEN_MAX + 1);
        assert_eq!(repeat(&replays, "new"), Ok(1));
        for key in ["old", "huge"] {
            assert_eq!(repeat(&replays, key), Err(("answer_expired", false)));
        }
    }
}
