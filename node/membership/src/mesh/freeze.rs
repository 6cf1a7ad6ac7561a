//! Freezes and the safety policy.
//!
//! A node applies a command on receipt and gossips it immediately. The command is then recorded on
//! the ledger, which is authoritative. Votes and guardians act only through the ledger, so the node
//! follows them at each final block.
//!
//! Every node holds a command until the ledger has used its nonce. Meanwhile it saves the command,
//! submits it and gossips it again, so the command does not depend on the node that first had it.
//! If its transaction expires first, the node stops sending it, but still applies and saves it.
//!
//! The disk may hang. A command is therefore checked against an in-memory copy of the ledger's
//! rules, and no code accesses the disk while it holds the lock on the freeze state.

mod orders;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_ledger::features::freeze::{
    FreezeBar, FreezeCommand, FreezeCommandError, FreezeRecord, Freezer, highest_command_nonce,
    verify_freeze_command,
};
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{Scope, TimeMs, TxId};
use mesh30k_membership_core::freeze::orders::{OpenOrders, OrderRefusal};
use mesh30k_membership_core::freeze::{ActiveFreezes, FreezeView, Merged};
use mesh30k_p2p::ValidationResult;
use mesh30k_runtime::inbound::gossip_verdict;
use mesh30k_runtime::{clock, lanes};
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::control::MeshTransport;
use crate::event_log::EventLog;
use crate::mesh_ledger::{CommandRules, MeshLedger, SafetyState};

/// Maximum interval between reconciliations with the ledger, even if no freeze is about to expire.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a node sends a pending command again.
const RESEND_INTERVAL_MS: u64 = 5_000;
/// Number of the newest pending commands that a node gossips again. Gossip drops duplicates for a
/// minute, so the repeats stay below the peers' rate limit.
const GOSSIPED_AGAIN_MAX: usize = 64;

