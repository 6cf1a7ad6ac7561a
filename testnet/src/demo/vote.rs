//! The demo step that passes a governance proposal and checks that it changes the mesh's behaviour.
//!
//! A testnet starts with a voting period of seconds, so that the demo is quick. If the testnet
//! keeps running, the same proposal lengthens the period, so that a person has time to type a vote.

use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::proposals::ProposalRow;
use mesh30k_api::reserve::ReserveParams;
use mesh30k_api::routes;
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind, ProposalStatus};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ProposalId, SpanMs, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::percent;
use serde::Serialize;

use super::DemoContext;

/// Example task price. The demo compares the premium on this price before and after the vote.
const QUOTED_PRICE: Uftns = Uftns(1_000_000);
/// Timeout for a proposal or vote to become final.
const FINAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Time to keep waiting after the proposal's execution time, in milliseconds.
const EXECUTED_GRACE_MS: u64 = 25_000;
/// Polling interval.
const POLL: Duration = Duration::from_millis(200);

/// The voting period and the timelock for proposals after the demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotingTimes {
    pub voting_ms: u64,
    pub timelock_ms: u64,
}

/// A proposal whose voting period is still open.
#[derive(Clone, Debug)]
pub struct OpenVote {
    proposal: ProposalId,
    from_ppm: u64,
    to_ppm: u64,
    premium_before: Uftns,
    times: Option<VotingTimes>,
}

/// The results of the vote step.
#[derive(Clone, Debug, Default, Serialize)]
pub struct VoteRun {
    /// True if the proposal passed and took effect.
    pub executed: bool,
    pub proposal: u64,
    /// The proposal's last observed status.
    pub status: String,
    /// Voting power in favour, in uFTNS.
    pub yes_uftns: u64,
    /// Total voting power, in uFTNS.
    pub total_uftns: u64,
    /// Premium quoted for a task of 1 FTNS before the vote, in uFTNS.
    pub premium_before_uftns: u64,
    /// The same quote after the vote.
    pub premium_after_uftns: u64,
    /// True if the quoted premium is lower after the vote.
    pub behaviour_changed: bool,
}

impl VoteRun {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if !self.executed {
            failures.push(format!(
                "proposal {} has status {}, expected Executed",
                self.proposal, self.status
            ));
        } else if !self.behaviour_changed {
            let before = self.premium_before_uftns;
            let after = self.premium_after_uftns;
            failures.push(format!(
                "the quoted premium did not fall: {before} uFTNS before, {after} uFTNS after"
            ));
        }
        failures
    }
}

/// Submits Alice's proposal and yes votes from Alice, Bob and the operator. Returns while voting is
/// still open. The proposal also sets `times`, if they are given.
pub fn open(stage: &DemoContext<'_>, times: Option<VotingTimes>) -> Result<OpenVote> {
    let parameters = stage.alice.client().parameters()?;
    // The change stays in effect after the demo, so use a parameter that cannot slow down or break
    // the testnet.
    let parameter = Parameter::PremiumPpm;
    let from_ppm = parameters
        .iter()
        .find(|row| row.name == parameter.name())
        .map_or(0, |row| row.value);
    let to_ppm = from_ppm / 2;
    let premium_before = premium(stage)?;

    let mut changes = vec![ParameterChange {
        parameter,
        value: to_ppm,
    }];
    if let Some(VotingTimes {
        voting_ms,
        timelock_ms,
    }) = times
    {
        changes.push(ParameterChange {
            parameter: Parameter::VotingMs,
            value: voting_ms,
        });
        changes.push(ParameterChange {
            parameter: Parameter::TimelockMs,
            value: timelock_ms,
        });
    }

    let propose = Propose::new(
        "halve the premium on task prices",
        ProposalKind::Parameter(changes),
    );
    let row = stage
        .alice
        .execute(Operation::Propose(propose), FINAL_TIMEOUT)?;
    let created = row.created.first().and_then(|text| text.parse().ok());
    let created = created.with_context(|| {
        format!(
            "transaction {} did not return a proposal id: {:?}",
            row.id, row.created
        )
    })?;
    let proposal = ProposalId(created);

    for voter in [&stage.alice, &stage.bob, &stage.operator] {
        stage.stop.check()?;
        voter.execute(
            Operation::Vote(Vote::new(proposal, Choice::Yes)),
            FINAL_TIMEOUT,
        )?;
    }
    Ok(OpenVote {
        proposal,
        from_ppm,
        to_ppm,
        premium_before,
        times,
    })
}

