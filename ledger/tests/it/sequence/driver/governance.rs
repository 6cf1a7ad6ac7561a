//! Random governance operations. `governance::history` checks the voting itself; here they mix with
//! everything else.

use super::Draft;
use super::client::{Client, one, remember};
use crate::common::{id_of, key, operator};
use mesh30k_ledger::features::governance::{
    Assessment, Choice, ParameterChange, PolicyChange, PolicyTarget, ProposalKind, ProposalStatus,
    Topic, TreasuryPayment,
};
use mesh30k_ledger::operation::{
    AttachFinding, CancelProposal, DelegateVotes, Effect, EnactProposal, Operation, Propose, Vote,
    WithdrawProposal,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, ProposalId, Uftns};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// A proposal that is not settled.
#[derive(Clone)]
pub struct Known {
    id: ProposalId,
    author: AccountId,
    is_queued: bool,
}

impl Client {
    pub fn propose(&self, rng: &mut ChaCha8Rng) -> Draft {
        let kind = match rng.random_range(0..3) {
            0 => {
                let parameter = Parameter::HoldMarginMs;
                let value = rng.random_range(0..60_001);
                ProposalKind::Parameter(vec![ParameterChange { parameter, value }])
            }
            1 => {
                let to = id_of(&self.random_sender(rng));
                let amount = Uftns(rng.random_range(0..500_000));
                ProposalKind::Treasury(TreasuryPayment {
                    to,
                    amount,
                    stream: None,
                })
            }
            _ => ProposalKind::Policy(PolicyChange {
                target: PolicyTarget::Module(Hash(rng.random())),
                denied: true,
            }),
        };
        let description = "d".repeat(rng.random_range(0..100));
        let op = Propose {
            description,
            ..Propose::new("a change", kind)
        };
        Draft {
            from: self.random_sender(rng),
            op: Operation::Propose(op),
        }
    }

    pub fn vote(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let proposal = one(&self.proposals, rng)?.id;
        let choice = [
            Choice::Yes,
            Choice::Yes,
            Choice::Yes,
            Choice::No,
            Choice::Abstain,
        ][rng.random_range(0..5)];
        // One validator holds enough for the quorum.
        let from = if rng.random_ratio(2, 3) {
            key(rng.random_range(1..=4))
        } else {
            self.random_sender(rng)
        };
        let reason = "r".repeat(rng.random_range(0..40));
        Some(Draft {
            from,
            op: Operation::Vote(Vote {
                proposal,
                choice,
                reason,
            }),
        })
    }

    pub fn govern(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let Known {
            id: proposal,
            author,
            is_queued,
        } = one(&self.proposals, rng)?;
        let (from, op) = match rng.random_range(0..12) {
            0 => (
                self.owner(&author)?,
                Operation::WithdrawProposal(WithdrawProposal { proposal }),
            ),
            1 => {
                let to = rng
                    .random_ratio(3, 4)
                    .then(|| id_of(&self.random_sender(rng)));
                let topic = one(Topic::ALL, rng).filter(|_| rng.random());
                (
                    self.random_sender(rng),
                    Operation::DelegateVotes(DelegateVotes { to, topic }),
                )
            }
            2 => {
                let finding = AttachFinding {
                    proposal,
                    assessment: Assessment::Sound,
                    text: "read it".into(),
                };
                (
                    key(rng.random_range(1..=4)),
                    Operation::AttachFinding(finding),
                )
            }
            3..6 if is_queued => (
                operator(),
                Operation::CancelProposal(CancelProposal { proposal }),
            ),
            3..6 => (
                operator(),
                Operation::EnactProposal(EnactProposal { proposal }),
            ),
            _ => return self.vote(rng),
        };
        Some(Draft { from, op })
    }

    pub fn governed(&mut self, tx: &Transaction, effect: &Effect) {
        match (&tx.op, effect) {
            (_, Effect::Proposed(opened)) => {
                remember(
                    &mut self.proposals,
                    Known {
                        id: opened.proposal,
                        author: tx.account,
                        is_queued: false,
                    },
                );
            }
            (Operation::WithdrawProposal(op), _) => {
                self.status_changed(op.proposal, ProposalStatus::Withdrawn)
            }
            (Operation::CancelProposal(op), _) => {
                self.status_changed(op.proposal, ProposalStatus::Canceled)
            }
            _ => {}
        }
    }

    pub fn status_changed(&mut self, id: ProposalId, status: ProposalStatus) {
        self.proposals
            .retain(|known| known.id != id || !status.is_settled());
        for known in self.proposals.iter_mut().filter(|known| known.id == id) {
            known.is_queued = true;
        }
    }
}
