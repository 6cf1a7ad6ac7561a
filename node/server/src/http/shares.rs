//! Fair-share limits on the requests of all callers but the owner.
//!
//! Together, these callers get three quarters of each concurrency limit. One caller may hold at
//! most twice as many slots as remain free (a dynamic threshold), so a few greedy callers leave
//! room for the next one.
//!
//! Memory is limited in three ways:
//!
//! - The body budget limits request bodies, for each caller and in total. A request waits for room
//!   before its body is read.
//! - The charge budget limits memory whose size is known only later, such as that of a response. A
//!   request that exceeds it is refused, because it would keep its memory while it waited.
//! - The [`Gate`] bounds memory that is not charged yet, by limiting how many requests work at once.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use mesh30k_api::permissions::Scope;
use mesh30k_home::tokens::TokenId;
use mesh30k_runtime::budget::{Allowance, BudgetPermit, Exhausted, KeyedBudget};
use mesh30k_tasks::gate::Gate;
use parking_lot::Mutex;

use super::problem::ApiError;

/// Maximum number of concurrent live streams. Streams need their own limit, because the request guard
/// stops counting a request once its response starts.
pub(crate) const VIEWERS_MAX: usize = 32;

/// Body budget of one caller. It fits the largest call plus some smaller requests.
const CALLER_BYTES_MAX: usize = 80 << 20;
/// Body budget of a caller with job rights. It fits the largest task specification.
const JOB_CALLER_BYTES_MAX: usize = 192 << 20;
const TOTAL_BYTES_MAX: usize = 512 << 20;
/// Charge budget of one caller.
pub(crate) const CALLER_CHARGED_BYTES_MAX: usize = 256 << 20;
const TOTAL_CHARGED_BYTES_MAX: usize = 768 << 20;
/// Charges up to this size are never refused, because the connection limit bounds their total.
const SMALL_CHARGE_BYTES: usize = 64 << 10;
/// Bodies up to this size bypass the body budget, so they never wait behind large ones. The request
/// limit bounds their total.
const SMALL_BODY_BYTES: u64 = 16 << 10;

tokio::task_local! {
    /// The share of the request that is being handled.
    static CURRENT: Arc<Share>;
}

/// One of the server's concurrency limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pool {
    /// The paths that the limit applies to. They identify the pool.
    pub(crate) paths: &'static [&'static str],
    pub(crate) slots: usize,
}

/// Marks a response that reads a file in small chunks. It is not charged, so a full budget cannot
/// abort a download.
#[derive(Clone, Copy)]
pub(crate) struct FromDisk;

/// A valid token, or `None` for all callers without one.
type Holder = Option<TokenId>;

/// The slots and bytes that each caller currently holds. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Shares {
    slots: Arc<Mutex<BTreeMap<(Pool, Holder), usize>>>,
    body_bytes: Arc<KeyedBudget<Holder>>,
    charged_bytes: Arc<KeyedBudget<Holder>>,
    pub(crate) gate: Gate,
}

/// One request's slot and bytes. Dropping it releases them.
pub(crate) struct Share {
    shares: Shares,
    holder: Holder,
    pool: Pool,
    body_bytes: Allowance,
    body: OnceLock<BudgetPermit>,
    charges: Mutex<Vec<BudgetPermit>>,
}

impl Default for Shares {
    fn default() -> Self {
        Self {
            slots: Arc::default(),
            body_bytes: Arc::new(KeyedBudget::new(CALLER_BYTES_MAX, TOTAL_BYTES_MAX)),
            charged_bytes: Arc::new(KeyedBudget::new(
                CALLER_CHARGED_BYTES_MAX,
                TOTAL_CHARGED_BYTES_MAX,
            )),
            gate: Gate::default(),
        }
    }
}

impl Shares {
    /// Takes a slot in `pool`, unless the caller has used up its share.
    pub(crate) fn admit(
        &self,
        holder: Holder,
        scope: Option<Scope>,
        pool: Pool,
    ) -> Result<Arc<Share>, ApiError> {
        let mut slots = self.slots.lock();
        let held = slots.get(&(pool, holder)).copied().unwrap_or(0);
        let used: usize = slots
            .iter()
            .filter(|((other, _), _)| *other == pool)
            .map(|(_, count)| count)
            .sum();

        // A caller gets less as the pool fills, so the first callers cannot take all of it.
        let shared = pool.slots / 4 * 3;
        if held >= 2 * shared.saturating_sub(used) {
            if holder.is_none() {
                // The owner's client reads without a token until it gets status 401, and then uses
                // the owner's reserve.
                return Err(ApiError::unauthorized(format!(
                    "callers without a token have reached their limit of {held} concurrent \
                     requests; send a token"
                )));
            }
            return Err(ApiError::unavailable(format!(
                "this caller has reached its limit of {held} concurrent requests of this kind \
                 ({used} of {shared} shared slots are in use); retry later"
            )));
        }

        slots.insert((pool, holder), held + 1);
        let body_bytes = match scope {
            Some(Scope::Jobs) => self.body_bytes.with_limit(holder, JOB_CALLER_BYTES_MAX),
            _ => self.body_bytes.of(holder),
        };
        Ok(Arc::new(Share {
            shares: self.clone(),
            holder,
            pool,
            body_bytes,
            body: OnceLock::new(),
            charges: Mutex::default(),
        }))
    }
}

impl Share {
    /// Makes this the [`Self::current`] share while `handler` runs, and makes its work wait at the
    /// gate.
    pub(crate) fn scope<F: Future>(self: Arc<Self>, handler: F) -> impl Future<Output = F::Output> {
        let gated = self.shares.gate.scope(self.holder, handler);
        CURRENT.scope(self, gated)
    }

