//! Tests of what `gov show` prints.

use mesh30k_api::proposals::FindingRow;
use mesh30k_ledger::features::governance::{Assessment, Choice, ProposalKind, Rules};
use mesh30k_ledger::types::{Hash, Uftns};

use super::*;
use crate::screen::fixtures::{ALICE, BOB, NOW, active_proposal, name};

fn shown(change: impl FnOnce(&mut ProposalDetail)) -> String {
    shown_to("alice", change)
}

/// Renders a proposal for a user who has Alice's key under the name `key`.
fn shown_to(key: &str, change: impl FnOnce(&mut ProposalDetail)) -> String {
    let voters = Voters(vec![(key.to_owned(), ALICE)]);
    let mut detail = ProposalDetail {
        row: active_proposal(),
        description: "For the audit.\nSee the forum.".into(),
        kind: ProposalKind::Text,
        rules: Rules {
            quorum_ppm: 200_000,
            voting_ms: 120_000,
            timelock_ms: 30_000,
        },
        deposit_uftns: Uftns::ftns(1),
        opened_at: TimeMs(NOW.0 - 60_000),
        not_before: None,
        findings: Vec::new(),
        guardians: None,
        conflicts: Vec::new(),
        undo: None,
    };
    change(&mut detail);
    let lines = View {
        detail: &detail,
        ballots: &[],
        canary: None,
        seat: None,
        now: NOW,
        voters: &voters,
        other_name: &name,
    }
    .lines(100);
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[test]
fn active_proposal_shows_quorum_deadline_and_forecast() {
    let expected = "\
proposal 7  pay bob
  status       open
  proposer     alice, 1 min ago
  description  > For the audit.
               > See the forum.
  changes      5 FTNS to bob
  topic        economy
  track        ordinary: needs the quorum, and more yes than no
  votes        yes 15.0 %, no 0.0 %, abstain 0.0 %
  turnout      15.0 % of 100.000000 FTNS, from 1 voter
  quorum       20 % (20.000000 FTNS): 5.000000 FTNS short
  deadline     2027-01-15 08:01:00 UTC (in 1 min)
  execution    2027-01-15 08:01:30 UTC (in 1 min 30 s) at the earliest, if it passes
  outcome      would be rejected if voting ended now: turnout was below the quorum
  your vote    alice counts as yes, by delegate bob (10.000000 FTNS)
  next         mesh30k gov vote 7 yes|no|abstain --key alice
";
    assert_eq!(shown(|_| {}), expected);
}

#[test]
fn queued_proposal_shows_extension_signals_and_conflicts() {
    let text = shown(|detail| {
        detail.row.status = ProposalStatus::Queued;
        detail.row.is_extended = true;
        detail.conflicts = vec![9];
        detail.row.voters = vec![VoterRow {
            account: ALICE,
            power: None,
            choice: Some(Choice::No),
            delegate: None,
        }];
        detail.guardians = Some(GuardianSignals {
            signalled: vec![BOB],
            needed: 2,
        });
    });
    for part in [
        "extended once",
        "1 of the 2 signals needed to cancel it: bob",
        "proposal 9",
        "alice voted no\n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(
        text.contains("gov signal cancel 7") && !text.contains("outcome"),
        "{text}"
    );
}

#[test]
fn default_key_is_called_your_node_except_in_a_command() {
    let undecided = VoterRow {
        account: ALICE,
        power: Some(1),
        choice: None,
        delegate: None,
    };
    let text = shown_to("node", |detail| detail.row.voters = vec![undecided]);
    for part in [
        "proposer     your node, ",
        "your node has not voted",
        "--key node\n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn incomplete_count_gives_no_forecast() {
    let text = shown(|detail| (detail.row.is_tally_complete, detail.row.forecast) = (false, None));
    assert!(
        text.contains("at least 15.0 %")
            && text.contains("unknown until")
            && !text.contains("short"),
        "{text}"
    );
}

#[test]
fn untrusted_text_cannot_forge_a_field() {
    let forged = format!(
        "x\u{1b}[2J\r\n  outcome      would pass {}outcome \u{202e}",
        "y ".repeat(90)
    );
    let text = shown(|detail| {
        detail.row.title = forged.clone();
        detail.description = forged.clone();
        detail.row.changes = vec![forged.clone()];
        detail.row.reason = Some(forged.clone());
        let reviewer = BOB;
        let assessment = Assessment::Unsafe;
        detail.findings = vec![FindingRow {
            reviewer,
            assessment,
            text: forged,
            at: NOW,
            transaction: Hash::ZERO,
        }];
    });
    assert!(!text.contains(['\u{1b}', '\r', '\u{202e}']), "{text}");
    assert_eq!(
        text.lines()
            .filter(|line| line.starts_with("  outcome"))
            .count(),
        1,
        "{text}"
    );
}
