//! An independent model of voting, which checks the ledger after every block.
//!
//! The ledger counts by walking down from each voter, and keeps a short history per account. The
//! model walks up from every account, and keeps every account's lowest holdings per proposal. It
//! takes only the topic of a proposal from the ledger.

use super::crowd::{Crowd, account, genesis_of, pay};
use super::{set, vote};
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, ProposalKind, ProposalStatus, RoleChange, Tally, Topic, Track,
    TreasuryPayment,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::genesis::GenesisRole;
use mesh30k_ledger::operation::{Bond, DelegateVotes, Operation, Propose, Unbond};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{ProposalId, Uftns};
use std::collections::{BTreeMap, BTreeSet};

pub const TREASURY: u64 = 1_000;
/// The longest chain of delegations that counts.
const LEVELS: usize = 8;
const PARAMETERS: [(Parameter, u64); 4] = [
    (Parameter::HoldMarginMs, 0),
    (Parameter::QuorumPpm, 200_000),
    (Parameter::VotingMs, 5_000),
    (Parameter::TimelockMs, 2_000),
];

/// What a proposal changes.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    Text,
    Set(Parameter, u64),
    Reviewer(usize, bool),
    Pay(usize, u64),
}

/// One block. The first number of each transaction is its sender.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Wait(u64),
    Pay(usize, usize, u64),
    Bond(usize, u64),
    Unbond(usize, u64),
    Delegate(usize, Option<usize>, Option<Topic>),
    /// The last field is the delay until the stated execution time, in ms.
    Propose(usize, Change, Option<u64>),
    /// Votes on the proposal with this index.
    Vote(usize, usize, Choice),
}

struct Ballot {
    change: Change,
    topic: Topic,
    is_constitutional: bool,
    quorum_ppm: u64,
    voting_ms: u64,
    timelock_ms: u64,
    not_before: u64,
    total: u64,
    lowest: Vec<u64>,
    /// Each voter's choice, and whether it held a role when it first voted.
    votes: BTreeMap<usize, (Choice, bool)>,
    /// The time of the interim count, until it is taken.
    interim_at: Option<u64>,
    /// Whether the proposal was passing at the interim count.
    interim: Option<bool>,
    ends: u64,
    executes_at: u64,
    status: ProposalStatus,
}

pub struct Model {
    pub crowd: Crowd,
    /// Balance plus stake.
    pub holdings: Vec<u64>,
    reviewers: BTreeSet<usize>,
    treasury: u64,
    parameters: BTreeMap<Parameter, u64>,
    delegates: BTreeMap<(usize, Topic), usize>,
    ballots: Vec<Ballot>,
    /// The cases that the run has reached.
    pub reached: BTreeSet<&'static str>,
}

impl Change {
    fn kind(self) -> ProposalKind {
        match self {
            Self::Text => ProposalKind::Text,
            Self::Set(parameter, value) => set(&[(parameter, value)]),
            Self::Reviewer(n, appointed) => ProposalKind::Role(RoleChange {
                role: ElectedRole::Reviewer,
                account: account(n),
                appointed,
            }),
            Self::Pay(n, amount) => ProposalKind::Treasury(TreasuryPayment {
                to: account(n),
                amount: Uftns(amount),
                stream: None,
            }),
        }
    }
}

impl Model {
    pub fn new(balances: &[u64], reviewers: BTreeSet<usize>) -> Self {
        let mut genesis = genesis_of(balances);
        genesis.roles = reviewers
            .iter()
            .map(|n| GenesisRole {
                role: ElectedRole::Reviewer,
                account: account(*n),
            })
            .collect();
        genesis.pools.treasury = Uftns(TREASURY);
        genesis.parameters.extend(PARAMETERS);
        genesis.parameters.extend([
            (Parameter::UnbondingMs, 3_000),
            (Parameter::MaxConsecutiveTerms, 100),
        ]);
        Self {
            crowd: Crowd::of(genesis),
            holdings: balances.to_vec(),
            reviewers,
            treasury: TREASURY,
            parameters: PARAMETERS.into(),
            delegates: BTreeMap::new(),
            ballots: Vec::new(),
            reached: BTreeSet::new(),
        }
    }

