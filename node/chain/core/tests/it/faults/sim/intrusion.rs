//! Runs the [attacker](super::attacker) on the simulated network.

use std::sync::Arc;

use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::attacker::{Abuse, Attacker, Credentials, Remote, Takeover, Wire};
use super::genesis::{START_MS, validator_key};
use super::now_ms;
use super::world::Common;

impl Common {
    /// Starts an attacker with the keys of `node`. The node's own process keeps running unless the
    /// caller stops it.
    pub fn intrude(&self, node: NodeId, takeover: Takeover, abuse: Abuse) -> Arc<Remote> {
        {
            let mut truth = self.truth.lock();
            truth.liars.insert(node);
            truth.tell(format!(
                "an attacker uses the keys of {node}: {takeover:?}, {abuse:?}"
            ));
        }
        let credentials = Credentials {
            node,
            key: validator_key(node.0),
            store_id: StoreId([u8::try_from(node.0).unwrap(); 8]),
            context: self.genesis.context(),
            group: GroupId::global(0, 0),
        };
        let common = self.clone();
        let remote = Arc::new(Remote::default());
        let attacker = Attacker::<SimRuntime> {
            wire: Wire::new(credentials, self.net.port(node.0)),
            peers: self.others(node),
            next_header: Box::new(move || common.next_header(node)),
            remote: Arc::clone(&remote),
        };
        SimRuntime::spawn(attacker.run(takeover, abuse));
        remote
    }

    /// Returns the header of an empty block on top of the highest block that another validator has
    /// executed.
    fn next_header(&self, proposer: NodeId) -> Option<Header> {
        let processes = self
            .others(proposer)
            .into_iter()
            .filter_map(|node| self.process(node));
        let ahead =
            processes.max_by_key(|process| process.shared.core().tracker.executed_tip().0)?;
        let state = ahead.shared.core().state().clone();
        let tip = query::tip(&state).ok()?;
        Some(Header {
            chain: self.genesis.chain,
            epoch: query::epoch(&state).ok()?,
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Block::transactions_root(&[]),
            parent_state_root: tip.state_root,
            next_validators_hash: query::next_validator_set(&state).ok()?.hash(),
            time: TimeMs(START_MS + now_ms()),
            term: 0,
            proposer,
            reset: None,
        })
    }
}
