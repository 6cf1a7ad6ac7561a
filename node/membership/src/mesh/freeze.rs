//! Freezes and the safety policy.
//!
//! A node applies a command on receipt and gossips it immediately. The command is then recorded on
//! the ledger, which is authoritative. Votes and guardians act only through the ledger, so the node
//! follows them at each final block.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_chain::SubmitError;
use mesh30k_ledger::features::freeze::{
    FreezeCommand, FreezeCommandError, FreezeRecord, Freezer, verify_freeze_command,
};
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{TimeMs, TxId};
use mesh30k_membership_core::freeze::{ActiveFreezes, FreezeView, Merged};
use mesh30k_p2p::ValidationResult;
use mesh30k_runtime::inbound::gossip_verdict;
use mesh30k_runtime::lanes;
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::control::MeshTransport;
use crate::event_log::EventLog;
use crate::mesh_ledger::MeshLedger;

/// Maximum interval between reconciliations with the ledger, even if no freeze is about to expire.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// An error from applying or recording a freeze or thaw.
#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    /// The command is invalid or is not signed by the operators.
    #[error("the command was rejected")]
    Order(#[from] FreezeCommandError),
    /// A voted thaw bars the operators from freezing the scope.
    #[error("the command was rejected")]
    Barred(#[source] Rejection),
    /// The operator keys cannot be read from the ledger.
    #[error("cannot read the ledger")]
    State(#[from] StateError),
    /// The freeze is validly signed and in effect, but the ledger did not accept the transaction.
    #[error("the freeze is in effect but was not recorded on the ledger")]
    NotRecorded(#[source] SubmitError),
    /// The thaw is validly signed, but the ledger did not accept the transaction.
    #[error("the ledger did not accept the thaw, so a freeze that it has recorded stays in effect")]
    NotThawed(#[source] SubmitError),
}

/// A callback for freeze changes.
///
/// It runs before subscribers are notified, on the thread that observed the change. It must not
/// block.
pub trait FreezeSink: Send + Sync {
    /// Receives the current freezes.
    fn on_change(&self, view: &FreezeView);
}

#[derive(Default)]
struct FreezeState {
    active: ActiveFreezes,
    policy: Arc<Policy>,
    /// The last thaw received. The ledger state keeps no reason for a thaw, but the event log shows
    /// it.
    last_thaw: Option<FreezeCommand>,
    last_command: Option<(TxId, TimeUs)>,
    /// The freezes that were active when the last view was published.
    published: Vec<FreezeRecord>,
    version: u64,
}

struct Inner {
    ledger: Arc<dyn MeshLedger>,
    post: MeshTransport,
    orders: Mutex<FreezeState>,
    views: watch::Sender<FreezeView>,
    sink: Mutex<Option<Arc<dyn FreezeSink>>>,
}

/// A handle to the freezes known to this node. Clones share the same state.
#[derive(Clone)]
pub struct FreezeHandle(Arc<Inner>);

impl FreezeHandle {
    pub(super) fn new(ledger: Arc<dyn MeshLedger>, post: MeshTransport) -> Self {
        let views = watch::Sender::new(FreezeView::default());
        let orders = Mutex::new(FreezeState::default());
        Self(Arc::new(Inner {
            ledger,
            post,
            orders,
            views,
            sink: Mutex::new(None),
        }))
    }

    /// Returns whether a transaction is a freeze or thaw, which must go through [`Self::submit`].
    pub const fn is_order(signed: &SignedTransaction) -> bool {
        matches!(signed.tx.op, Operation::Freeze(_) | Operation::Thaw(_))
    }

    /// Applies a command locally, gossips it and submits it to the ledger.
    ///
    /// # Errors
    /// Returns [`FreezeError`]. After [`FreezeError::NotRecorded`] the freeze is still in effect.
    pub fn submit(&self, signed: SignedTransaction) -> Result<TxId, FreezeError> {
        self.apply_command(&signed)?;
        self.0
            .post
            .publish_bytes(lanes::TOPIC_FREEZE, signed.to_bytes());
        let is_thaw = matches!(signed.tx.op, Operation::Thaw(_));
        let submitted = self.0.ledger.submit(self.0.post.now().to_ms(), signed);
        submitted.map_err(if is_thaw {
            FreezeError::NotThawed
        } else {
            FreezeError::NotRecorded
        })
    }

    /// Applies a gossiped command. The validation result determines whether it is relayed.
    pub fn on_gossip(&self, data: &[u8]) -> ValidationResult {
        let signed = match SignedTransaction::from_bytes(data) {
            Ok(signed) => signed,
            Err(error) => return gossip_verdict(&error),
        };
        match self.apply_command(&signed) {
            Ok(Merged::New) => ValidationResult::Accept,
            // The same command with different signatures is still a duplicate.
            Ok(Merged::Known) => ValidationResult::Ignore,
            // The sender of a barred freeze may not have seen the block with the thaw yet.
            Err(
                error @ (FreezeError::Order(FreezeCommandError::Expired { .. })
                | FreezeError::State(_)
                | FreezeError::Barred(_)),
            ) => {
                tracing::debug!(?error, "ignored gossiped freeze command");
                ValidationResult::Ignore
            }
            Err(error) => {
                tracing::warn!(?error, "rejected gossiped freeze command");
                ValidationResult::Reject
            }
        }
    }

    /// Returns the current freezes.
    pub fn view(&self) -> FreezeView {
        self.0.views.borrow().clone()
    }

    /// Subscribes to freeze changes.
    pub fn watch(&self) -> watch::Receiver<FreezeView> {
        self.0.views.subscribe()
    }

    /// Sets the callback for freeze changes, and calls it once with the current state.
    pub fn set_sink(&self, sink: Arc<dyn FreezeSink>) {
        sink.on_change(&self.view());
        *self.0.sink.lock() = Some(sink);
    }

    fn apply_command(&self, signed: &SignedTransaction) -> Result<Merged, FreezeError> {
        let operators = self.0.ledger.operators()?;
        let now = self.0.post.now();
        let order =
            verify_freeze_command(signed, &operators, &self.0.ledger.context(), now.to_ms())?;
        // Do not reapply a command that the ledger has already executed: a later thaw may be in
        // effect.
        if self.0.ledger.is_past(signed)? {
            return Ok(Merged::Known);
        }
        if order.until.is_some() {
            let bars = self.0.ledger.freeze_bars()?;
            for bar in &bars {
                bar.check(order.scope, now.to_ms())
                    .map_err(FreezeError::Barred)?;
            }
        }
        Ok(self.merge(order, now))
    }

    fn merge(&self, order: FreezeCommand, now: TimeUs) -> Merged {
        let mut orders = self.0.orders.lock();
        let id = order.id;
        let scope = order.scope;
        let thaw = order.until.is_none().then(|| order.clone());
        let merged = orders.active.on_freeze_command(order, now);
        if merged == Merged::New {
            let _span = tracing::debug_span!("transaction", %id).entered();
            tracing::debug!(%scope, is_thaw = thaw.is_some(), "accepted freeze command ahead of the ledger");
            orders.last_command = Some((id, now));
            orders.last_thaw = thaw;
            self.0.post.metrics().freezes.inc();
            self.publish(&mut orders, now);
        }
        merged
    }

    /// Reconciles with the ledger. After an error, the view stays as it is until the next block.
    pub(super) fn refresh(&self) {
        if let Err(error) = self.reconcile() {
            tracing::warn!(%error, "cannot read freezes from the ledger");
        }
    }

    /// Reconciles with the ledger at its last final block, and drops expired freezes.
    fn reconcile(&self) -> Result<(), StateError> {
        let ledger = &self.0.ledger;
        let pending: Vec<TxId> = self.0.orders.lock().active.pending_ids().collect();
        let tip = *ledger.finals().borrow();
        let mut recorded = Vec::new();
        for id in &pending {
            if ledger.is_recorded(id)? {
                recorded.push(*id);
            }
        }
        // The order of reads matters. Reading the freezes last ensures that they reflect every
        // command in `recorded`. Otherwise a freeze could be lost when its pending entry is
        // dropped.
        let mut active = ledger.freezes()?;
        let policy = ledger.policy()?;
        let now = self.0.post.now();
        let mut orders = self.0.orders.lock();
        if !pending.is_empty() {
            // Read under the lock, so that no command is judged by operators older than those who
            // admitted it.
            orders
                .active
                .drop_overruled(&ledger.operators()?, &ledger.freeze_bars()?);
        }
        active.retain(|freeze| {
            !orders
                .active
                .is_provisionally_thawed(freeze, tip.height, tip.time, now)
        });
        orders.active.on_ledger(tip.height, active, recorded);
        let has_new_policy = *orders.policy != policy;
        if has_new_policy {
            log_policy(self.0.post.journal(), &orders.policy, &policy);
            orders.policy = Arc::new(policy);
        }
        let has_settled = !orders.active.pending_ids().eq(pending);
        if has_new_policy || has_settled || orders.active.list(now) != orders.published {
            self.publish(&mut orders, now);
        }
        Ok(())
    }

    /// Publishes a new view. This runs under the lock, so that views are published in version
    /// order.
    fn publish(&self, orders: &mut FreezeState, now: TimeUs) {
        orders.version = orders.version.saturating_add(1);
        let view = FreezeView::new(orders.active.clone(), orders.last_command, orders.version)
            .with_policy(Arc::clone(&orders.policy));
        if let Some(sink) = self.0.sink.lock().as_ref() {
            sink.on_change(&view);
        }
        let before = std::mem::replace(&mut orders.published, view.list(now));
        self.0
            .post
            .metrics()
            .frozen_scopes
            .set(i64::try_from(orders.published.len()).unwrap_or(i64::MAX));
        self.0.views.send_replace(view);
        log_changes(
            self.0.post.journal(),
            &before,
            &orders.published,
            orders.last_thaw.as_ref(),
            now.to_ms(),
        );
    }

    fn next_change(&self, now: TimeUs) -> Option<TimeUs> {
        self.0.orders.lock().active.next_change(now)
    }
}

/// Writes the freezes that began, changed or ended to the event log. `thaw` is the last command, if
/// it was a thaw.
fn log_changes(
    log: &EventLog,
    old: &[FreezeRecord],
    new: &[FreezeRecord],
    thaw: Option<&FreezeCommand>,
    now: TimeMs,
) {
    for ended in old
        .iter()
        .filter(|old| new.iter().all(|new| new.scope != old.scope))
    {
        let reason =
            match thaw.filter(|thaw| thaw.scope == ended.scope && ended.by == Freezer::Operators) {
                _ if ended.until <= now => format!("the freeze expired ({})", ended.reason),
                Some(thaw) => format!(
                    "an operator ended the freeze ({}): {}",
                    ended.reason, thaw.reason
                ),
                None => format!("the ledger lifted the freeze ({})", ended.reason),
            };
        log.info(ChangeKind::Freeze, ended.scope, "thawed", reason);
    }
    for FreezeRecord {
        scope,
        by,
        reason,
        until,
    } in new.iter().filter(|new| !old.contains(new))
    {
        log.warn(
            ChangeKind::Freeze,
            *scope,
            "frozen",
            format!("{reason} (until {until}), by {by}"),
        );
    }
}

/// Writes the denials that began or ended to the event log.
fn log_policy(log: &EventLog, old: &Policy, new: &Policy) {
    for lifted in old
        .denials()
        .filter(|denial| new.get(&denial.target).is_none())
    {
        let reason = format!("the denial by proposal {} ended", lifted.proposal);
        log.info(ChangeKind::Freeze, lifted.target, "allowed", reason);
    }
    for begun in new
        .denials()
        .filter(|denial| old.get(&denial.target).is_none())
    {
        log.warn(
            ChangeKind::Freeze,
            begun.target,
            "denied",
            format!("by proposal {}", begun.proposal),
        );
    }
}

/// Reconciles freezes with the ledger until cancelled.
pub(super) async fn run(freezes: FreezeHandle, stop: CancellationToken) {
    let mut finals = freezes.0.ledger.finals();
    loop {
        freezes.refresh();
        let now = freezes.0.post.now();
        let until_end = freezes
            .next_change(now)
            .map(|end| Duration::from_micros(u64::try_from(end.since_us(now)).unwrap_or(0)));
        tokio::select! {
            () = stop.cancelled() => return,
            changed = finals.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(until_end.map_or(POLL_INTERVAL, |end| end.min(POLL_INTERVAL))) => {}
        }
    }
}
