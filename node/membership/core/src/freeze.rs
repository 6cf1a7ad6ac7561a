//! Tracks active freezes. An operators' freeze takes effect on receipt, but the ledger is
//! authoritative.
//!
//! A command that the ledger has not recorded can only add a freeze. It never lifts or shortens a
//! recorded one, so a node never treats a scope as thawed while the ledger has it frozen. The one
//! exception is a ledger that has halted; see [`ActiveFreezes::is_provisionally_thawed`].
//!
//! As on the ledger, the command with the highest nonce applies to its scope, in whatever order the
//! commands arrive.
//!
//! A command's transaction may expire before a halted ledger records it. The command then still
//! applies on the nodes that have it; see [`ActiveFreezes::drop_expired`].
//!
//! Freezes are enforced for agents in `node/arrival/src/host.rs` and for tasks in
//! `node/tasks/src/executor.rs`.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::freeze::{
    FreezeBar, FreezeCommand, FreezeRecord, Freezer, MAX_FREEZE_MS,
};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::types::{AgentId, ClusterId, Height, PERIOD_MS, Scope, TimeMs};
use mesh30k_types::time::MeshTimeUs;

pub mod orders;
mod view;

pub use self::view::FreezeView;

/// Maximum number of pending commands (received, but not yet on the ledger). Few are expected,
/// because each needs the operators' signatures.
pub const MAX_PENDING_COMMANDS: usize = 256;
/// A ledger counts as halted if its last block is this old. An idle ledger makes three blocks in
/// this time.
pub const HALTED_AFTER_MS: u64 = 15_000;
/// A recorded freeze that seems overdue by more than this holds until the next block. The clock has
/// probably jumped, and the ledger carries a freeze across a jump of more than 30 days.
const OVERDUE_MAX_MS: u64 = 30 * PERIOD_MS - MAX_FREEZE_MS;

/// The effect of applying a command or a ledger update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// The input was a duplicate or out of date.
    Known,
    /// The input was applied.
    New,
}

#[derive(Clone, Debug)]
struct Pending {
    order: FreezeCommand,
    received: MeshTimeUs,
    /// Whether a voted thaw has overruled this freeze. The ledger must still use up its nonce.
    is_barred: bool,
}

/// The active freezes, derived from received commands and from finalised ledger state.
///
/// A command is pending until the ledger has used or skipped its nonce. It is then dropped, and the
/// ledger state applies.
#[derive(Clone, Debug, Default)]
pub struct ActiveFreezes {
    /// For each scope, the recorded freeze that ends last.
    recorded: BTreeMap<Scope, FreezeRecord>,
    height: Height,
    /// Sorted by [`Pending::precedence`].
    pending: Vec<Pending>,
}

fn end_us(until: TimeMs) -> MeshTimeUs {
    MeshTimeUs(
        i64::try_from(until.0)
            .unwrap_or(i64::MAX)
            .saturating_mul(1_000),
    )
}

fn is_halted(block_time: TimeMs, now: MeshTimeUs) -> bool {
    // A wrong clock may have postdated the last block.
    now.to_ms().0.abs_diff(block_time.0) >= HALTED_AFTER_MS
}

impl Pending {
    /// Two commands of the same millisecond can have the same nonce. Until the ledger has
    /// chosen, the longer freeze applies.
    const fn precedence(&self) -> (u64, Option<TimeMs>) {
        (self.order.nonce, self.order.until)
    }

    fn has_expired(&self, now: MeshTimeUs) -> bool {
        now.to_ms() > self.order.valid_until
    }

    /// Returns whether the command has an effect, if it has expired and is the last for its scope.
    fn outlives_expiry(&self, block_time: TimeMs, now: MeshTimeUs) -> bool {
        match self.order.until {
            Some(until) => !self.is_barred && now.to_ms() <= until,
            // A thaw lifts a recorded freeze for as long as the ledger stays halted.
            None => block_time <= self.order.valid_until,
        }
    }