    pub fn proposals(&self) -> usize {
        self.ballots.len()
    }

    /// Executes one block on the ledger and in the model, and compares them.
    pub fn step(&mut self, step: Step) {
        let after_ms = if let Step::Wait(ms) = step { ms } else { 1 };
        let now = self.crowd.world.now().0 + after_ms;
        let sent = self
            .operation(step)
            .map(|(from, op)| self.crowd.transaction(from, 0, op));
        let applied = self.crowd.block(after_ms, sent.into_iter().collect());
        self.run_due(now);
        if let Some(outcome) = applied.outcomes.first() {
            if let Some(expected) = self.must_accept(step, now) {
                assert_eq!(outcome.is_executed(), expected, "{step:?}: {outcome}");
            }
            if outcome.is_executed() {
                self.apply(step, now);
            }
        }
        for ballot in &mut self.ballots {
            for (lowest, held) in ballot.lowest.iter_mut().zip(&self.holdings) {
                *lowest = (*lowest).min(*held);
            }
        }
        self.compare();
    }

    /// Runs until every proposal is settled.
    pub fn finish(&mut self) {
        while self
            .ballots
            .iter()
            .any(|b| matches!(b.status, ProposalStatus::Active | ProposalStatus::Queued))
        {
            self.step(Step::Wait(10_000));
        }
    }

    fn operation(&self, step: Step) -> Option<(usize, Operation)> {
        let role = StakeRole::Reviewer;
        Some(match step {
            Step::Wait(_) => return None,
            Step::Pay(from, to, amount) => (from, pay(to, amount)),
            Step::Bond(from, amount) => (
                from,
                Operation::Bond(Bond {
                    role,
                    amount: Uftns(amount),
                }),
            ),
            Step::Unbond(from, amount) => (
                from,
                Operation::Unbond(Unbond {
                    role,
                    amount: Uftns(amount),
                }),
            ),
            Step::Delegate(from, to, topic) => (
                from,
                Operation::DelegateVotes(DelegateVotes {
                    to: to.map(account),
                    topic,
                }),
            ),
            Step::Propose(from, change, delay_ms) => {
                let not_before = delay_ms.map(|ms| self.crowd.world.now().plus_ms(ms));
                (
                    from,
                    Operation::Propose(Propose {
                        not_before,
                        ..Propose::new("a proposal", change.kind())
                    }),
                )
            }
            Step::Vote(from, index, choice) => (from, vote(ProposalId(index as u64 + 1), choice)),
        })
    }

    /// Returns whether the ledger must accept or refuse a transaction, or `None` if the voting
    /// rules do not say.
    fn must_accept(&mut self, step: Step, now: u64) -> Option<bool> {
        match step {
            Step::Vote(from, index, _) => {
                let open = self
                    .ballots
                    .get(index)
                    .filter(|b| b.status == ProposalStatus::Active && now < b.ends);
                open.map_or(Some(false), |ballot| {
                    (ballot.lowest[from] > 0).then_some(true)
                })
            }
            Step::Delegate(from, Some(to), topic) => {
                let topics = Topic::ALL
                    .iter()
                    .filter(|each| topic.is_none_or(|topic| topic == **each));
                let chains: Vec<Vec<usize>> = topics
                    .map(|topic| self.chain(to, *topic).collect())
                    .collect();
                if chains.iter().any(|chain| chain.contains(&from)) {
                    self.reached.insert("cycle refused");
                    return Some(false);
                }
                chains
                    .iter()
                    .all(|chain| chain.len() < LEVELS)
                    .then_some(true)
            }
            Step::Propose(_, change, None) => Some(self.is_possible(change)),
            _ => None,
        }
    }

    fn is_possible(&self, change: Change) -> bool {
        match change {
            Change::Reviewer(n, appointed) => self.reviewers.contains(&n) != appointed,
            Change::Pay(_, amount) => amount <= self.treasury,
            _ => true,
        }
    }

