//! Censorship handling of a simulated validator, mirroring the node's event loop.

use std::sync::Arc;

use mesh30k_chain_core::Validator;
use mesh30k_consensus::finality::complaint::{Complaint, SignedComplaint, Suspension};
use mesh30k_consensus::raft::{OffenceKind, STEP_DOWN_MAX};
use mesh30k_ledger::types::NodeId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::genesis::validator_key;
use super::malice::Attack;
use super::process::Process;
use super::sign_file::SimFile;

impl Process {
    /// Runs a censorship check and performs its side effects. Returns `false` on a storage failure.
    pub fn check_leader(&self, validator: &Validator<SimFile>) -> bool {
        let check = match validator.check_leader(&self.group, &self.pool, &self.common.signatures) {
            Ok(Some(check)) => check,
            other => return other.is_ok(),
        };
        let malice = self.common.attack_of(self.me);
        if let Some(leader) = self.group.leader().filter(|leader| *leader != self.me.0) {
            if malice == Some(Attack::Complains) {
                self.complain(self.false_complaint(NodeId(leader)));
            }
            if !check.left_out.is_empty() {
                let common = self.common.clone();
                let left_out = Arc::new(check.left_out);
                self.common.net.send(self.me.0, leader, move || {
                    if let Some(peer) = common.process(NodeId(leader)) {
                        for signed in left_out.iter() {
                            peer.submit_forwarded(signed);
                        }
                    }
                });
            }
        }
        for signed in check.complaints {
            self.complain(signed);
        }
        for Suspension {
            complaint,
            accusers,
        } in check.suspensions.iter().filter_map(|one| one.suspension())
        {
            let mut truth = self.common.truth.lock();
            truth.recalls.insert((self.epoch, complaint.term));
            truth.tell(format!(
                "{} suspends {}: {accusers:?} say it {}",
                self.me, complaint.accused, complaint.kind
            ));
        }
        // A Byzantine leader does not step down voluntarily.
        if check.steps_down && malice.is_none() {
            let group = self.group.clone();
            SimRuntime::spawn(async move { group.step_down(STEP_DOWN_MAX).await });
        }
        self.send_disputed();
        true
    }

    /// Sends the header of a block that another validator disputes, if there is one.
    pub fn send_disputed(&self) {
        let Some(header) = self.shared.core().tracker.disputed_header() else {
            return;
        };
        self.to_others(move |peer, from| {
            peer.shared
                .core()
                .push(|tracker| tracker.on_header(peer.clock.now(), from, header));
            peer.shared.wake();
        });
    }

    fn false_complaint(&self, accused: NodeId) -> SignedComplaint {
        let epoch = self.epoch;
        let accuser = self.me;
        let kind = OffenceKind::Censored;
        let term = self.group.term();
        let height = self.shared.core().tracker.tip().height;
        let time = self.clock.now();
        let complaint = Complaint {
            epoch,
            accuser,
            accused,
            kind,
            count: 1,
            term,
            height,
            time,
        };
        complaint.sign(&self.common.genesis.context(), &validator_key(self.me.0))
    }

    fn complain(&self, signed: SignedComplaint) {
        self.to_others(move |peer, from| {
            peer.shared
                .core()
                .on_complaint(peer.clock.now(), from, signed)
        });
    }
}