    fn freeze(&self) -> Option<FreezeRecord> {
        if self.is_barred {
            return None;
        }
        let until = self.order.until?;
        Some(FreezeRecord {
            scope: self.order.scope,
            by: Freezer::Operators,
            reason: self.order.reason.clone(),
            until,
        })
    }
}

impl ActiveFreezes {
    /// Creates a state with no freezes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a verified command whose nonce the ledger has not used.
    pub fn on_freeze_command(&mut self, order: FreezeCommand, now: MeshTimeUs) -> Merged {
        if self.commands().any(|known| known.id == order.id) {
            return Merged::Known;
        }

        self.pending.push(Pending {
            order,
            received: now,
            is_barred: false,
        });
        self.pending.sort_by_key(Pending::precedence);
        if self.pending.len() > MAX_PENDING_COMMANDS {
            self.pending.remove(0);
        }
        Merged::New
    }

    /// Drops the commands below the ledger's next nonce for their scope.
    pub fn drop_settled(&mut self, next_nonces: &BTreeMap<Scope, u64>) {
        self.pending.retain(|Pending { order, .. }| {
            order.nonce >= next_nonces.get(&order.scope).copied().unwrap_or(0)
        });
    }

    /// Drops the commands that no block can record any more, and that have no effect on this node.
    /// `block_time` is the time of the last final block.
    ///
    /// Only the last command for a scope outlives its transaction. A freeze stays until it ends. A
    /// thaw stays until the ledger resumes. Either stays while it overrides an unexpired command.
    pub fn drop_expired(&mut self, block_time: TimeMs, now: MeshTimeUs) {
        let mut last_ids = BTreeMap::new();
        let mut unexpired_scopes = BTreeSet::new();
        for pending in &self.pending {
            last_ids.insert(pending.order.scope, pending.order.id);
            if !pending.has_expired(now) {
                unexpired_scopes.insert(pending.order.scope);
            }
        }

        self.pending.retain(|pending| {
            if !pending.has_expired(now) {
                return true;
            }
            let scope = &pending.order.scope;
            let is_last = last_ids.get(scope) == Some(&pending.order.id);
            is_last
                && (unexpired_scopes.contains(scope) || pending.outlives_expiry(block_time, now))
        });
    }

    /// Returns the nonce after the last command for `scope`, given the ledger's `next_nonce`.
    pub fn free_nonce(&self, scope: Scope, next_nonce: u64) -> u64 {
        self.last_pending(scope).map_or(next_nonce, |last| {
            next_nonce.max(last.order.nonce.saturating_add(1))
        })
    }

    /// Applies the ledger state at a finalised `height`.
    ///
    /// `active` lists every freeze in effect. It is ignored if `height` is lower than before.
    pub fn on_ledger(
        &mut self,
        height: Height,
        active: impl IntoIterator<Item = FreezeRecord>,
    ) -> Merged {
        if height < self.height {
            return Merged::Known;
        }
        self.height = height;
        let mut active: Vec<_> = active.into_iter().collect();
        active.sort_by_key(|freeze| freeze.until);
        self.recorded.clear();
        self.recorded
            .extend(active.into_iter().map(|freeze| (freeze.scope, freeze)));
        Merged::New
    }

    /// Returns whether the operators have thawed their own recorded `freeze`, but the ledger has
    /// halted at a block with this `block_time`.
    ///
    /// Local and free tasks run without the ledger, so the node withholds such a freeze from
    /// [`Self::on_ledger`].
    pub fn is_provisionally_thawed(
        &self,
        freeze: &FreezeRecord,
        block_time: TimeMs,
        now: MeshTimeUs,
    ) -> bool {
        let is_thawed = self
            .last_pending(freeze.scope)
            .is_some_and(|last| last.order.until.is_none());
        is_halted(block_time, now) && is_thawed && freeze.by == Freezer::Operators
    }

