//! Tracks active freezes. An operators' freeze takes effect on receipt, but the ledger is
//! authoritative.
//!
//! A command that the ledger has not recorded can only add a freeze. It never lifts or shortens a
//! recorded one, so a node never treats a scope as thawed while the ledger has it frozen. The one
//! exception is a ledger that has halted; see [`ActiveFreezes::is_provisionally_thawed`].
//!
//! Freezes are enforced for agents in `node/arrival/src/host.rs` and for tasks in
//! `node/tasks/src/executor.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashlink::LinkedHashSet;
use mesh30k_ledger::features::freeze::{
    FreezeBar, FreezeCommand, FreezeRecord, Freezer, MAX_FREEZE_MS,
};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::types::{AgentId, ClusterId, Height, PERIOD_MS, Scope, TimeMs, TxId};
use mesh30k_types::time::MeshTimeUs;

mod view;

pub use self::view::FreezeView;

/// Maximum number of pending freezes (received, but not yet on the ledger). Few are expected,
/// because each needs the operators' signatures.
pub const MAX_PENDING_COMMANDS: usize = 256;
/// Maximum size of the deduplication cache for commands that are no longer pending. The cache
/// prevents a late gossip duplicate from being applied again.
pub const MAX_SETTLED_COMMANDS: usize = 4_096;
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
    until: TimeMs,
    received: MeshTimeUs,
}

/// The active freezes, derived from received commands and from finalised ledger state.
///
/// A freeze command is pending until the ledger records it. It is then dropped, and the ledger
/// state applies.
#[derive(Clone, Debug, Default)]
pub struct ActiveFreezes {
    /// For each scope, the recorded freeze that ends last.
    recorded: BTreeMap<Scope, FreezeRecord>,
    height: Height,
    /// At most one per scope, oldest first.
    pending: VecDeque<Pending>,
    /// The scopes whose last command since the block at `height` was a thaw.
    thawed: BTreeSet<Scope>,
    settled: LinkedHashSet<TxId>,
    dropped: u64,
}

fn end_us(until: TimeMs) -> MeshTimeUs {
    MeshTimeUs(
        i64::try_from(until.0)
            .unwrap_or(i64::MAX)
            .saturating_mul(1_000),
    )
}

impl Pending {
    fn freeze(&self) -> FreezeRecord {
        let FreezeCommand { scope, reason, .. } = &self.order;
        FreezeRecord {
            scope: *scope,
            by: Freezer::Operators,
            reason: reason.clone(),
            until: self.until,
        }
    }
}

impl ActiveFreezes {
    /// Creates a state with no freezes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a verified command on receipt. It replaces the pending freeze of its scope. Ignores
    /// a command that was already received or is already on the ledger.
    pub fn on_freeze_command(&mut self, order: FreezeCommand, now: MeshTimeUs) -> Merged {
        if self.settled.contains(&order.id) || self.pending_ids().any(|id| id == order.id) {
            return Merged::Known;
        }
        self.settle_where(|pending| {
            pending.order.scope == order.scope || end_us(pending.until) <= now
        });
        let Some(until) = order.until else {
            self.thawed.insert(order.scope);
            self.settle(order.id);
            return Merged::New;
        };
        self.thawed.remove(&order.scope);
        if self.pending.len() >= MAX_PENDING_COMMANDS {
            self.pending.pop_front();
            self.dropped = self.dropped.saturating_add(1);
        }
        self.pending.push_back(Pending {
            order,
            until,
            received: now,
        });
        Merged::New
    }

    /// Applies the ledger state at a finalised `height`.
    ///
    /// `active` lists every freeze in effect, and `recorded` lists the pending commands recorded
    /// since the last call. `active` is ignored if `height` is lower than in the last call.
    pub fn on_ledger(
        &mut self,
        height: Height,
        active: impl IntoIterator<Item = FreezeRecord>,
        recorded: impl IntoIterator<Item = TxId>,
    ) -> Merged {
        // Remember the ids of recorded commands even if `height` is out of date.
        for id in recorded {
            self.settle(id);
        }
        if height < self.height {
            return Merged::Known;
        }
        if height > self.height {
            self.thawed.clear();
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
    /// halted at the block with this `height` and `block_time`. The next block ends a provisional
    /// thaw.
    ///
    /// Local and free tasks run without the ledger, so the node withholds such a freeze from
    /// [`Self::on_ledger`].
    pub fn is_provisionally_thawed(
        &self,
        freeze: &FreezeRecord,
        height: Height,
        block_time: TimeMs,
        now: MeshTimeUs,
    ) -> bool {
        // A wrong clock may have postdated the last block.
        let is_halted =
            height == self.height && now.to_ms().0.abs_diff(block_time.0) >= HALTED_AFTER_MS;
        is_halted && freeze.by == Freezer::Operators && self.thawed.contains(&freeze.scope)
    }

    /// Drops the pending freezes that a vote has overruled: their signers were replaced, or they
    /// were received before the end of a voted thaw's bar. Otherwise operators could evade a vote
    /// with a command that is never recorded.
    pub fn drop_overruled(&mut self, operators: &Operators, bars: &[FreezeBar]) {
        self.settle_where(
            |Pending {
                 order, received, ..
             }| {
                !order.is_signed_by(operators)
                    || bars
                        .iter()
                        .any(|bar| bar.check(order.scope, received.to_ms()).is_err())
            },
        );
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
        let pending = self
            .pending
            .iter()
            .find(|pending| pending.order.scope == scope)
            .map(Pending::freeze);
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
        self.pending.iter().map(Pending::freeze)
    }

    /// Returns the transaction ids of the pending freezes.
    pub fn pending_ids(&self) -> impl Iterator<Item = TxId> {
        self.pending.iter().map(|pending| pending.order.id)
    }

    /// Returns the next time at which a freeze expires.
    pub fn next_change(&self, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let recorded = self.recorded.values().map(|freeze| freeze.until);
        recorded
            .chain(self.pending.iter().map(|pending| pending.until))
            .map(end_us)
            .filter(|end| *end > now)
            .min()
    }

    /// Returns the number of pending commands dropped because the queue was full.
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    fn settle_where(&mut self, is_settled: impl Fn(&Pending) -> bool) {
        let ids: Vec<_> = self
            .pending
            .iter()
            .filter(|it| is_settled(it))
            .map(|it| it.order.id)
            .collect();
        for id in ids {
            self.settle(id);
        }
    }

    fn settle(&mut self, id: TxId) {
        self.pending.retain(|pending| pending.order.id != id);
        self.settled.replace(id);
        if self.settled.len() > MAX_SETTLED_COMMANDS {
            self.settled.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
