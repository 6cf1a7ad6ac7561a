//! The governance part of `status`: the proposals that need this operator's vote, and the seats
//! that need attention.
//!
//! These are not alerts, because they describe the network and not this node's health.

use mesh30k_api::proposals::{ProposalPage, ProposalRow, VoterRow, status_word};
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::validators::ValidatorRow;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::features::validators::BYZANTINE_SEATS;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_terminal::{Line, Tone, count, from_now, grouped, percent};

use super::{command, label};

/// The end of a term is announced this long in advance: 14 days.
const TERM_NOTICE_MS: u64 = 14 * 24 * 3_600_000;

/// Summarises a proposal in one sentence.
pub(super) fn proposal_sentence(row: &ProposalRow, now: TimeMs) -> String {
    let ProposalRow {
        proposal,
        title,
        status,
        tally,
        total_power,
        ..
    } = row;
    let state = match (status, row.executes_at) {
        (ProposalStatus::Active, _) => {
            let yes = percent(tally.yes, *total_power);
            let no = percent(tally.no, *total_power);
            let bound = if row.is_tally_complete {
                ""
            } else {
                "at least "
            };
            format!(
                "{bound}{yes} yes, {no} no, ends {}",
                from_now(now, row.voting_ends)
            )
        }
        (ProposalStatus::Queued, Some(time)) => {
            format!("{}, executes {}", status_word(*status), from_now(now, time))
        }
        _ => status_word(*status).to_owned(),
    };
    format!("{proposal} “{title}”: {state}")
}

/// Renders the proposals that need a vote. `name` returns an account's display name.
pub(crate) fn needed_votes(
    page: &ProposalPage,
    name: &dyn Fn(&AccountId) -> String,
    now: TimeMs,
    columns: usize,
) -> Vec<Line> {
    let Some(first) = page.proposals.first() else {
        return Vec::new();
    };

    let mut heading = "to vote";
    let mut lines = Vec::new();
    for row in &page.proposals {
        let remarks = row
            .voters
            .iter()
            .filter_map(|voter| voter_remark(voter, name));
        let text = proposal_sentence(row, now) + &remarks.collect::<String>();
        lines.extend(label(Tone::Warn, std::mem::take(&mut heading)).paragraph(
            Tone::Plain,
            &text,
            columns,
        ));
    }

    lines.push(command(&format!("mesh30k gov show {}", first.proposal)));
    if page.more > 0 {
        let text = format!("and {} more with less support", grouped(page.more));
        lines.extend(label(Tone::Dim, "").paragraph(Tone::Plain, &text, columns));
        lines.push(command(&format!(
            "mesh30k gov list --needs-vote --offset {}",
            page.proposals.len()
        )));
    }
    lines
}

/// Says that a voter has not voted, or that its delegate has voted for it.
fn voter_remark(voter: &VoterRow, name: &dyn Fn(&AccountId) -> String) -> Option<String> {
    match (voter.choice, &voter.delegate) {
        (Some(choice), Some(delegate)) => Some(format!(
            "; delegate {} voted {choice} for {}",
            name(delegate),
            name(&voter.account)
        )),
        (None, _) if voter.power != Some(0) => {
            Some(format!("; {} has not voted", name(&voter.account)))
        }
        _ => None,
    }
}

/// Returns whether one of the `own` accounts is an operator, a validator or a role holder. Only
/// they can act on [`seats`].
pub(crate) fn holds_office(
    own: &[AccountId],
    operators: &[PublicKey],
    validators: &[ValidatorRow],
    roles: &[RoleHolderRow],
) -> bool {
    let operators = operators
        .iter()
        .map(|key| KeyPolicy::single(*key).account());
    let holders = validators
        .iter()
        .map(|row| row.account)
        .chain(roles.iter().map(|row| row.account));
    operators
        .chain(holders)
        .any(|account| own.contains(&account))
}

