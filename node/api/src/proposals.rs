//! `/v1/proposals`: governance proposals, their votes, and simulations.
//!
//! Voting power counts uFTNS on a public network, and members in a private mesh. Titles,
//! descriptions, reasons and findings are untrusted text.

use mesh30k_ledger::features::governance::{
    Assessment, Choice, ProposalKind, ProposalStatus, Rules, Tally, Topic, Track,
};
use mesh30k_ledger::types::{AccountId, NetworkKind, TimeMs, TxId, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Number of proposals on a page if the request has no `limit`.
pub const PAGE_DEFAULT: usize = 20;
/// Maximum number of proposals on a page.
pub const PAGE_MAX: usize = 200;
/// Maximum number of accounts in a `voters` parameter.
pub const VOTERS_MAX: usize = 8;
/// Maximum number of rows of `GET /v1/proposals/{id}/votes`.
pub const VOTES_MAX: usize = 20_000;

/// Describes the majority that a track requires.
pub const fn threshold(track: Track) -> &'static str {
    match track {
        Track::Ordinary | Track::Emergency => "more yes than no",
        Track::Constitutional => "at least twice as much yes as no",
    }
}

/// Returns the word for a status that the CLI and the dashboard show.
pub const fn status_word(status: ProposalStatus) -> &'static str {
    match status {
        ProposalStatus::Active => "open",
        ProposalStatus::Queued => "passed",
        ProposalStatus::Canary => "on trial",
        ProposalStatus::Executed => "in effect",
        ProposalStatus::Defeated => "rejected",
        ProposalStatus::Withdrawn => "withdrawn",
        ProposalStatus::Canceled => "cancelled",
        ProposalStatus::Failed => "failed",
        ProposalStatus::RolledBack => "rolled back",
    }
}

/// Returns the status for which [`status_word`] returns `word`.
pub fn status_of_word(word: &str) -> Option<ProposalStatus> {
    [
        ProposalStatus::Active,
        ProposalStatus::Queued,
        ProposalStatus::Canary,
        ProposalStatus::Executed,
        ProposalStatus::Defeated,
        ProposalStatus::Withdrawn,
        ProposalStatus::Canceled,
        ProposalStatus::Failed,
        ProposalStatus::RolledBack,
    ]
    .into_iter()
    .find(|status| status_word(*status) == word)
}

/// Formats accounts as the value of a `voters` parameter.
pub fn voter_list(accounts: &[AccountId]) -> String {
    accounts
        .iter()
        .map(AccountId::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Query of `GET /v1/proposals`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ProposalsQuery {
    /// Lists only proposals with a lower number.
    pub before: Option<u64>,
    /// Maximum number of rows: 1 to 200, by default 20.
    pub limit: Option<usize>,
    /// Lists only unsettled proposals, best supported first. Otherwise all proposals are listed,
    /// newest first.
    pub unsettled: bool,
    /// Number of rows to skip. Applies only with `unsettled` or `needs_vote`.
    pub offset: usize,
    /// Up to 8 accounts, separated by commas. Each row then says how their power votes.
    pub voters: Option<String>,
    /// Like `unsettled`, but lists only open proposals on which one of the `voters` has power and
    /// has not voted.
    pub needs_vote: bool,
}

/// Query of `GET /v1/proposals/{id}`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ProposalQuery {
    /// Up to 8 accounts, separated by commas. The response then says how their power votes.
    pub voters: Option<String>,
}

/// Query of `GET /v1/proposals/{id}/votes`. The rows are sorted by account.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VotesQuery {
    /// Lists only the votes of later accounts. Pass the last account of the previous page.
    pub after: Option<AccountId>,
    /// Maximum number of rows: 1 to 20,000, and at most 200 on a gateway. By default the maximum.
    pub limit: Option<usize>,
}

/// Response of `GET /v1/proposals`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProposalPage {
    pub proposals: Vec<ProposalRow>,
    /// Number of proposals after this page. With `needs_vote` and over 1,000 open proposals, it is
    /// an upper bound.
    pub more: u64,
}

/// A proposal and the state of its vote.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalRow {
    /// Proposal number.
    pub proposal: u64,
    pub status: ProposalStatus,
    /// The status in the words of the CLI, the dashboard and the event log, such as `in effect`.
    #[serde(default)]
    pub state: String,
    /// One-line title.
    pub title: String,
    /// The account that opened the proposal. Absent for an election that the ledger opened.
    pub proposer: Option<AccountId>,
    /// The track, which sets the majority that the proposal needs.
    pub track: Track,
    /// The topic, which selects the delegations that apply.
    pub topic: Topic,
    /// The proposed changes, one sentence each.
    pub changes: Vec<String>,
    /// The votes, including delegated power. Provisional while the proposal is active.
    pub tally: Tally,
    /// False if the node stopped counting at its work limit. The tally is then a lower bound.
    pub is_tally_complete: bool,
    /// All voting power when the proposal opened.
    pub total_power: u64,
    /// Voting power that must vote yes, no or abstain for the result to count.
    pub quorum: u64,
    /// Whether each member has one vote, as in a private mesh. If so, voting power counts votes
    /// instead of uFTNS.
    pub has_equal_votes: bool,
    /// Block time at which voting ends.
    pub voting_ends: TimeMs,
    /// Whether a late swing has extended the vote. That happens at most once.
    pub is_extended: bool,
    /// Block time of execution. While the proposal is active, the earliest such time. Absent if it
    /// did not pass.
    pub executes_at: Option<TimeMs>,
    /// The outcome if voting ended now. Present only while the proposal is active and the tally is
    /// complete.
    pub forecast: Option<Forecast>,
    /// Human-readable reason why the proposal did not take effect.
    pub reason: Option<String>,
    /// How the power of each account in the request's `voters` votes.
    #[serde(default)]
    pub voters: Vec<VoterRow>,
}

