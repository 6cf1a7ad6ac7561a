//! The set of Raft groups in this process, created lazily once the node knows its id.

use std::sync::Arc;

use mesh30k_consensus::group::StoreId;
use mesh30k_consensus::raft::{GroupSet, GroupSetConfig, PeerCheck, PeerRejected};
use mesh30k_consensus::storage::KvStore;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{AcceptError, Control};
use parking_lot::Mutex;

use super::RaftRuntime;
use super::transport::{self, RaftTransport};
use crate::roster::SharedRoster;
use crate::supervise;
use crate::{access, lanes};

/// Creates the group set on first use: at startup on a validator, and after joining on any other
/// node.
pub struct ProcessGroups {
    store_id: StoreId,
    kv: Arc<dyn KvStore>,
    control: Control,
    roster: SharedRoster,
    made: Mutex<Option<GroupSet<RaftRuntime>>>,
}

impl ProcessGroups {
    /// Stores the dependencies. The group set itself is created by [`Self::of`].
    pub const fn new(
        store_id: StoreId,
        kv: Arc<dyn KvStore>,
        control: Control,
        roster: SharedRoster,
    ) -> Self {
        Self {
            store_id,
            kv,
            control,
            roster,
            made: Mutex::new(None),
        }
    }

    /// Returns the group set if it has been created.
    pub fn made(&self) -> Option<GroupSet<RaftRuntime>> {
        self.made.lock().clone()
    }

    /// Returns the group set, creating it if necessary. This node is member `me` in every group.
    ///
    /// # Errors
    /// Fails if a Raft lane already has a server.
    pub fn of(&self, me: NodeId) -> Result<GroupSet<RaftRuntime>, AcceptError> {
        let mut made = self.made.lock();
        if let Some(groups) = made.as_ref() {
            return Ok(groups.clone());
        }

        let groups = GroupSet::new(GroupSetConfig {
            me: me.0,
            store_id: self.store_id,
            store: Arc::clone(&self.kv),
            transport: Arc::new(RaftTransport::new(
                self.control.clone(),
                self.roster.clone(),
            )),
            check: check_by_ledger(self.roster.clone()),
        });

        for (lane, rule) in [
            (lanes::RAFT, access::RAFT),
            (lanes::RAFT_APPEND, access::RAFT_APPEND),
        ] {
            let inbox = self.control.accept(lane)?;
            supervise::spawn_critical(
                "raft-lane",
                transport::serve(inbox, rule, groups.clone(), self.roster.clone()),
            );
        }

        *made = Some(groups.clone());
        Ok(groups)
    }
}

/// Returns a check that compares a Raft member's store id with the ledger. A mismatch means that
/// the member has lost its data, including its past votes, so it is rejected.
fn check_by_ledger(roster: SharedRoster) -> PeerCheck {
    Arc::new(
        move |node, store| match roster.load().nodes.get(&NodeId(node)) {
            Some(entry) if StoreId::from(entry.record.store_id.0) == *store => Ok(()),
            Some(_) => Err(PeerRejected::WrongStore { member: node }),
            None => Err(PeerRejected::Unregistered { member: node }),
        },
    )
}