    fn apply(&mut self, step: Step, now: u64) {
        match step {
            Step::Wait(_) | Step::Bond(..) | Step::Unbond(..) => {}
            Step::Pay(from, to, amount) => {
                self.holdings[from] -= amount;
                self.holdings[to] += amount;
            }
            Step::Delegate(from, to, topic) => {
                for each in Topic::ALL
                    .iter()
                    .filter(|each| topic.is_none_or(|topic| topic == **each))
                {
                    self.delegates.remove(&(from, *each));
                    self.delegates.extend(to.map(|to| ((from, *each), to)));
                }
            }
            Step::Vote(from, index, choice) => {
                self.ballots[index]
                    .votes
                    .entry(from)
                    .or_insert((choice, self.reviewers.contains(&from)))
                    .0 = choice;
            }
            Step::Propose(_, change, delay_ms) => {
                let voting_ms = self.parameters[&Parameter::VotingMs];
                self.ballots.push(Ballot {
                    change,
                    topic: change.kind().topic(),
                    is_constitutional: match change {
                        Change::Text
                        | Change::Pay(..)
                        | Change::Set(Parameter::HoldMarginMs, _) => false,
                        Change::Set(..) | Change::Reviewer(..) => true,
                    },
                    quorum_ppm: self.parameters[&Parameter::QuorumPpm],
                    voting_ms,
                    timelock_ms: self.parameters[&Parameter::TimelockMs],
                    not_before: delay_ms.map_or(0, |ms| now - 1 + ms),
                    total: self.holdings.iter().sum(),
                    lowest: self.holdings.clone(),
                    votes: BTreeMap::new(),
                    interim_at: Some(now + voting_ms * 9 / 10),
                    interim: None,
                    ends: now + voting_ms,
                    executes_at: u64::MAX,
                    status: ProposalStatus::Active,
                });
            }
        }
    }

