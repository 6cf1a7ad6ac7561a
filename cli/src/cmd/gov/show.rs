//! `mesh30k gov show`: everything that a voter needs to know about one proposal.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use anyhow::Result;
use clap::Args;
use mesh30k_api::explorer::Page;
use mesh30k_api::proposals::{
    BallotRow, Forecast, GuardianSignals, ProposalDetail, VoterRow, status_word, threshold,
};
use mesh30k_api::routes;
use mesh30k_api::tuning::CanaryRow;
use mesh30k_ledger::features::governance::{
    ProposalKind, ProposalStatus, SeatChange, StandbyApproval, Track,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, ProposalId, TimeMs};
use mesh30k_terminal::{Line, Tone, count, from_now, percent};

use super::canary;
use crate::render::Output;
use crate::screen::{field, field_label};
use crate::session::Session;
use crate::voters::Voters;

/// Maximum number of votes that are listed after voting has ended.
const BALLOTS_SHOWN: usize = 10;

/// Arguments of `mesh30k gov show`.
#[derive(Args)]
pub(crate) struct ShowArgs {
    /// Proposal ID.
    proposal: ProposalId,
    /// Show how this account's power votes; can be repeated
    /// [default: the keys `node` and `operator`]
    #[arg(long)]
    account: Vec<String>,
}

impl ShowArgs {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?;
        let voters = Voters::named_or_own(session, &self.account)?;
        let detail = client.proposal_for(self.proposal, &voters.accounts())?;
        let mut out = Output::new(&detail);
        let names = session.names();
        let name = |account: &AccountId| names.of(account);

        let has_started = matches!(
            (&detail.kind, detail.row.status),
            (
                ProposalKind::Canary(_),
                ProposalStatus::Canary | ProposalStatus::Executed | ProposalStatus::RolledBack
            )
        );
        let canary: Option<CanaryRow> = if has_started {
            Some(client.call(routes::CANARY.at(&self.proposal))?)
        } else {
            None
        };
        let seat = match (&detail.kind, detail.row.status) {
            (
                ProposalKind::Seat(SeatChange { node, .. })
                | ProposalKind::Standby(StandbyApproval { node, .. }),
                ProposalStatus::Executed,
            ) => Some(client.validators()?.describe(*node)),
            _ => None,
        };

        let mut ballots = Vec::new();
        if detail.row.status != ProposalStatus::Active {
            ballots = client.call(routes::PROPOSAL_VOTES.at(&self.proposal))?;
            ballots.sort_by_key(|ballot: &BallotRow| Reverse(ballot.power_at_vote));
        }

        let view = View {
            ballots: &ballots,
            detail: &detail,
            canary: canary.as_ref(),
            seat,
            now: session.now()?,
            voters: &voters,
            other_name: &name,
        };
        out.styled(view.lines(mesh30k_terminal::columns()));
        session.link(&mut out, Page::Proposal(self.proposal));
        Ok(out)
    }
}

/// Renders a proposal. Performs no I/O.
struct View<'a> {
    detail: &'a ProposalDetail,
    /// The votes, heaviest first. Empty while voting is open.
    ballots: &'a [BallotRow],
    canary: Option<&'a CanaryRow>,
    /// The present state of the node whose seat the proposal has changed.
    seat: Option<String>,
    now: TimeMs,
    voters: &'a Voters,
    /// Names the accounts that are not among `voters`.
    other_name: &'a dyn Fn(&AccountId) -> String,
}