/// An error from applying a freeze or thaw.
#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    /// The command is invalid or is not signed by the operators.
    #[error("the command was rejected")]
    Order(#[from] FreezeCommandError),
    /// The nonce is too low or too high, or a voted thaw bars the freeze.
    #[error("the command was rejected")]
    Rejected(#[from] Rejection),
    /// The operator keys cannot be read from the ledger.
    #[error("cannot read the ledger")]
    State(#[from] StateError),
    /// The order is closed, or its signer has reached a limit.
    #[error("the signature was not taken")]
    Refused(#[from] OrderRefusal),
    #[error("an order must be sent with exactly one signature")]
    NotOneSignature,
}

impl FreezeError {
    /// Returns the verdict on gossip that fails with this error.
    fn verdict(&self) -> ValidationResult {
        match self {
            // The sender of a barred freeze may not have seen the block with the thaw yet.
            Self::Order(FreezeCommandError::Expired { .. })
            | Self::State(_)
            | Self::Rejected(_)
            | Self::Refused(_) => {
                tracing::debug!(error = ?self, "ignored gossiped freeze command");
                ValidationResult::Ignore
            }
            Self::Order(_) | Self::NotOneSignature => {
                tracing::warn!(error = ?self, "rejected gossiped freeze command");
                ValidationResult::Reject
            }
        }
    }
}

/// A callback for freeze changes.
///
/// It runs before subscribers are notified, on the thread that observed the change. It must not
/// block.
pub trait FreezeSink: Send + Sync {
    /// Receives the current freezes.
    fn on_change(&self, view: &FreezeView);
}

/// The transaction of a pending command.
struct PendingCommand {
    signed: SignedTransaction,
    /// Monotonic time at which this node received it or last sent it.
    sent_at: TimeMs,
}

#[derive(Default)]
struct FreezeState {
    /// `None` until the ledger has been read.
    rules: Option<CommandRules>,
    active: ActiveFreezes,
    held: BTreeMap<TxId, PendingCommand>,
    open: OpenOrders,
    policy: Arc<Policy>,
    /// The last thaw received. The ledger state keeps no reason for a thaw, but the event log shows
    /// it.
    last_thaw: Option<FreezeCommand>,
    last_command: Option<(TxId, TimeUs)>,
    /// The freezes that were active when the last view was published.
    published: Vec<FreezeRecord>,
    version: u64,
}

impl FreezeState {
    fn rules(&self) -> Result<&CommandRules, StateError> {
        self.rules.as_ref().ok_or_else(|| {
            StateError::Storage("the operators are unreadable; check this node's disk".to_owned())
        })
    }

    fn free_nonce(&self, scope: Scope) -> Result<u64, StateError> {
        let next_nonce = self.rules()?.next_nonce(scope);
        Ok(self.active.free_nonce(scope, next_nonce))
    }

    /// Returns the commands to send again, sorted by nonce, and marks them as sent at the monotonic
    /// time `now`. Nobody would accept one that has expired.
    fn take_overdue(&mut self, now: TimeMs, mesh_time: TimeMs) -> Vec<SignedTransaction> {
        let mut overdue = Vec::new();
        for held in self.held.values_mut() {
            let is_valid = mesh_time <= held.signed.tx.valid_until;
            if is_valid && now.since_ms(held.sent_at) >= RESEND_INTERVAL_MS {
                held.sent_at = now;
                overdue.push(held.signed.clone());
            }
        }
        overdue.sort_by_key(|signed| signed.tx.nonce);
        overdue
    }

    /// Checks the nonce of a command that a client sends or signs.
    fn check_nonce(&self, scope: Scope, tx: &Transaction, now: TimeMs) -> Result<(), FreezeError> {
        let found = tx.nonce;
        let expected = self.free_nonce(scope)?;
        // A thaw that skipped nonces could end a freeze that its signers have not seen.
        let highest = match tx.op {
            Operation::Freeze(_) => highest_command_nonce(expected, now),
            _ => expected,
        };
        if found < expected {
            return Err(Rejection::Replayed { found, expected }.into());
        }
        if found > highest {
            return Err(Rejection::NonceAhead { found, expected }.into());
        }
        Ok(())
    }
}

struct Inner {
    ledger: Arc<dyn MeshLedger>,
    transport: MeshTransport,
    orders: Mutex<FreezeState>,
    views: watch::Sender<FreezeView>,
    sink: Mutex<Option<Arc<dyn FreezeSink>>>,
}

/// A handle to the freezes known to this node. Clones share the same state.
#[derive(Clone)]
pub struct FreezeHandle(Arc<Inner>);

impl FreezeHandle {
    pub(super) fn new(ledger: Arc<dyn MeshLedger>, transport: MeshTransport) -> Self {
        let views = watch::Sender::new(FreezeView::default());
        let orders = Mutex::new(FreezeState::default());
        Self(Arc::new(Inner {
            ledger,
            transport,
            orders,
            views,
            sink: Mutex::new(None),
        }))
    }

    /// Applies a client's command locally, gossips it and submits it to the ledger. Only the
    /// last step reads the disk.
    ///
    /// # Errors
    /// Returns [`FreezeError`], and the command then has no effect.
    pub fn submit(&self, signed: SignedTransaction) -> Result<TxId, FreezeError> {
        let mut orders = self.0.orders.lock();
        let rules = orders.rules()?;
        let now = self.0.transport.now().to_ms();
        let order = self.verify(&rules.operators, &rules.bars, &signed, now)?;
        let id = order.id;

        // Anyone can add signatures to a pending command. Peers would blame this node for
        // gossiping each of those copies.
        if orders.held.contains_key(&id) {
            return Ok(id);
        }

        orders.check_nonce(order.scope, &signed.tx, now)?;
        self.merge(&mut orders, order, signed.clone());
        drop(orders);

        self.gossip(&signed);
        self.submit_to_ledger(signed);
        Ok(id)
    }

    /// Returns the lowest nonce that [`Self::submit`] accepts for `scope`.
    pub fn pending_nonce(&self, scope: Scope) -> Result<u64, StateError> {
        self.0.orders.lock().free_nonce(scope)
    }

    fn gossip(&self, signed: &SignedTransaction) {
        self.0
            .transport
            .publish_bytes(lanes::TOPIC_FREEZE, signed.to_bytes());
    }

    fn submit_to_ledger(&self, signed: SignedTransaction) {
        if let Err(error) = self.0.ledger.submit(self.0.transport.now().to_ms(), signed) {
            tracing::warn!(rate_limited = true, %error, "cannot record a freeze or thaw yet; retrying");
        }
    }

    /// Sends the commands again that have waited too long for a block.
    fn resend(&self) {
        let mesh_time = self.0.transport.now().to_ms();
        let overdue = self
            .0
            .orders
            .lock()
            .take_overdue(clock::monotonic(), mesh_time);

        // Gossip the newest command first. A node that missed both a freeze and its thaw then sees
        // the thaw first, and does not freeze.
        for signed in overdue.iter().rev().take(GOSSIPED_AGAIN_MAX) {
            self.gossip(signed);
        }
        for signed in overdue {
            self.submit_to_ledger(signed);
        }
    }

    fn held(&self) -> Vec<SignedTransaction> {
        let orders = self.0.orders.lock();
        orders
            .held
            .values()
            .map(|command| command.signed.clone())
            .collect()
    }

    /// Loads the recorded freezes, and the commands that were pending when the node stopped.
    pub(super) fn restore(&self) {
        // The saved commands are checked against the ledger's rules.
        self.refresh();
        match self.0.ledger.saved_commands() {
            Ok(mut saved) => {
                // Apply the newest first, so that a thawed freeze is never in force.
                saved.sort_by_key(|signed| Reverse(signed.tx.nonce));
                let now = self.0.transport.now().to_ms();
                for signed in saved {
                    // This node took the command in time, so it applies even if it has expired.
                    let taken_by = now.min(signed.tx.valid_until);
                    if let Err(error) = self.apply_command(signed, taken_by) {
                        tracing::debug!(?error, "dropped a saved freeze or thaw");
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "cannot read the pending freezes and thaws"),
        }
        self.refresh();
    }

    /// Applies a gossiped command. The validation result determines whether it is relayed.
    pub fn on_gossip(&self, data: &[u8]) -> ValidationResult {
        let signed = match SignedTransaction::from_bytes(data) {
            Ok(signed) => signed,
            Err(error) => return gossip_verdict(&error),
        };

        match self.apply_command(signed, self.0.transport.now().to_ms()) {
            Ok(Merged::New) => ValidationResult::Accept,
            // The same command with different signatures is still a duplicate.
            Ok(Merged::Known) => ValidationResult::Ignore,
            Err(error) => error.verdict(),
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

    fn verify(
        &self,
        operators: &Operators,
        bars: &[FreezeBar],
        signed: &SignedTransaction,
        now: TimeMs,
    ) -> Result<FreezeCommand, FreezeError> {
        let order = verify_freeze_command(signed, operators, &self.0.ledger.context(), now)?;
        if order.until.is_some() {
            for bar in bars {
                bar.check(order.scope, now)?;
            }
        }
        Ok(order)
    }

    /// Applies a command that is valid at the time `at`, unless it is a replay. A nonce above the
    /// expected one is accepted, because this node's ledger may lag.
    fn apply_command(&self, signed: SignedTransaction, at: TimeMs) -> Result<Merged, FreezeError> {
        let mut orders = self.0.orders.lock();
        let rules = orders.rules()?;
        let order = self.verify(&rules.operators, &rules.bars, &signed, at)?;
        if order.nonce < rules.next_nonce(order.scope) {
            return Ok(Merged::Known);
        }
        Ok(self.merge(&mut orders, order, signed))
    }

    fn merge(
        &self,
        orders: &mut FreezeState,
        order: FreezeCommand,
        signed: SignedTransaction,
    ) -> Merged {
        let now = self.0.transport.now();
        let id = order.id;
        let scope = order.scope;
        let thaw = order.until.is_none().then(|| order.clone());

        let merged = orders.active.on_freeze_command(order, now);
        if merged == Merged::New {
            let _span = tracing::debug_span!("transaction", %id).entered();
            tracing::debug!(%scope, is_thaw = thaw.is_some(), "accepted freeze command ahead of the ledger");
            orders.last_command = Some((id, now));
            orders.last_thaw = thaw;
            orders.open.retain(|held| held.scope != scope);
            let sent_at = clock::monotonic();
            orders.held.insert(id, PendingCommand { signed, sent_at });
            self.0.transport.metrics().freezes.inc();
            self.publish(orders, now);
        }
        merged
    }

    /// Reconciles with the ledger. After an error, the view stays as it is until the next block.
    fn refresh(&self) {
        if let Err(error) = self.reconcile() {
            tracing::warn!(%error, "cannot read freezes from the ledger");
        }
    }

    /// Reconciles with the ledger at its last final block, and drops expired freezes.
    fn reconcile(&self) -> Result<(), StateError> {
        let ledger = &self.0.ledger;
        let tip = *ledger.finals().borrow();
        let SafetyState {
            mut freezes,
            policy,
            rules,
        } = ledger.safety_state()?;

        let now = self.0.transport.now();
        let mut orders = self.0.orders.lock();
        orders.active.drop_settled(&rules.next_nonces);
        orders.active.drop_overruled(&rules.operators, &rules.bars);
        orders.active.drop_expired(tip.time, now);
        orders.open.retain(|held| {
            rules.operators.keys.contains(&held.signature.key)
                && held.order.nonce >= rules.next_nonce(held.scope)
        });
        orders.rules = Some(rules);
        freezes.retain(|freeze| !orders.active.is_provisionally_thawed(freeze, tip.time, now));
        orders.active.on_ledger(tip.height, freezes);

        let has_new_policy = *orders.policy != policy;
        if has_new_policy {
            log_policy(self.0.transport.journal(), &orders.policy, &policy);
            orders.policy = Arc::new(policy);
        }
        let has_settled = orders.active.commands().count() < orders.held.len();
        if has_new_policy || has_settled || orders.active.list(now) != orders.published {
            self.publish(&mut orders, now);
        }
        Ok(())
    }

    /// Publishes a new view. This runs under the lock, so that views are published in version
    /// order.
    fn publish(&self, orders: &mut FreezeState, now: TimeUs) {
        orders
            .held
            .retain(|id, _| orders.active.commands().any(|command| command.id == *id));

        orders.version = orders.version.saturating_add(1);
        let view = FreezeView::new(orders.active.clone(), orders.last_command, orders.version)
            .with_policy(Arc::clone(&orders.policy));
        if let Some(sink) = self.0.sink.lock().as_ref() {
            sink.on_change(&view);
        }

        let before = std::mem::replace(&mut orders.published, view.list(now));
        self.0
            .transport
            .metrics()
            .frozen_scopes
            .set(i64::try_from(orders.published.len()).unwrap_or(i64::MAX));
        self.0.views.send_replace(view);

        log_changes(
            self.0.transport.journal(),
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
    let mut signatures_sent_at = clock::monotonic();
    loop {
        freezes.refresh();
        freezes.resend();
        if clock::monotonic().since_ms(signatures_sent_at) >= RESEND_INTERVAL_MS {
            signatures_sent_at = clock::monotonic();
            freezes.resend_signatures();
        }

        let now = freezes.0.transport.now();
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

/// Saves the pending commands whenever they change. This has its own task, because the disk may
/// hang.
pub(super) async fn save(freezes: FreezeHandle, stop: CancellationToken) {
    let mut changes = freezes.watch();
    // If the saved commands are unreadable, `restore` has reported it.
    let mut saved = freezes.0.ledger.saved_commands().unwrap_or_default();
    loop {
        let held = freezes.held();
        if held != saved {
            match freezes.0.ledger.save_commands(&held) {
                Ok(()) => saved.clone_from(&held),
                Err(error) => tracing::debug!(%error, "cannot save the pending commands yet"),
            }
        }

        tokio::select! {
            () = stop.cancelled() => return,
            _ = changes.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL), if held != saved => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::operation::Thaw;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{AccountId, ChainId, Hash, Uftns};

    use super::*;

    #[test]
    fn expired_command_is_not_sent_again() {
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let thaw = Operation::Thaw(Thaw {
            scope: Scope::Global,
            reason: "drill".into(),
        });
        let account = AccountId::of_scope(Scope::Global);
        let expiry = TimeMs(100);
        let signed = Transaction::new(&context, account, 0, expiry, Uftns::ZERO, thaw).sign(&[]);
        let mut state = FreezeState::default();
        let sent_at = TimeMs(0);
        state
            .held
            .insert(signed.id(), PendingCommand { signed, sent_at });

        let later = TimeMs(RESEND_INTERVAL_MS);
        assert_eq!(state.take_overdue(later, expiry.plus_ms(1)).len(), 0);
        assert_eq!(state.take_overdue(later, expiry).len(), 1);
    }
}
