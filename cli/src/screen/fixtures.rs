//! A proposal and its voters, for the rendering tests.

use mesh30k_api::proposals::{Forecast, ProposalRow, VoterRow};
use mesh30k_ledger::features::governance::{Choice, ProposalStatus, Tally, Topic, Track};
use mesh30k_ledger::types::{AccountId, TimeMs};

/// 2027-01-15 08:00 UTC.
pub(crate) const NOW: TimeMs = TimeMs(1_800_000_000_000);
pub(crate) const ALICE: AccountId = AccountId([1; 20]);
pub(crate) const BOB: AccountId = AccountId([2; 20]);

pub(crate) fn name(account: &AccountId) -> String {
    if *account == ALICE { "alice" } else { "bob" }.to_owned()
}

/// Returns a proposal on which Bob has voted yes, also as Alice's delegate. It lacks a quorum.
pub(crate) fn active_proposal() -> ProposalRow {
    let alice = VoterRow {
        account: ALICE,
        power: Some(10_000_000),
        choice: Some(Choice::Yes),
        delegate: Some(BOB),
    };
    ProposalRow {
        proposal: 7,
        status: ProposalStatus::Active,
        state: "open".into(),
        title: "pay bob".into(),
        proposer: Some(ALICE),
        track: Track::Ordinary,
        topic: Topic::Economy,
        changes: vec!["5 FTNS to bob".into()],
        tally: Tally {
            voters: 1,
            yes: 15_000_000,
            ..Tally::default()
        },
        is_tally_complete: true,
        total_power: 100_000_000,
        quorum: 20_000_000,
        has_equal_votes: false,
        voting_ends: NOW.plus_ms(60_000),
        is_extended: false,
        executes_at: Some(NOW.plus_ms(90_000)),
        forecast: Some(Forecast {
            passes: false,
            reason: Some("turnout was below the quorum".into()),
        }),
        reason: None,
        voters: vec![alice],
    }
}