impl ProposalRow {
    /// Formats an amount of voting power in this proposal's unit.
    pub fn format_power(&self, power: u64) -> String {
        if self.has_equal_votes {
            NetworkKind::Private
        } else {
            NetworkKind::Public
        }
        .format_weight(power)
    }
}

/// The outcome of an active proposal if voting ended now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    pub passes: bool,
    /// Human-readable reason why the proposal would be defeated.
    pub reason: Option<String>,
}

/// How one account's power votes on a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VoterRow {
    pub account: AccountId,
    /// The account's own voting power. Absent once voting has ended.
    pub power: Option<u64>,
    /// The choice that the power counts for. Absent if neither the account nor a delegate has
    /// voted.
    pub choice: Option<Choice>,
    /// The delegate whose vote applies. Absent if the account voted, or if no vote applies.
    pub delegate: Option<AccountId>,
}

/// Response of `GET /v1/proposals/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalDetail {
    #[serde(flatten)]
    pub row: ProposalRow,
    /// The proposer's explanation. It may have several lines.
    pub description: String,
    /// The proposed change, in the form that a `propose` operation takes.
    pub kind: ProposalKind,
    /// The voting rules, fixed when the proposal opened.
    pub rules: Rules,
    /// The proposer's deposit.
    pub deposit_uftns: Uftns,
    /// Block time at which the proposal opened.
    pub opened_at: TimeMs,
    /// The earliest execution time that the proposer stated.
    pub not_before: Option<TimeMs>,
    /// Findings that reviewers attached.
    pub findings: Vec<FindingRow>,
    /// The guardians' signals. Absent if guardians can neither enact nor cancel the proposal now.
    pub guardians: Option<GuardianSignals>,
    /// Numbers of up to 20 other unsettled proposals that change the same thing, best supported
    /// first.
    pub conflicts: Vec<u64>,
    /// The change that restores the previous values. Present after execution, if the proposal can
    /// be reverted.
    pub undo: Option<ProposalKind>,
}

/// A reviewer's finding.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FindingRow {
    pub reviewer: AccountId,
    pub assessment: Assessment,
    pub text: String,
    /// Block time at which the finding was attached.
    pub at: TimeMs,
    /// The transaction that carries the reviewer's signature.
    pub transaction: TxId,
}

/// The guardians' signals to enact an active proposal, or to cancel a queued one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuardianSignals {
    /// The current guardians that have signalled.
    pub signalled: Vec<AccountId>,
    /// Number of signals required: two thirds of the current guardians.
    pub needed: usize,
}

/// One row of `GET /v1/proposals/{id}/votes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BallotRow {
    pub account: AccountId,
    pub choice: Choice,
    /// The account's own voting power, without delegated power or bonus. Absent once voting has
    /// ended.
    pub power: Option<u64>,
    /// Once voting has ended, the account's own power when it last voted. Tokens that it spent
    /// before the count did not count. Absent if the node does not find the vote's block.
    #[serde(default)]
    pub power_at_vote: Option<u64>,
    /// Bonus on the account's own power, in ppm. It does not apply on the constitutional track.
    pub bonus_ppm: u64,
    /// The voter's explanation. It may be empty.
    pub reason: String,
}

/// Request of `POST /v1/proposals/simulate`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SimulateProposal {
    pub kind: ProposalKind,
}

/// Response of `POST /v1/proposals/simulate`: what a proposal would do if it were executed now.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum ProposalSimulation {
    /// The ledger would execute the proposal.
    Succeeds(ProposalEffects),
    /// The ledger would refuse the proposal.
    Fails {
        /// The stable error code.
        code: String,
        /// Human-readable reason.
        reason: String,
    },
}

/// The effects of a proposal, and the rules under which it would open now.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalEffects {
    pub track: Track,
    /// What would change, one sentence each.
    pub changes: Vec<String>,
    /// Consequences that voters should know, one sentence each.
    pub warnings: Vec<String>,
    pub rules: Rules,
    /// True if voting ends as soon as the result is certain.
    pub ends_early: bool,
    /// The account of an operator or a validator that holds so much of the voting power that all
    /// others together cannot reach the quorum.
    pub deciding_voter: Option<AccountId>,
    /// The deposit that the proposer would pay.
    pub deposit_uftns: Uftns,
    /// Numbers of up to 20 unsettled proposals that change the same thing, best supported first.
    pub conflicts: Vec<u64>,
}
