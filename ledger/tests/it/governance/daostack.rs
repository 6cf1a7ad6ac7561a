//! Replays real DAO votes. `ledger/tests/data/README.md` describes the data.
//!
//! Each proposal gets its own ledger, with one account per voter and one for the reputation that
//! did not vote. The proposal runs once on each track.

use super::crowd::{Crowd, account, genesis_of};
use super::vote;
use flate2::read::GzDecoder;
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, Proposal, ProposalKind, ProposalStatus, RoleChange, Track,
};
use mesh30k_ledger::parameters::Parameter;
use std::collections::BTreeMap;

/// Raw units per uFTNS. The largest DAO then holds 4.8 x 10^18 uFTNS, a quarter of the range of a
/// `u64`.
const RAW_PER_UFTNS: u128 = 1_000_000;

struct Row<'a> {
    id: &'a str,
    decided_by: &'a str,
    has_passed: bool,
    /// DAOstack has no quorum for a boosted proposal, so it gets the ledger's lowest.
    quorum_pct: u128,
    yes: u128,
    no: u128,
    total: u128,
    votes: Vec<(Choice, u128)>,
}

impl<'a> Row<'a> {
    fn parse(line: &'a str) -> Self {
        let fields: Vec<&str> = line.split(',').collect();
        let number = |at: usize| fields[at].parse::<u128>().unwrap();
        let vote = |text: &str| {
            (
                if text.starts_with('+') {
                    Choice::Yes
                } else {
                    Choice::No
                },
                text[1..].parse().unwrap(),
            )
        };
        Self {
            id: fields[0],
            decided_by: fields[1],
            has_passed: fields[2] == "Pass",
            quorum_pct: if fields[1] == "BoostedTimeOut" {
                1
            } else {
                number(3)
            },
            yes: number(4),
            no: number(5),
            total: number(6),
            votes: fields[7].split_whitespace().map(vote).collect(),
        }
    }

    const fn has_quorum(&self) -> bool {
        self.yes + self.no > 0 && 100 * (self.yes + self.no) >= self.quorum_pct * self.total
    }

    /// Returns whether DAOstack's rule and the ordinary track must give the same outcome.
    fn rules_agree(&self) -> bool {
        match self.decided_by {
            "None" => false,
            "BoostedTimeOut" => self.has_quorum(),
            // DAOstack needs the quorum on one side. The ledger adds both sides.
            "QueueTimeOut" => !self.has_quorum(),
            _ => true,
        }
    }

    fn replay(&self) -> [Proposal; 2] {
        let mut balances: Vec<u64> = self.votes.iter().map(|(_, raw)| scaled(*raw)).collect();
        balances.push(scaled(self.total) - balances.iter().sum::<u64>());
        let mut genesis = genesis_of(&balances);
        genesis
            .parameters
            .set(Parameter::QuorumPpm, self.quorum_pct as u64 * 10_000);
        let mut crowd = Crowd::of(genesis);
        let role = RoleChange {
            role: ElectedRole::Oracle,
            account: account(0),
            appointed: true,
        };
        let ids = [ProposalKind::Text, ProposalKind::Role(role)].map(|kind| crowd.open(0, kind));
        for id in ids {
            let voters = self
                .votes
                .iter()
                .enumerate()
                .filter(|(n, _)| balances[*n] > 0);
            crowd.all(voters.map(|(n, (choice, _))| (n, vote(id, *choice))));
        }
        ids.map(|id| crowd.end_vote(id))
    }
}

fn scaled(raw: u128) -> u64 {
    u64::try_from(raw / RAW_PER_UFTNS).unwrap()
}

#[test]
#[allow(clippy::print_stdout, reason = "reports the counts with --nocapture")]
fn tallies_match_raw_values_and_recorded_outcomes() {
    let text = std::io::read_to_string(GzDecoder::new(
        &include_bytes!("../../data/daostack.csv.gz")[..],
    ))
    .unwrap();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut count = |name, added: usize| *counts.entry(name).or_default() += added;
    for row in text.lines().skip(1).map(Row::parse) {
        let [ordinary, constitutional] = row.replay();
        assert_eq!(
            (ordinary.track, constitutional.track),
            (Track::Ordinary, Track::Constitutional)
        );
        for proposal in [&ordinary, &constitutional] {
            assert_eq!(
                proposal.total_power,
                scaled(row.total),
                "proposal {}",
                row.id
            );
            for (choice, found, recorded) in [
                (Choice::Yes, proposal.tally.yes, row.yes),
                (Choice::No, proposal.tally.no, row.no),
            ] {
                // The tally is the recorded sum, less exactly what each voter holds below one
                // uFTNS.
                let side = row.votes.iter().filter(|vote| vote.0 == choice);
                let remainders: u128 = side.map(|(_, raw)| raw % RAW_PER_UFTNS).sum();
                assert_eq!(
                    u128::from(found) * RAW_PER_UFTNS + remainders,
                    recorded,
                    "proposal {}",
                    row.id
                );
            }
        }
        let passed = [&ordinary, &constitutional]
            .map(|proposal| proposal.status != ProposalStatus::Defeated);
        let expected = [row.yes > row.no, 3 * row.yes >= 2 * (row.yes + row.no)]
            .map(|won| won && row.has_quorum());
        assert_eq!(passed, expected, "proposal {}", row.id);
        if row.rules_agree() {
            assert_eq!(
                passed[0], row.has_passed,
                "recorded outcome of proposal {}",
                row.id
            );
        }
        count("proposals", 1);
        count("votes", row.votes.len());
        count("recorded outcomes compared", row.rules_agree().into());
        count("passed as ordinary", passed[0].into());
        count("passed as constitutional", passed[1].into());
    }
    println!("{counts:#?}");
    assert_eq!(
        [
            counts["proposals"],
            counts["votes"],
            counts["recorded outcomes compared"]
        ],
        [1_485, 3_356, 1_367]
    );
}