    /// Iterates over an account, its delegate, that account's delegate, and so on.
    fn chain(&self, from: usize, topic: Topic) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(from), move |n| {
            self.delegates.get(&(*n, topic)).copied()
        })
    }

    /// Gives each account's power to at most one choice, so delegation neither creates nor
    /// duplicates power.
    fn tally(&self, ballot: &Ballot) -> Tally {
        let mut tally = Tally {
            voters: ballot.votes.len() as u64,
            ..Tally::default()
        };
        for (n, power) in ballot.lowest.iter().enumerate() {
            let voter = self
                .chain(n, ballot.topic)
                .take(LEVELS + 1)
                .find(|n| ballot.votes.contains_key(n));
            let Some(voter) = voter else { continue };
            let (choice, has_role) = ballot.votes[&voter];
            let bonus = if voter == n && has_role && !ballot.is_constitutional {
                power / 4
            } else {
                0
            };
            match choice {
                Choice::Yes => {
                    tally.yes += power;
                    tally.yes_bonus += bonus;
                }
                Choice::No => {
                    tally.no += power;
                    tally.no_bonus += bonus;
                }
                Choice::Abstain => tally.abstain += power,
            }
        }
        tally
    }

    fn passes(&self, ballot: &Ballot) -> bool {
        let Tally {
            yes,
            no,
            abstain,
            yes_bonus,
            no_bonus,
            ..
        } = self.tally(ballot);
        let has_quorum = (yes + no + abstain) * 1_000_000 >= ballot.total * ballot.quorum_ppm;
        let has_majority = if ballot.is_constitutional {
            3 * yes >= 2 * (yes + no)
        } else {
            yes + yes_bonus > no + no_bonus
        };
        yes > 0 && has_quorum && has_majority
    }

    /// Runs the counts and executions that are due, earliest first. They precede the block's
    /// transaction.
    fn run_due(&mut self, now: u64) {
        let next = |ballot: &Ballot| match ballot.status {
            ProposalStatus::Active => ballot.ends,
            ProposalStatus::Queued => ballot.executes_at,
            _ => u64::MAX,
        };
        for index in 0..self.ballots.len() {
            if self.ballots[index]
                .interim_at
                .take_if(|at| *at <= now)
                .is_some()
            {
                self.ballots[index].interim = Some(self.passes(&self.ballots[index]));
            }
        }
        let mut due: Vec<usize> = (0..self.ballots.len())
            .filter(|index| next(&self.ballots[*index]) <= now)
            .collect();
        due.sort_by_key(|index| next(&self.ballots[*index]));
        for index in due {
            if self.ballots[index].status == ProposalStatus::Active {
                self.count(index, now);
            } else {
                self.execute(index);
            }
        }
    }

    fn count(&mut self, index: usize, now: u64) {
        let tally = self.tally(&self.ballots[index]);
        let passes = self.passes(&self.ballots[index]);
        let ballot = &mut self.ballots[index];
        if ballot.interim.take() == Some(!passes) {
            ballot.ends = now + ballot.voting_ms / 2;
            self.reached.insert("extended");
            return;
        }
        assert_eq!(
            self.crowd
                .world
                .proposal(ProposalId(index as u64 + 1))
                .tally,
            tally,
            "proposal {}",
            index + 1
        );
        ballot.status = if passes {
            ProposalStatus::Queued
        } else {
            ProposalStatus::Defeated
        };
        ballot.executes_at = (now + ballot.timelock_ms).max(ballot.not_before);
        let own: u64 = ballot.votes.keys().map(|n| ballot.lowest[*n]).sum();
        let cases = [
            ("defeated", !passes),
            ("bonus", tally.yes_bonus > 0),
            (
                "delegated power",
                tally.yes + tally.no + tally.abstain > own,
            ),
            (
                "stated time",
                passes && ballot.executes_at == ballot.not_before,
            ),
            (
                "rules changed",
                ballot.quorum_ppm != self.parameters[&Parameter::QuorumPpm],
            ),
        ];
        self.reached
            .extend(cases.iter().filter(|case| case.1).map(|case| case.0));
    }

    fn execute(&mut self, index: usize) {
        let change = self.ballots[index].change;
        if !self.is_possible(change) {
            self.ballots[index].status = ProposalStatus::Failed;
            self.reached.insert("failed");
            return;
        }
        self.ballots[index].status = ProposalStatus::Executed;
        self.reached.insert("executed");
        match change {
            Change::Text => {}
            Change::Set(parameter, value) => self.parameters.extend([(parameter, value)]),
            Change::Reviewer(n, true) => self.reviewers.extend([n]),
            Change::Reviewer(n, false) => self.reviewers.retain(|other| *other != n),
            Change::Pay(n, amount) => {
                self.treasury -= amount;
                self.holdings[n] += amount;
            }
        }
    }

    /// Compares everything that a proposal can change. An early execution or a partial one shows as
    /// a difference.
    fn compare(&self) {
        let state = &self.crowd.world.state;
        for (id, ballot) in (1..).map(ProposalId).zip(&self.ballots) {
            let proposal = self.crowd.world.proposal(id);
            assert_eq!(
                (proposal.status, proposal.voting_ends.0),
                (ballot.status, ballot.ends),
                "{proposal:?}"
            );
            assert_eq!(
                proposal.track == Track::Constitutional,
                ballot.is_constitutional,
                "{proposal:?}"
            );
            assert_eq!(proposal.total_power, ballot.total, "{proposal:?}");
            if ballot.status == ProposalStatus::Active {
                assert_eq!(
                    query::tally(state, &proposal, 1_000).unwrap(),
                    (self.tally(ballot), true),
                    "{proposal:?}"
                );
            }
        }
        for (n, held) in self.holdings.iter().enumerate() {
            let found = query::account(state, &account(n)).unwrap().unwrap();
            assert_eq!(
                found.balance.0 + found.stake.0,
                *held,
                "holdings of account {n}"
            );
        }
        let terms = query::terms(state, ElectedRole::Reviewer)
            .unwrap()
            .into_iter();
        let reviewers = terms
            .filter(|(_, term)| term.is_running(self.crowd.world.now()))
            .map(|(holder, _)| holder);
        assert_eq!(
            reviewers.collect::<BTreeSet<_>>(),
            self.reviewers.iter().copied().map(account).collect()
        );
        assert_eq!(query::totals(state).unwrap().treasury.0, self.treasury);
        for (parameter, value) in &self.parameters {
            assert_eq!(
                query::parameter(state, *parameter).unwrap(),
                *value,
                "{parameter}"
            );
        }
    }
}
