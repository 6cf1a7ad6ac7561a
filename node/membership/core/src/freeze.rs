//! Tracks active freezes. A freeze takes effect on receipt, but the ledger is authoritative.
//!
//! Freezes are enforced for agents in `node/arrival/src/host.rs` and for tasks in `node/tasks/src/executor.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashlink::LinkedHashSet;
use mesh30k_ledger::features::freeze::FreezeCommand;
use mesh30k_ledger::types::{AgentId, ClusterId, Height, Scope, TimeMs, TxId};
use mesh30k_types::time::MeshTimeUs;

mod view;

pub use self::view::FreezeView;

/// Maximum number of pending commands (received, but not yet on the ledger). Few are expected, because each needs the
/// operators' signatures.
pub const MAX_PENDING_COMMANDS: usize = 256;
/// Maximum size of the deduplication cache for commands already on the ledger. The cache prevents a late gossip
/// duplicate from being applied again.
pub const MAX_SETTLED_COMMANDS: usize = 4_096;
/// Time after which a thaw expires if it is not yet on the ledger (ten minutes). The original freeze then applies
/// again.
pub const PENDING_THAW_US: i64 = 600_000_000;

/// A freeze that is in effect for one scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frozen {
    pub scope: Scope,
    pub reason: String,
    /// Time at which the freeze expires.
    pub until: TimeMs,
}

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
}

/// The active freezes, derived from received commands and from finalised ledger state.
///
/// Commands not yet recorded on the ledger override the ledger state, in order of arrival. Once a command is recorded,
/// it is dropped and the ledger state applies.
#[derive(Clone, Debug, Default)]
pub struct ActiveFreezes {
    recorded: BTreeMap<Scope, Frozen>,
    height: Height,
    pending: VecDeque<Pending>,
    settled: LinkedHashSet<TxId>,
    dropped: u64,
}

fn end_us(until: TimeMs) -> MeshTimeUs {
    MeshTimeUs(i64::try_from(until.0).unwrap_or(i64::MAX).saturating_mul(1_000))
}

impl Pending {
    fn ends(&self) -> MeshTimeUs {
        self.order.until.map_or(self.received.plus_us(PENDING_THAW_US), end_us)
    }
}

impl ActiveFreezes {
    /// Creates a state with no freezes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a verified command on receipt. Ignores a command that was already received or is already on the ledger.
    pub fn on_freeze_command(&mut self, order: FreezeCommand, now: MeshTimeUs) -> Merged {
        if self.settled.contains(&order.id) || self.pending.iter().any(|pending| pending.order.id == order.id) {
            return Merged::Known;
        }
        self.pending.retain(|pending| pending.ends() > now);
        if self.pending.len() >= MAX_PENDING_COMMANDS {
            self.pending.pop_front();
            self.dropped = self.dropped.saturating_add(1);
        }
        self.pending.push_back(Pending { order, received: now });
        Merged::New
    }

    /// Applies the ledger state at a finalised `height`.
    ///
    /// `active` lists every freeze in effect, and `recorded` lists the freeze and thaw commands recorded since the last
    /// call. `active` is ignored if `height` is lower than in the last call.
    pub fn on_ledger(
        &mut self,
        height: Height,
        active: impl IntoIterator<Item = Frozen>,
        recorded: impl IntoIterator<Item = TxId>,
    ) -> Merged {
        // Remember the ids of recorded commands even if `height` is out of date.
        recorded.into_iter().for_each(|id| self.settle(id));
        if height < self.height {
            return Merged::Known;
        }
        self.height = height;
        self.recorded = active.into_iter().map(|frozen| (frozen.scope, frozen)).collect();
        Merged::New
    }

    /// Returns `true` if the agent is frozen at `now`, directly or through its cluster, its sector or the whole mesh.
    #[must_use]
    pub fn is_frozen(&self, agent: AgentId, cluster: ClusterId, now: MeshTimeUs) -> bool {
        self.why(agent, cluster, now).is_some()
    }

    /// Returns the freeze with the widest scope that covers the agent at `now`.
    #[must_use]
    pub fn why(&self, agent: AgentId, cluster: ClusterId, now: MeshTimeUs) -> Option<Frozen> {
        [Scope::Global, Scope::Sector(cluster.sector), Scope::Cluster(cluster), Scope::Agent(agent)]
            .into_iter()
            .find_map(|scope| self.scope(scope, now))
    }

    /// Returns the freeze for exactly this scope at `now`, if any.
    #[must_use]
    pub fn scope(&self, scope: Scope, now: MeshTimeUs) -> Option<Frozen> {
        let last = self.pending.iter().rev().find(|p| p.order.scope == scope && p.ends() > now);
        if let Some(Pending { order, .. }) = last {
            return order.until.map(|until| Frozen { scope, reason: order.reason.clone(), until });
        }
        self.recorded.get(&scope).filter(|frozen| end_us(frozen.until) > now).cloned()
    }

    /// Returns all freezes active at `now`, sorted by scope.
    #[must_use]
    pub fn list(&self, now: MeshTimeUs) -> Vec<Frozen> {
        let scopes: BTreeSet<Scope> =
            self.recorded.keys().copied().chain(self.pending.iter().map(|pending| pending.order.scope)).collect();
        scopes.into_iter().filter_map(|scope| self.scope(scope, now)).collect()
    }

    /// Returns the next time at which a freeze or a pending thaw expires.
    #[must_use]
    pub fn next_change(&self, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let recorded = self.recorded.values().map(|frozen| end_us(frozen.until));
        recorded.chain(self.pending.iter().map(Pending::ends)).filter(|end| *end > now).min()
    }

    /// Returns the number of pending commands dropped because the queue was full.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.dropped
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
