//! Censorship handling of a simulated validator, mirroring the node's event loop.

use std::sync::Arc;

use mesh30k_chain_core::{Complaint, LeaderAction};
use mesh30k_consensus::raft::STEP_DOWN_MAX;
use mesh30k_ledger::types::{NodeId, Round};
use openraft::type_config::AsyncRuntime;
use openraft_rt_sim::SimRuntime;

use super::malice::Attack;
use super::process::Process;

impl Process {
    /// Runs a censorship check and performs its actions. Returns `false` on a storage failure.
    pub fn check_leader(&self) -> bool {
        let leadership = self.group.leadership();
        let malice = self.common.attack_of(self.me);
        if malice == Some(Attack::Complains) && self.shared.core().censorship.is_due(self.clock.now()) {
            self.complain(Complaint { epoch: self.epoch, round: Round(0), term: leadership.term });
        }
        let censorship_check =
            self.shared.check_leader(leadership, self.group.heard(), &self.pool, &self.common.signatures);
        let Ok(censorship_check) = censorship_check else { return false };
        if let Some(leader) =
            leadership.leader.filter(|leader| *leader != self.me.0 && !censorship_check.left_out.is_empty())
        {
            let (common, left_out) = (self.common.clone(), Arc::new(censorship_check.left_out));
            self.common.net.send(self.me.0, leader, move || {
                if let Some(peer) = common.process(NodeId(leader)) {
                    left_out.iter().for_each(|signed| peer.submit_forwarded(signed));
                }
            });
        }
        for action in censorship_check.actions {
            match action {
                LeaderAction::Complain(complaint) => self.complain(complaint),
                LeaderAction::Depose { term, complaints } => {
                    let mut truth = self.common.truth.lock().unwrap();
                    truth.recalls.insert((self.epoch, term));
                    truth.tell(format!("{} hears {complaints} complain of the leader of term {term}", self.me));
                    // A Byzantine leader does not step down voluntarily.
                    if malice.is_none() {
                        let group = self.group.clone();
                        SimRuntime::spawn(async move { group.step_down(STEP_DOWN_MAX).await });
                    }
                }
                LeaderAction::Refuse { term } => self.group.refuse_term(Some(term)),
                LeaderAction::Follow => self.group.refuse_term(None),
            }
        }
        true
    }

    fn complain(&self, complaint: Complaint) {
        self.to_others(move |peer, from| peer.shared.core().censorship.on_complaint(from, complaint));
    }
}