    /// Returns the share of the request that is being handled. Work that continues after its client
    /// has disconnected must hold it, or the client could start any amount of such work.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Returns the size of the largest body that fits the caller's budget.
    pub(super) const fn bytes_max(&self) -> usize {
        self.body_bytes.limit()
    }

    /// Waits until there is room for a body of up to `bytes`.
    pub(crate) async fn reserve(&self, bytes: u64) -> BudgetPermit {
        if bytes <= SMALL_BODY_BYTES {
            return BudgetPermit::default();
        }
        self.body_bytes
            .acquire(bytes.min(self.bytes_max() as u64) as usize)
            .await
    }

    /// Shrinks the reservation to the body's actual size, and holds it until the request ends.
    pub(crate) fn keep(&self, mut reserved: BudgetPermit, bytes: usize) {
        reserved.shrink_to(bytes);
        self.body.get_or_init(move || reserved);
    }

    /// Takes `bytes` from the charge budget until the request ends.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), ApiError> {
        let permit = self.charge_until_dropped(bytes)?;
        self.charges.lock().push(permit);
        Ok(())
    }

    /// Takes `bytes` from the charge budget until the permit is dropped.
    pub(crate) fn charge_until_dropped(&self, bytes: usize) -> Result<BudgetPermit, ApiError> {
        if bytes <= SMALL_CHARGE_BYTES {
            return Ok(BudgetPermit::default());
        }
        let free_bytes = match self.shares.charged_bytes.of(self.holder).try_acquire(bytes) {
            Ok(permit) => return Ok(permit),
            Err(Exhausted::Key { available } | Exhausted::Total { available }) => available,
        };

        let problem = format!(
            "this request needs {bytes} bytes of memory, but its caller has {free_bytes} left"
        );
        Err(match self.holder {
            Some(_) => ApiError::unavailable(format!(
                "{problem}; read the earlier responses, and retry later"
            )),
            None => ApiError::unauthorized(format!("{problem}; send a token")),
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let key = (self.pool, self.holder);
        let mut slots = self.shares.slots.lock();
        if let Some(count) = slots.remove(&key)
            && count > 1
        {
            slots.insert(key, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use mesh30k_ledger::types::Hash;

    use super::*;

    const POOL: Pool = Pool {
        paths: &["/v1/tasks"],
        slots: 1_024,
    };

    fn admit(shares: &Shares, token: u8) -> Option<Arc<Share>> {
        shares
            .admit(Some(Hash([token; 32])), Some(Scope::Calls), POOL)
            .ok()
    }

    /// Returns a request with a body of `bytes`, unless it would have to wait.
    fn send(shares: &Shares, token: u8, bytes: usize) -> Option<Arc<Share>> {
        let share = admit(shares, token)?;
        let reserved = share.reserve(bytes as u64).now_or_never()?;
        share.keep(reserved, bytes);
        Some(share)
    }

    #[test]
    fn greedy_tokens_leave_places_for_others_and_for_the_owner() {
        let shares = Shares::default();
        let fill = |token: u8| std::iter::from_fn(|| admit(&shares, token)).collect::<Vec<_>>();
        let polls: Vec<_> = (0..100).map(fill).collect();
        let counts: Vec<usize> = polls.iter().map(Vec::len).collect();
        assert_eq!(counts[..3], [512, 171, 57]);
        assert_eq!(counts.iter().sum::<usize>(), 768);
        assert!(
            shares
                .admit(
                    None,
                    None,
                    Pool {
                        paths: &["/openai"],
                        ..POOL
                    }
                )
                .is_ok()
        );
        assert_eq!(shares.admit(None, None, POOL).err().unwrap().0.status, 401);
        drop(polls);
        assert!(shares.slots.lock().is_empty());
    }

    #[test]
    fn large_body_delays_only_its_own_token() {
        let shares = Shares::default();
        let large = admit(&shares, 0).unwrap();
        large.keep(
            large.reserve(u64::MAX).now_or_never().unwrap(),
            CALLER_BYTES_MAX - (1 << 20),
        );
        assert!(send(&shares, 0, 1 << 20).is_some());
        assert!(send(&shares, 0, 2 << 20).is_none());
        assert!(send(&shares, 1, 2 << 20).is_some());
        drop(large);
        assert!(send(&shares, 0, 2 << 20).is_some());
    }

    #[tokio::test]
    async fn detached_work_holds_its_share_after_a_disconnect() {
        let shares = Shares::default();
        let share = send(&shares, 0, CALLER_BYTES_MAX).unwrap();
        let work = crate::tasks::detached(std::future::pending::<()>());
        assert!(share.scope(work).now_or_never().is_none());
        assert!(send(&shares, 0, 1 << 20).is_none());
    }

    #[tokio::test]
    async fn blocking_work_holds_its_share_after_a_disconnect() {
        let shares = Shares::default();
        let share = send(&shares, 0, CALLER_BYTES_MAX).unwrap();
        let (finish, finished) = std::sync::mpsc::sync_channel::<()>(1);
        let work = crate::ledger::blocking(move || finished.recv().is_ok());
        assert!(share.scope(work).now_or_never().is_none());
        assert!(send(&shares, 0, 1 << 20).is_none());
        finish.send(()).unwrap();
    }

    #[test]
    fn bodies_of_all_tokens_are_bounded_together() {
        let shares = Shares::default();
        let calls: Vec<_> = (0..100)
            .filter_map(|token| send(&shares, token, 64 << 20))
            .collect();
        assert_eq!(calls.len(), 8);
        assert!(send(&shares, 200, 1_000).is_some());
    }
}