/// Waits until the proposal is executed and prints its effect.
pub fn close(stage: &DemoContext<'_>, vote: &OpenVote) -> Result<VoteRun> {
    let row = wait_until_settled(stage, vote.proposal)?;
    let premium_after = premium(stage)?;
    let run = VoteRun {
        executed: row.status == ProposalStatus::Executed,
        proposal: row.proposal,
        yes_uftns: row.tally.yes,
        total_uftns: row.total_power,
        premium_before_uftns: vote.premium_before.0,
        premium_after_uftns: premium_after.0,
        status: row.status.to_string(),
        behaviour_changed: premium_after < vote.premium_before,
    };

    let console = stage.console;
    console.text(&format!(
        "Alice proposed changing {} from {} to {}, which halves the premium (a surcharge on task \
         prices). Alice, Bob and the operator voted while the task ran.",
        Parameter::PremiumPpm.name(),
        vote.from_ppm,
        vote.to_ppm
    ));
    console.text(&format!(
        "Proposal {}: {}, with {} of the voting power in favour. Premium on a task of \
         {QUOTED_PRICE}: {} before, {premium_after} after.",
        run.proposal,
        run.status,
        percent(run.yes_uftns, run.total_uftns),
        vote.premium_before
    ));

    if let Some(VotingTimes {
        voting_ms,
        timelock_ms,
    }) = vote.times
        && run.executed
    {
        let voting = SpanMs(voting_ms);
        let timelock = SpanMs(timelock_ms);
        console.text(&format!(
            "The proposal also set the voting period to {voting} and the timelock to {timelock}."
        ));
    }
    Ok(run)
}

/// Polls until the proposal is settled or overdue. Returns its latest state.
fn wait_until_settled(stage: &DemoContext<'_>, proposal: ProposalId) -> Result<ProposalRow> {
    loop {
        let row = stage.alice.client().proposal(proposal)?.row;
        let deadline = row
            .executes_at
            .unwrap_or(row.voting_ends)
            .plus_ms(EXECUTED_GRACE_MS);
        if row.status.is_settled() || TimeMs(wall_ms()) > deadline {
            return Ok(row);
        }
        stage.stop.pause(POLL)?;
    }
}

/// Returns the current premium on [`QUOTED_PRICE`] for a requester who is not on the access list.
fn premium(stage: &DemoContext<'_>) -> Result<Uftns> {
    let account = stage.operator.account();
    let query = ReserveParams {
        account,
        price_uftns: QUOTED_PRICE,
        listing: None,
    };
    // Query Alice's node, because it is known to have executed the proposal.
    Ok(stage
        .alice
        .client()
        .call(routes::RESERVE.query(&query))?
        .premium_uftns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_without_effect_fails_step() {
        let good = VoteRun {
            executed: true,
            behaviour_changed: true,
            ..VoteRun::default()
        };
        assert!(good.failures().is_empty());
        let idle = VoteRun {
            behaviour_changed: false,
            ..good.clone()
        };
        assert_eq!(
            idle.failures(),
            ["the quoted premium did not fall: 0 uFTNS before, 0 uFTNS after"]
        );
        let lost = VoteRun {
            executed: false,
            status: "Defeated".into(),
            proposal: 3,
            ..good
        };
        assert_eq!(
            lost.failures(),
            ["proposal 3 has status Defeated, expected Executed"]
        );
    }
}