/// Renders warnings about a public network's validator set and about terms that end soon.
pub(crate) fn seats(
    validators: &[ValidatorRow],
    roles: &[RoleHolderRow],
    now: TimeMs,
    columns: usize,
) -> Vec<Line> {
    let mut warnings = Vec::new();
    if (1..BYZANTINE_SEATS).contains(&validators.len()) {
        let validators = count(validators.len(), "validator");
        let text = format!(
            "the network has only {validators}; it needs {BYZANTINE_SEATS} to tolerate a Byzantine \
             one"
        );
        warnings.push((text, "mesh30k gov propose validator --help"));
    }

    let expired = validators
        .iter()
        .filter(|row| row.term_ends.is_some_and(|ends| ends <= now));
    let expired: Vec<String> = expired.map(|row| format!("node {}", row.node)).collect();
    if !expired.is_empty() {
        let text = format!(
            "validators past their term, until successors are seated: {}",
            expired.join(", ")
        );
        warnings.push((text, "mesh30k gov propose validator --help"));
    }

    let ending = [
        (
            "validator term",
            Vec::from_iter(validators.iter().map(|row| row.term_ends)),
            "mesh30k gov info validators",
        ),
        (
            "role term",
            Vec::from_iter(roles.iter().map(|row| row.until)),
            "mesh30k gov info roles",
        ),
    ];
    for (noun, ends, fix) in ending {
        let soon: Vec<TimeMs> = ends
            .into_iter()
            .flatten()
            .filter(|ends| (1..TERM_NOTICE_MS).contains(&ends.since_ms(now)))
            .collect();
        let Some(first) = soon.iter().min() else {
            continue;
        };
        warnings.push((
            format!(
                "{} ending soon, the first {}",
                count(soon.len(), noun),
                from_now(now, *first)
            ),
            fix,
        ));
    }

    let mut heading = "seats";
    let mut lines = Vec::new();
    for (text, fix) in warnings {
        lines.extend(label(Tone::Warn, std::mem::take(&mut heading)).paragraph(
            Tone::Plain,
            &text,
            columns,
        ));
        lines.push(command(fix));
    }
    lines
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::governance::ElectedRole;
    use mesh30k_ledger::types::{NodeId, Uftns};

    use super::*;
    use crate::screen::fixtures::{ALICE, BOB, NOW, active_proposal, name};

    fn text(lines: &[Line]) -> String {
        lines
            .iter()
            .map(|line| format!("{}\n", line.to_string().trim()))
            .collect()
    }

    #[test]
    fn lists_every_needed_vote_and_counts_the_rest() {
        let mut proposals = vec![active_proposal(); 5];
        proposals[4].proposal = 2;
        proposals[4].voters = vec![VoterRow {
            account: BOB,
            power: Some(1),
            choice: None,
            delegate: None,
        }];
        let shown = text(&needed_votes(
            &ProposalPage {
                proposals,
                more: 9_995,
            },
            &name,
            NOW,
            200,
        ));
        assert_eq!(
            shown.matches("delegate bob voted yes for alice").count(),
            4,
            "{shown}"
        );
        assert!(
            shown.contains("2 “pay bob”: 15.0 % yes, 0.0 % no, ends in 1 min; bob has not voted\n"),
            "{shown}"
        );
        assert!(
            shown.contains("and 9,995 more") && shown.contains("--needs-vote --offset 5"),
            "{shown}"
        );
        assert!(needed_votes(&ProposalPage::default(), &name, NOW, 200).is_empty());
    }

    #[test]
    fn stranger_holds_no_office() {
        let key = PublicKey([7; 32]);
        let validator = ValidatorRow {
            node: NodeId(1),
            account: ALICE,
            validator_key: key,
            addresses: Vec::new(),
            bonded_uftns: Uftns::ZERO,
            term_ends: None,
            missed_blocks: 0,
        };
        let validators = [validator];
        let holds = |account| holds_office(&[account], &[key], &validators, &[]);
        assert_eq!(
            [KeyPolicy::single(key).account(), ALICE, BOB].map(holds),
            [true, true, false]
        );
    }

    #[test]
    fn warns_about_terms_and_small_validator_sets() {
        let distant = Some(NOW.plus_ms(TERM_NOTICE_MS));
        let validator = |node| ValidatorRow {
            node: NodeId(node),
            account: ALICE,
            validator_key: PublicKey([0; 32]),
            addresses: Vec::new(),
            bonded_uftns: Uftns::ZERO,
            term_ends: distant,
            missed_blocks: 0,
        };
        let role = ElectedRole::Guardian;
        let since = TimeMs(0);
        let mut roles = [RoleHolderRow {
            role,
            account: BOB,
            node: None,
            since,
            until: distant,
            consecutive_terms: 1,
        }];
        let mut validators = [1, 2, 3, 4].map(validator);
        assert!(seats(&validators, &roles, NOW, 200).is_empty());
        validators[1].term_ends = Some(NOW);
        roles[0].until = Some(NOW.plus_ms(3_600_000));
        let shown = text(&seats(&validators[..3], &roles, NOW, 200));
        for part in [
            "only 3 validators",
            "are seated: node 2\n",
            "1 role term ending soon, the first in 1 h",
        ] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        assert!(!shown.contains("validator term"), "{shown}");
    }
}