impl View<'_> {
    fn name(&self, account: &AccountId) -> String {
        match self.voters.display_name(account) {
            Some(name) => name.to_owned(),
            None => (self.other_name)(account),
        }
    }

    fn lines(&self, columns: usize) -> Vec<Line> {
        let detail = self.detail;
        let row = &self.detail.row;
        let proposer = match &row.proposer {
            Some(account) => self.name(account),
            None => "the ledger, because a term ends".to_owned(),
        };
        let findings = detail.findings.iter().map(|finding| {
            format!(
                "{} by {}: “{}”",
                finding.assessment,
                self.name(&finding.reviewer),
                finding.text
            )
        });

        let fields = [
            ("status", vec![self.status()]),
            (
                "proposer",
                vec![format!(
                    "{proposer}, {}",
                    from_now(self.now, detail.opened_at)
                )],
            ),
            // Prefix each line with `>`, so that the proposer's text cannot imitate another field.
            (
                "description",
                detail
                    .description
                    .lines()
                    .map(|line| format!("> {line}"))
                    .collect(),
            ),
            ("changes", row.changes.clone()),
            ("topic", vec![row.topic.to_string()]),
            ("track", vec![self.track()]),
            ("votes", self.votes()),
            ("turnout", vec![self.turnout()]),
            ("voters", self.ballot_lines()),
            ("quorum", vec![self.quorum()]),
            ("deadline", vec![self.deadline()]),
            ("execution", self.execution().into_iter().collect()),
            ("outcome", self.outcome().into_iter().collect()),
            ("seat", self.seat.iter().cloned().collect()),
            (
                "canary",
                self.canary
                    .map(|row| canary::sentences(row, self.now))
                    .unwrap_or_default(),
            ),
            ("findings", findings.collect()),
            (
                "guardians",
                detail
                    .guardians
                    .iter()
                    .map(|signals| self.guardians(signals))
                    .collect(),
            ),
            ("conflicts", self.conflicts().into_iter().collect()),
            (
                "your vote",
                row.voters
                    .iter()
                    .filter_map(|voter| self.voter(voter))
                    .collect(),
            ),
        ];

        let mut lines = Tone::Strong
            .of(format!("proposal {}  ", row.proposal))
            .paragraph(Tone::Plain, &row.title, columns);

        // Only the first text of a field shows the field's name.
        for (mut name, texts) in fields {
            lines.extend(
                texts
                    .iter()
                    .flat_map(|text| field(std::mem::take(&mut name), text, columns)),
            );
        }
        lines.extend(
            self.next()
                .map(|command| field_label("next").and(Tone::Strong, command)),
        );
        lines
    }

    fn time(&self, time: TimeMs) -> String {
        format!("{time} ({})", from_now(self.now, time))
    }

    /// Formats voting power as a share of the total, or as a number of votes in a private mesh.
    fn share(&self, power: u64) -> String {
        let row = &self.detail.row;
        if row.has_equal_votes {
            row.format_power(power)
        } else {
            percent(power, row.total_power)
        }
    }

    fn status(&self) -> String {
        let row = &self.detail.row;
        let word = status_word(row.status);
        match (&row.reason, row.status) {
            (Some(reason), _) => format!("{word}: {reason}"),
            (None, ProposalStatus::Active) if self.now >= row.voting_ends => {
                format!("{word}: counting the votes")
            }
            (None, ProposalStatus::Queued) => format!("{word}: it waits to take effect"),
            (None, ProposalStatus::Canary) => {
                format!("{word}: it passed, and runs as a canary in some sectors")
            }
            (None, _) => word.to_owned(),
        }
    }

    fn track(&self) -> String {
        let row = &self.detail.row;
        let is_provisional = row.track == Track::Emergency && row.status == ProposalStatus::Active;
        let lapse = if is_provisional {
            "; the guardians enacted it, and it lapses unless it passes"
        } else {
            ""
        };
        format!(
            "{}: needs the quorum, and {}{lapse}",
            row.track,
            threshold(row.track)
        )
    }

    fn votes(&self) -> Vec<String> {
        let row = &self.detail.row;
        let [yes, no, abstain] =
            [row.tally.yes, row.tally.no, row.tally.abstain].map(|power| self.share(power));
        let mut lines = vec![format!("yes {yes}, no {no}, abstain {abstain}")];
        if row.track != Track::Constitutional && row.tally.yes_bonus.max(row.tally.no_bonus) > 0 {
            let [yes, no] =
                [row.tally.yes_bonus, row.tally.no_bonus].map(|power| self.share(power));
            lines.push(format!(
                "plus bonuses for roles and service: yes {yes}, no {no}"
            ));
        }
        lines
    }

    fn ballot_lines(&self) -> Vec<String> {
        let row = &self.detail.row;
        let mut lines = Vec::new();
        for ballot in self.ballots.iter().take(BALLOTS_SHOWN) {
            let weight = match ballot.power_at_vote {
                _ if row.has_equal_votes => String::new(),
                Some(power) => format!(" with {} of its own", row.format_power(power)),
                None => "; this node does not find the block with its weight".to_owned(),
            };
            let name = self.name(&ballot.account);
            lines.push(format!("{name} voted {}{weight}", ballot.choice));
        }

        if self.ballots.len() > BALLOTS_SHOWN {
            lines.push(format!("and more: mesh30k gov votes {}", row.proposal));
        }
        lines
    }

    fn turnout(&self) -> String {
        let row = &self.detail.row;
        let turnout = self.share(row.tally.turnout());
        let total = row.format_power(row.total_power);
        let bound = if row.is_tally_complete {
            ""
        } else {
            "at least "
        };
        format!(
            "{bound}{turnout} of {total}, from {}",
            count(row.tally.voters as usize, "voter")
        )
    }

    fn quorum(&self) -> String {
        let row = &self.detail.row;
        let state = match row.quorum.saturating_sub(row.tally.turnout()) {
            0 => "reached".to_owned(),
            _ if !row.is_tally_complete => "not known yet".to_owned(),
            missing => format!("{} short", row.format_power(missing)),
        };
        let share = Parameter::QuorumPpm.format_value(self.detail.rules.quorum_ppm);
        format!("{share} ({}): {state}", row.format_power(row.quorum))
    }

    fn deadline(&self) -> String {
        let row = &self.detail.row;
        let remark = match row.status {
            _ if row.is_extended => ", extended once after a late swing",
            ProposalStatus::Active if row.has_equal_votes => {
                ", or earlier once the result is certain"
            }
            _ => "",
        };
        format!("{}{remark}", self.time(row.voting_ends))
    }

    fn execution(&self) -> Option<String> {
        let row = &self.detail.row;
        let time = self.time(row.executes_at?);
        match row.status {
            ProposalStatus::Active if row.track == Track::Emergency => {
                Some("already in force".to_owned())
            }
            ProposalStatus::Active if row.has_equal_votes && self.detail.not_before.is_none() => {
                Some(format!("{time} at the latest, if it passes"))
            }
            ProposalStatus::Active => Some(format!("{time} at the earliest, if it passes")),
            ProposalStatus::Withdrawn | ProposalStatus::Canceled | ProposalStatus::Defeated => None,
            _ => Some(time),
        }
    }

    fn outcome(&self) -> Option<String> {
        let row = &self.detail.row;
        if row.status != ProposalStatus::Active {
            return None;
        }
        Some(match &row.forecast {
            Some(Forecast {
                reason: Some(reason),
                ..
            }) => format!("would be rejected if voting ended now: {reason}"),
            Some(_) => "would pass if voting ended now".to_owned(),
            None => {
                "unknown until voting ends, because there are too many votes for a provisional \
                 count"
                    .to_owned()
            }
        })
    }

    fn guardians(&self, GuardianSignals { signalled, needed }: &GuardianSignals) -> String {
        let act = if self.detail.row.status == ProposalStatus::Queued {
            "cancel it"
        } else {
            "enact it at once"
        };
        let names: Vec<String> = signalled.iter().map(|account| self.name(account)).collect();
        let names = if names.is_empty() {
            String::new()
        } else {
            format!(": {}", names.join(", "))
        };
        format!(
            "{} of the {needed} signals needed to {act}{names}",
            signalled.len()
        )
    }

    fn conflicts(&self) -> Option<String> {
        let ids: Vec<String> = self.detail.conflicts.iter().map(u64::to_string).collect();
        let noun = if ids.len() == 1 {
            "proposal"
        } else {
            "proposals"
        };
        (!ids.is_empty()).then(|| {
            format!(
                "with unsettled {noun} {}; the later execution wins",
                ids.join(", ")
            )
        })
    }

    fn voter(&self, voter: &VoterRow) -> Option<String> {
        let state = match (voter.choice, &voter.delegate, voter.power) {
            (Some(choice), None, _) => format!("voted {choice}"),
            (Some(choice), Some(delegate), _) => {
                format!("counts as {choice}, by delegate {}", self.name(delegate))
            }
            (None, _, Some(_)) => "has not voted".to_owned(),
            (None, _, None) => return None,
        };
        let power = voter
            .power
            .map(|power| format!(" ({})", self.detail.row.format_power(power)))
            .unwrap_or_default();
        Some(format!("{} {state}{power}", self.name(&voter.account)))
    }

    /// Returns the command that the reader is most likely to want next.
    fn next(&self) -> Option<String> {
        let row = &self.detail.row;
        let id = self.detail.row.proposal;
        match row.status {
            ProposalStatus::Active => {
                let voter = row
                    .voters
                    .iter()
                    .filter(|voter| voter.choice.is_none() || voter.delegate.is_some())
                    .max_by_key(|voter| voter.power);

                // A member signs with the node's key, which is the default.
                let key = match voter.and_then(|voter| self.voters.name(&voter.account)) {
                    _ if row.has_equal_votes => String::new(),
                    Some(name) => format!(" --key {name}"),
                    None => " --key KEY".to_owned(),
                };
                Some(format!("mesh30k gov vote {id} yes|no|abstain{key}"))
            }
            ProposalStatus::Queued if self.detail.guardians.is_some() => {
                Some(format!("mesh30k gov signal cancel {id} --key GUARDIAN"))
            }
            ProposalStatus::Queued => Some(format!("mesh30k gov simulate {id}")),
            ProposalStatus::Executed if self.detail.undo.is_some() => Some(format!(
                "mesh30k gov propose revert {id}  # only to undo it"
            )),
            _ => None,
        }
    }
}