    /// Drops the pending freezes that a vote has overruled: their signers were replaced, or they
    /// were received while a voted thaw barred new freezes. Otherwise operators could evade a vote
    /// with a command that is never recorded.
    pub fn drop_overruled(&mut self, operators: &Operators, bars: &[FreezeBar]) {
        self.pending
            .retain(|pending| pending.order.is_signed_by(operators));
        for pending in &mut self.pending {
            let received = pending.received.to_ms();
            pending.is_barred |= bars
                .iter()
                .any(|bar| bar.check(pending.order.scope, received).is_err());
        }
    }

    /// Returns `true` if the agent is frozen at `now`, directly or through its cluster, its sector
    /// or the whole mesh.
    pub fn is_frozen(&self, agent: AgentId, cluster: ClusterId, now: MeshTimeUs) -> bool {
        self.why(agent, cluster, now).is_some()
    }

    /// Returns the freeze with the widest scope that covers the agent at `now`.
    pub fn why(&self, agent: AgentId, cluster: ClusterId, now: MeshTimeUs) -> Option<FreezeRecord> {
        [
            Scope::Global,
            Scope::Sector(cluster.sector),
            Scope::Cluster(cluster),
            Scope::Agent(agent),
        ]
        .into_iter()
        .find_map(|scope| self.scope(scope, now))
    }

    /// Returns the freeze for exactly this scope at `now`. If there are several, returns the one
    /// that ends last.
    pub fn scope(&self, scope: Scope, now: MeshTimeUs) -> Option<FreezeRecord> {
        let pending = self.last_pending(scope).and_then(Pending::freeze);
        let recorded = self.recorded.get(&scope);
        let last = pending
            .into_iter()
            .chain(recorded.cloned())
            .max_by_key(|freeze| freeze.until);
        let overdue = recorded.filter(|freeze| now.to_ms().since_ms(freeze.until) > OVERDUE_MAX_MS);
        last.filter(|freeze| end_us(freeze.until) > now)
            .or_else(|| overdue.cloned())
    }

    /// Returns one freeze for each scope that is frozen at `now`, sorted by scope.
    pub fn list(&self, now: MeshTimeUs) -> Vec<FreezeRecord> {
        let scopes: BTreeSet<Scope> = self
            .recorded
            .keys()
            .copied()
            .chain(self.pending.iter().map(|pending| pending.order.scope))
            .collect();
        scopes
            .into_iter()
            .filter_map(|scope| self.scope(scope, now))
            .collect()
    }

    /// Returns the freezes that the ledger has not recorded. Some may have expired.
    pub fn pending(&self) -> impl Iterator<Item = FreezeRecord> {
        let scopes: BTreeSet<Scope> = self.commands().map(|command| command.scope).collect();
        scopes
            .into_iter()
            .filter_map(|scope| self.last_pending(scope)?.freeze())
    }

    /// Returns whether the last command for `scope` has expired, so that no block can record it.
    pub fn is_unrecordable(&self, scope: Scope, now: MeshTimeUs) -> bool {
        self.last_pending(scope)
            .is_some_and(|last| last.has_expired(now))
    }

    /// Returns the commands that wait for a block, in the order of their nonces.
    pub fn commands(&self) -> impl Iterator<Item = &FreezeCommand> {
        self.pending.iter().map(|pending| &pending.order)
    }

    /// Returns the next time at which a freeze expires.
    pub fn next_change(&self, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let recorded = self.recorded.values().map(|freeze| freeze.until);
        recorded
            .chain(self.commands().filter_map(|command| command.until))
            .map(end_us)
            .filter(|end| *end > now)
            .min()
    }

    fn last_pending(&self, scope: Scope) -> Option<&Pending> {
        self.pending.iter().rfind(|it| it.order.scope == scope)
    }
}

#[cfg(test)]
mod tests;
