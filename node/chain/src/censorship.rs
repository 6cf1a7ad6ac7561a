//! The validator's response to a leader that censors transactions.

use mesh30k_chain_core::LeaderAction;
use mesh30k_consensus::raft::STEP_DOWN_MAX;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise;

use super::driver::ValidatorDriver;
use super::submission;
use super::wire::ValidatorNotice;

impl ValidatorDriver {
    /// Runs a censorship check, forwards the omitted transactions to the leader and performs the resulting actions.
    pub(super) fn check_leader(&self) {
        let leadership = self.group.leadership();
        let censorship_check = self.shared.check_leader(
            leadership,
            self.group.heard(),
            self.ledger.shared_pool(),
            self.ledger.signatures(),
        );
        let censorship_check = match censorship_check {
            Ok(censorship_check) => censorship_check,
            Err(error) => super::stop_process(&error),
        };
        let leader = leadership.leader.map(NodeId);
        if let Some(peer) = leader.and_then(|leader| self.peers.peer_of(leader)) {
            submission::send(&self.control, self.control.local_peer_id(), &[peer], censorship_check.left_out.into());
        }
        for action in censorship_check.actions {
            self.answer_leader(leader, action);
        }
    }

    fn answer_leader(&self, leader: Option<NodeId>, action: LeaderAction) {
        let metrics = self.ledger.metrics();
        match action {
            LeaderAction::Complain(complaint) => {
                metrics.conduct.complaints.inc();
                self.broadcast(&ValidatorNotice::Complaint(complaint));
            }
            LeaderAction::Depose { term, complaints } => {
                metrics.conduct.recalls.inc();
                let leader = leader.unwrap_or_default();
                tracing::warn!(
                    "deposing validator {leader}, the leader of term {term}: {complaints} validators report \
                     that it censors valid transactions"
                );
                let group = self.group.clone();
                supervise::spawn("step-down", async move { group.step_down(STEP_DOWN_MAX).await });
            }
            LeaderAction::Refuse { term } => self.group.refuse_term(Some(term)),
            LeaderAction::Follow => self.group.refuse_term(None),
        }
    }
}
