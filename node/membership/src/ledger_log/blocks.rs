//! Turns a final block into the event log's entries about proposals and votes. Performs no I/O.

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::proposals::status_word;
use mesh30k_chain::StoredBlock;
use mesh30k_ledger::features::governance::{Proposal, ProposalStatus};
use mesh30k_ledger::operation::{Effect, Operation};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::types::{AccountId, Height, ProposalId};

use super::snapshot::Snapshot;
use crate::event_log::Entry;

/// Something that a block did.
pub(super) enum Event {
    /// A proposal got a status. [`status_entry`] needs the proposal's record to describe that.
    Status(ProposalId, ProposalStatus),
    Entry(Entry),
}

/// Returns the events of a block in the order of execution. `snapshot` names the accounts.
pub(super) fn events(stored: &StoredBlock, snapshot: &Snapshot) -> Vec<Event> {
    let mut events = Vec::new();
    for due in &stored.due {
        if let DueEvent::Proposal { proposal, status } = due {
            events.push(Event::Status(*proposal, *status));
        }
    }

    let name = |account: &AccountId| snapshot.name_of(account);
    for (signed, outcome) in stored.block.transactions.iter().zip(&stored.outcomes) {
        if let Outcome::Executed { effect, .. } = outcome {
            events.extend(event_of(&signed.tx.account, &signed.tx.op, effect, &name));
        }
    }
    events
}

fn event_of(
    signer: &AccountId,
    operation: &Operation,
    effect: &Effect,
    name: &dyn Fn(&AccountId) -> String,
) -> Option<Event> {
    let entry = match (operation, effect) {
        (_, Effect::Proposed(opened)) => {
            return Some(Event::Status(opened.proposal, ProposalStatus::Active));
        }
        (_, Effect::ProposalWithdrawn(withdrawn)) => {
            return Some(Event::Status(withdrawn.proposal, ProposalStatus::Withdrawn));
        }
        (Operation::CancelProposal(_), Effect::GuardianSignalled(it)) if it.is_reached() => {
            return Some(Event::Status(it.proposal, ProposalStatus::Canceled));
        }
        (Operation::EnactProposal(_), Effect::GuardianSignalled(it)) if it.is_reached() => {
            let reason = "the guardians put it in force, and it lapses unless it passes";
            Entry::about(it.proposal, ChangeKind::Proposal, "enacted", reason).into_warning()
        }
        (_, Effect::GuardianSignalled(it)) => {
            let reason = format!("{}: {}; {it}", name(signer), operation.name());
            Entry::about(it.proposal, ChangeKind::Vote, "signalled", reason)
        }
        (Operation::Vote(vote), Effect::Voted(voted)) => {
            let power = voted.network.format_weight(voted.weight.0);
            let reason = format!("{} voted {} with {power}", name(signer), vote.choice);
            Entry::about(vote.proposal, ChangeKind::Vote, "voted", reason)
        }
        (_, Effect::FindingAttached(finding)) => {
            let reason = format!("the finding of {}: {}", name(signer), finding.assessment);
            Entry::about(finding.proposal, ChangeKind::Vote, "reviewed", reason)
        }
        (_, Effect::VotesDelegated(delegation)) => {
            let state = match delegation.to {
                Some(_) => "delegated",
                None => "undelegated",
            };
            Entry::new(ChangeKind::Vote, signer, state, delegation)
        }
        _ => return None,
    };
    Some(Event::Entry(entry))
}

/// Describes how a proposal got `status`. Its record may be from a later block.
pub(super) fn status_entry(proposal: &Proposal, status: ProposalStatus) -> Entry {
    let mut facts = Vec::new();
    match (status, proposal.executes_at, &proposal.reason) {
        (ProposalStatus::Active, ..) => {
            facts.push(format!("voting ends at {}", proposal.voting_ends));
        }
        (ProposalStatus::Queued, Some(at), _) => facts.push(format!("takes effect at {at}")),
        (_, _, Some(reason)) if status.is_settled() => facts.push(reason.to_string()),
        _ => {}
    }

    // The log cuts a long text, so the proposer's words come after the deadline.
    facts.push(format!("“{}”", proposal.title));
    if matches!(status, ProposalStatus::Active | ProposalStatus::Executed) {
        facts.extend(proposal.kind.sentences(None));
    }

    let state = status_word(status);
    Entry::about(proposal.id, ChangeKind::Proposal, state, facts.join("; "))
}

/// Reports that the node lacks the blocks from `first` to `last`.
pub(super) fn missing(first: Height, last: Height) -> Entry {
    let reason = format!(
        "this node lacks blocks {first} to {last}, so their proposals and votes are not in the \
         log; see `mesh30k gov list`"
    );
    Entry::new(ChangeKind::Log, "log", "gap", reason)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::governance::Choice;
    use mesh30k_ledger::operation::{
        CancelProposal, EnactProposal, GuardianSignalled, Vote, Voted,
    };
    use mesh30k_ledger::types::{NetworkKind, Uftns};

    use super::*;

    const ID: ProposalId = ProposalId(3);

    fn described(operation: &Operation, effect: &Effect) -> String {
        match event_of(&AccountId([1; 20]), operation, effect, &|_| {
            "ana".to_owned()
        }) {
            Some(Event::Entry(entry)) => {
                assert_eq!(entry.proposal, Some(ID));
                format!("{}: {}", entry.state, entry.reason)
            }
            Some(Event::Status(_, status)) => status_word(status).to_owned(),
            None => String::new(),
        }
    }

    #[test]
    fn vote_names_its_voter_choice_and_power() {
        let vote = Operation::Vote(Vote::new(ID, Choice::No));
        let voted = Effect::Voted(Voted {
            proposal: ID,
            weight: Uftns(1),
            network: NetworkKind::Private,
        });
        assert_eq!(described(&vote, &voted), "voted: ana voted no with 1 vote");
    }

    #[test]
    fn only_the_last_signal_cancels_or_enacts() {
        let signals = |signals| {
            Effect::GuardianSignalled(GuardianSignalled {
                proposal: ID,
                signals,
                needed: 2,
            })
        };
        let cancel = Operation::CancelProposal(CancelProposal { proposal: ID });
        let enact = Operation::EnactProposal(EnactProposal { proposal: ID });

        assert!(described(&cancel, &signals(1)).starts_with("signalled: ana: cancel"));
        assert_eq!(described(&cancel, &signals(2)), "cancelled");
        assert!(described(&enact, &signals(2)).starts_with("enacted"));
    }
}
