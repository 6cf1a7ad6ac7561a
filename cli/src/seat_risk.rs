//! What a network loses if one of its validators leaves or is removed, and the user's consent to it.

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_api::members::MemberRow;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_ledger::features::validators::{BYZANTINE_SEATS, Candidate, PendingSeats, Standbys};
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_terminal::count;

use crate::confirm::{is_confirmed, is_interactive};
use crate::exit::RefusedError;
use crate::output::note;
use crate::session::Session;

/// The option of the commands that unseat a validator.
#[derive(Args)]
pub(crate) struct Consent {
    /// Do not ask, even if the network then tolerates fewer faults.
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    /// Says what the network loses without `leaver`, and fails unless the user accepts that.
    pub(crate) fn ask(&self, session: &Session, leaver: NodeId) -> Result<()> {
        let losses = losses(&session.client()?.validators()?, leaver);
        for loss in &losses {
            note(loss);
        }
        if losses.is_empty() || self.yes || session.is_dry_run() {
            return Ok(());
        }

        let refusal = format!(
            "node {leaver} keeps its seat; add another validator or a standby first, or pass --yes"
        );
        ensure!(
            is_interactive() && is_confirmed("Continue anyway?")?,
            RefusedError(refusal)
        );
        Ok(())
    }

    /// Says what a private mesh loses without `leaver`, and asks if a person can answer. A script
    /// goes on, because a removal also locks out a stolen machine.
    pub(crate) fn ask_to_remove(
        &self,
        session: &Session,
        members: &[MemberRow],
        leaver: &MemberRow,
    ) -> Result<()> {
        if !is_last_spare(members, leaver) {
            return Ok(());
        }

        let name = &leaver.name;
        note(format!(
            "Without {name}, the mesh goes from 3 validators to 1, and its ledger stops if that \
             one is down."
        ));
        if self.yes || session.is_dry_run() || !is_interactive() {
            return Ok(());
        }
        ensure!(
            is_confirmed("Continue anyway?")?,
            RefusedError(format!(
                "{name} stays a member; invite another one first, or pass --yes"
            ))
        );
        Ok(())
    }
}

/// Returns whether a private mesh survives the loss of a validator now, but not without `leaver`.
/// It has three validators only while it has three permanent members.
fn is_last_spare(members: &[MemberRow], leaver: &MemberRow) -> bool {
    let permanent: Vec<_> = members.iter().filter(|it| !it.is_temporary).collect();
    leaver.is_validator
        && permanent.len() == 3
        && permanent.iter().all(|it| it.is_validator && it.is_online)
}

/// Returns one sentence for each loss. The list is empty if the network stays as robust as it is.
fn losses(answer: &ValidatorsAnswer, leaver: NodeId) -> Vec<String> {
    let seats = answer.validators.iter().map(|row| Validator {
        node: row.node,
        key: row.validator_key,
        account: row.account,
    });
    let candidates = answer.candidates.iter().map(|row| Candidate {
        seat: Validator {
            node: row.node,
            key: row.validator_key,
            account: row.account,
        },
        expires: row.expires,
    });
    let pending = PendingSeats {
        candidates: candidates.filter(|it| it.seat.node != leaver).collect(),
        leaving: answer.leaving.iter().copied().chain([leaver]).collect(),
        ..PendingSeats::default()
    };
    let standbys = answer.candidates.iter().filter(|row| row.is_standby);
    let standbys = Standbys {
        nodes: standbys.map(|row| row.node).collect(),
        ..Standbys::default()
    };

    // Assume the worst of any other candidate: one that still waits is probably not running.
    let current = ValidatorSet(seats.collect());
    let is_ready = |seat: &Validator| {
        current.get(seat.node).is_some()
            || standbys.nodes.contains(&seat.node) && !answer.absent.contains(&seat.node)
    };
    match standbys.next_set(&pending, &current, &[], TimeMs(0), is_ready) {
        Some(next) => losses_of(&current, &next, &pending),
        None => Vec::new(),
    }
}

fn losses_of(current: &ValidatorSet, next: &ValidatorSet, pending: &PendingSeats) -> Vec<String> {
    let mut losses = Vec::new();
    for seat in &current.0 {
        if next.get(seat.node).is_none() && !pending.leaving.contains(&seat.node) {
            losses.push(format!(
                "Node {} also loses its seat, because two validators would stop if either did.",
                seat.node
            ));
        }
    }

    let may_fail = next.len() - next.quorum();
    if may_fail < current.len() - current.quorum() {
        losses.push(format!(
            "The network goes from {} validators to {}, and stops if {} down.",
            current.len(),
            next.len(),
            match may_fail {
                0 => "that one is".to_owned(),
                _ => format!("{} are", count(may_fail + 1, "validator")),
            }
        ));
    }
    if current.len() >= BYZANTINE_SEATS && next.len() < BYZANTINE_SEATS {
        losses.push(format!(
            "With fewer than {BYZANTINE_SEATS} validators, the network tolerates no Byzantine one."
        ));
    }
    losses
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::types::AccountId;

    use super::*;

    fn losses_if_last_of(size: u8) -> String {
        let seats = (1..=size).map(|number| Validator {
            node: NodeId(number.into()),
            key: SecretKey::from_seed([number; 32]).public(),
            account: AccountId([number; 20]),
        });
        let pending = PendingSeats {
            leaving: [NodeId(size.into())].into(),
            ..PendingSeats::default()
        };
        let current = ValidatorSet(seats.collect());
        let next = pending.next_set(&current, &[], |_| true).unwrap();
        losses_of(&current, &next, &pending).join(" ")
    }

    #[test]
    fn only_a_loss_of_fault_tolerance_is_reported() {
        assert_eq!(
            losses_if_last_of(3),
            "Node 2 also loses its seat, because two validators would stop if either did. The \
             network goes from 3 validators to 1, and stops if that one is down."
        );
        assert_eq!(
            losses_if_last_of(4),
            "With fewer than 4 validators, the network tolerates no Byzantine one."
        );
        assert_eq!(losses_if_last_of(5), "");
        assert_eq!(
            losses_if_last_of(6),
            "The network goes from 6 validators to 5, and stops if 2 validators are down."
        );
        assert_eq!(losses_if_last_of(7), "");
    }
}
