//! The operators' recovery procedure, performed on simulated hosts.

use std::sync::Arc;

use mesh30k_chain_core::{
    LedgerStore, Restart, SignedRestart, SignedStatement, apply_restart, make_statement,
    recover_alone,
};
use mesh30k_consensus::finality::HaltCause;
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, RaftLog};
use mesh30k_consensus::storage::KvStore;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, TimeMs};

use super::genesis::{START_MS, key, validator_key};
use super::now_ms;
use super::process::open_sign_log;
use super::sign_file::SimFile;
use super::world::World;

/// The disk and sign log of a host whose process has stopped.
struct Stopped {
    kv: Arc<dyn KvStore>,
    store: LedgerStore,
    ink: SimFile,
}

impl World {
    /// Crashes a host and prevents it from restarting.
    pub async fn lose(&mut self, node: NodeId) {
        self.crash(node).await;
        self.hosts.get_mut(&node).unwrap().refuses = true;
        self.tell(format!("{node} is lost"));
    }

    /// Restarts a host that was considered lost.
    pub async fn find(&mut self, node: NodeId) {
        self.hosts.get_mut(&node).unwrap().refuses = false;
        self.restart(node).await;
    }

    fn stopped(&self, node: NodeId) -> Stopped {
        let host = &self.hosts[&node];
        let kv: Arc<dyn KvStore> = Arc::new(host.disk.open());
        Stopped {
            store: LedgerStore::new(Arc::clone(&kv)),
            kv,
            ink: SimFile::Kept(host.ink.clone()),
        }
    }

    /// Returns the recovery statement of a stopped validator.
    pub fn statement(&self, node: NodeId) -> SignedStatement {
        let Stopped { kv, store, ink } = self.stopped(node);
        let epoch = query::epoch(&store).unwrap();
        let round = query::tip(&store).unwrap().round;
        let log = RaftLog::open(kv, GroupId::global(epoch.0, round.0), Durability::Synced).unwrap();
        let tip = store.final_tip().unwrap().unwrap();
        let mut sign_log = open_sign_log(node, &store, ink, &tip).unwrap().unwrap();
        make_statement(
            &store,
            &log,
            &mut sign_log,
            node,
            &validator_key(node.0),
            TimeMs(START_MS + now_ms()),
        )
        .unwrap()
    }

    /// Stops a node without losing its unsynced writes.
    pub async fn stop_cleanly(&mut self, node: NodeId) {
        self.hosts[&node].disk.flush();
        self.crash(node).await;
    }

    /// Recovers a private mesh on a stopped member. Returns the number of retained blocks.
    pub fn recover_alone(&self, node: NodeId) -> usize {
        let store = self.stopped(node).store;
        let now = TimeMs(START_MS + now_ms());
        let retained = recover_alone(
            &store,
            node,
            &validator_key(node.0),
            &key("host", node.0),
            now,
        )
        .unwrap();
        self.hosts[&node].disk.flush();
        let epoch = query::epoch(&store).unwrap();
        let validators = query::validator_set(&store).unwrap();
        self.common.truth.lock().on_restart(epoch, validators);
        retained.len()
    }

    /// Builds the restart command for these statements, signed by two of the three operators.
    pub fn order(&self, statements: Vec<SignedStatement>) -> SignedRestart {
        let store = self.stopped(statements[0].statement.node).store;
        let old = query::validator_set(&store).unwrap();
        let stays = |node: NodeId| statements.iter().any(|one| one.statement.node == node);
        let new = ValidatorSet(
            old.0
                .iter()
                .copied()
                .filter(|seat| stays(seat.node))
                .collect(),
        );
        let at = (
            query::epoch(&store).unwrap(),
            query::tip(&store).unwrap().round,
        );
        let context = query::context(&store).unwrap();
        let until = TimeMs(START_MS + now_ms() + 60_000);
        let order = Restart::compose(context, statements, &old, new, at, until).unwrap();
        let signatures = [0, 2].map(|n| order.sign(&key("operator", n))).to_vec();
        SignedRestart {
            signatures,
            ..SignedRestart::unsigned(&store, order).unwrap()
        }
    }

    /// Stops these nodes, builds a restart command, applies it on each and restarts them.
    pub async fn recover(&mut self, nodes: &[NodeId], halted: Option<HaltCause>) {
        for node in nodes {
            self.crash(*node).await;
        }
        let statements = nodes.iter().map(|node| self.statement(*node)).collect();
        let signed = self.order(statements);
        let now = TimeMs(START_MS + now_ms());
        for node in nodes {
            let store = self.stopped(*node).store;
            let tip = apply_restart(&store, &signed, halted, now).unwrap();
            assert_eq!(
                apply_restart(&store, &signed, halted, now).unwrap(),
                tip,
                "once more changes nothing"
            );
            self.hosts[node].disk.flush();
        }
        self.common
            .truth
            .lock()
            .on_restart(signed.command.epoch, signed.command.validators.clone());
        *self.common.order.lock() = Some(signed);
        for node in nodes {
            self.restart(*node).await;
        }
    }
}
