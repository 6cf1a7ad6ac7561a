//! The validator's response to a leader that stalls, censors or breaks the Raft protocol.

use mesh30k_consensus::raft::STEP_DOWN_MAX;
use mesh30k_ledger::finality::SignedHeader;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise;

use super::driver::ValidatorDriver;
use crate::transactions::submission;
use crate::wire::{TxMessage, ValidatorNotice};

impl ValidatorDriver {
    /// Runs a censorship check if one is due, and performs its side effects.
    pub(super) fn check_leader(&self) {
        let check = self.validator.check_leader(
            &self.group,
            self.ledger.transactions().shared_pool(),
            self.ledger.transactions().signatures(),
        );
        let Some(check) = check.unwrap_or_else(|error| crate::stop_process(&error)) else {
            return;
        };

        if check.steps_down {
            let group = self.group.clone();
            supervise::spawn(
                "step-down",
                async move { group.step_down(STEP_DOWN_MAX).await },
            );
        }

        // Resend the overdue transactions, in case the leader has never received them.
        if let Some(peer) = self
            .group
            .leader()
            .and_then(|leader| self.peers.peer_of(NodeId(leader)))
        {
            submission::send_as(
                TxMessage::Submit,
                &self.control,
                &[peer],
                check.left_out.into(),
            );
        }

        let metrics = &self.ledger.metrics().conduct;
        for signed in check.complaints {
            metrics.complaints.inc();
            self.broadcast(&ValidatorNotice::Complaint(Box::new(signed)));
        }
        for evidence in &check.suspensions {
            metrics.recalls.inc();
            tokio::task::block_in_place(|| self.ledger.evidence().keep(evidence));
        }

        self.ledger.replication().resume_suspensions();
        self.send_disputed(check.disputed);
    }

    pub(super) fn send_disputed(&self, header: Option<SignedHeader>) {
        if let Some(header) = header {
            self.broadcast(&ValidatorNotice::DisputedHeader(Box::new(header)));
        }
    }
}
