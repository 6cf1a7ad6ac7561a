//! The first year of a test network, with the genesis of `mesh30k network launch`.
//!
//! Volunteers come and go, pay, host and vote, while an attacker drains the faucet and buys state.
//! `docs/concepts/economy-replay.md` lists the assumptions.

use std::collections::BTreeMap;

use mesh30k_home::config::{NetworkFile, NetworkFileError, founding};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReport};
use mesh30k_ledger::features::faucet;
use mesh30k_ledger::features::governance::{
    Choice, ElectedRole, ParameterChange, ProposalKind, ProposalStatus, RoleChange,
};
use mesh30k_ledger::features::topology::REPUTATION_DAYS;
use mesh30k_ledger::operation::{
    BatchTransfer, ClaimFaucet, Effect, EscrowOpen, EscrowRelease, MAX_TRANSFERS, Operation,
    Propose, RotateKey, Transfer, TransferItem, Vote,
};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::smt::is_page;
use mesh30k_ledger::state::{ChangeSet, StateRead};
use mesh30k_ledger::state_fee::{ACCOUNT_BYTES, SURCHARGE_MAX_UFTNS, yearly_growth_bytes_max};
use mesh30k_ledger::state_receipt::{OPERATORS_KEY, StateReceipt};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AccountId, Capabilities, EscrowId, Hash, PERIOD_MS, Purpose, TimeMs, Uftns,
};
use mesh30k_ledger::{invariants, query};
use mesh30k_membership::duties::KEY_LIFETIME_MS;
use mesh30k_membership_core::health::Mode;

use super::history::History;
use super::mesh::{Mesh, WINDOW_MS};
use super::network::{Host, Network};
use super::{START, Sessions, TRACE_HOURS, founding_validator, tor_trace};
use crate::replay::chain::Signer;
use crate::replay::data::HOUR_MS;

/// The replay runs for 53 weeks, so that it passes the end of the first terms.
const DAYS: u64 = 371;
const VOLUNTEERS: usize = 200;
/// The most agents that `mesh30k join` gives a node by default.
const AGENTS: usize = 4;
/// The attacker's nodes, which are enough to use up the faucet's daily cap.
const SYBILS: usize = 250;
/// The day on which the attacker floods the state.
const FLOOD_DAY: u64 = 350;
/// The most that a year of faucet money may add to the state.
const STATE_BYTES_MAX: u64 = 10 << 30;
const TASK_PRICE: Uftns = Uftns(1_000);
const PAYMENT: Uftns = Uftns::ftns(1);
/// A volunteer with a lower balance claims from the faucet.
const LOW_BALANCE: Uftns = Uftns::ftns(2);

#[derive(Debug, Default)]
struct Figures {
    /// Maps each failure to its number of occurrences and its first hour.
    failures: BTreeMap<String, (u64, u64)>,
    hours_in_mode: BTreeMap<Option<Mode>, u64>,
    tasks_paid: u64,
    key_rotations: u64,
    proposals: u64,
    proposals_executed: u64,
    votes: u64,
    elections: u64,
    quarters: u64,
    dividends_paid: u64,
    /// The growth of the keys and values in the state, without the Merkle trees.
    state_bytes: u64,
    /// What the attacker has claimed from the faucet.
    attacker_income_uftns: u64,
    /// What the flood has cost, and how many bytes it has added.
    flood_uftns: u64,
    flood_bytes: u64,
    /// The lowest and the highest sum of the fees of one task.
    task_fees_uftns: Option<(u64, u64)>,
}

struct Year {
    network: Network,
    mesh: Mesh,
    history: History,
    founder: Signer,
    /// The published edition.
    file: NetworkFile,
    /// The time at which each volunteer created its keys.
    keys_made_at: BTreeMap<usize, TimeMs>,
    claims_today: u64,
    first_escrow: Option<EscrowId>,
    figures: Figures,
}

/// Returns the sessions of the volunteers: an even sample of the relays that come and go, repeated.
/// No relay is offline for 30 days in the trace, so every fifth volunteer also misses two
/// repetitions.
fn volunteers() -> Vec<Sessions> {
    let mut relays = tor_trace();
    relays.retain(|sessions| sessions[0] != (0..TRACE_HOURS));
    let repeat = |(index, sessions): (usize, &Sessions)| -> Sessions {
        let pause = 1 + index as u64 / 5 % 9;
        let is_paused = |round: &u64| index.is_multiple_of(5) && (pause..pause + 2).contains(round);
        let rounds = (0..(DAYS * 24).div_ceil(TRACE_HOURS)).filter(|round| !is_paused(round));
        let offsets = rounds.map(|round| round * TRACE_HOURS);
        offsets
            .flat_map(|offset| {
                sessions
                    .iter()
                    .map(move |it| it.start + offset..it.end + offset)
            })
            .collect()
    };
    relays
        .iter()
        .step_by(relays.len() / VOLUNTEERS)
        .take(VOLUNTEERS)
        .enumerate()
        .map(repeat)
        .collect()
}

impl Year {
    fn launch() -> Self {
        let founder = Signer::new("founder");
        let chain = "harbour-testnet".parse().unwrap();
        let description =
            founding::test_network(chain, START, &[], founding_validator(&founder)).unwrap();
        let mut file = NetworkFile::new(description).unwrap();
        file.sign(&founder.key).unwrap();
        let always = 0..u64::MAX;
        let sybils = std::iter::repeat_n((vec![always], 0), SYBILS);
        let hosts = volunteers()
            .into_iter()
            .map(|sessions| (sessions, AGENTS))
            .chain(sybils);
        let hosts = hosts
            .enumerate()
            .map(|(index, (sessions, agents))| Host::new(index, sessions, agents))
            .collect();
        let network = Network::new(file.genesis(), vec![founder.clone()], hosts);
        Self {
            mesh: Mesh::new(&network),
            history: History::new(file.genesis(), founder.key.clone()),
            network,
            founder,
            file,
            keys_made_at: BTreeMap::new(),
            claims_today: 0,
            first_escrow: None,
            figures: Figures::default(),
        }
    }

    fn run_hour(&mut self, hour: u64) {
        self.network.begin_hour(hour);
        self.network.report_lost_sectors();
        self.follow_blocks();
        self.mesh.observe(&self.network);
        *self
            .figures
            .hours_in_mode
            .entry(self.mesh.health.mode)
            .or_default() += 1;
        let is_online = |index: &usize| self.network.hosts[*index].last_online_hour == Some(hour);
        let online: Vec<usize> = (0..VOLUNTEERS).filter(is_online).collect();
        for &index in &online {
            self.claim_and_rotate_keys(index);
        }
        let requester = online[hour as usize % online.len()];
        let to = self.network.hosts[hour as usize % VOLUNTEERS].signer.id;
        if to != self.network.hosts[requester].signer.id {
            self.submit(
                requester,
                Operation::Transfer(Transfer {
                    to,
                    amount: PAYMENT,
                    memo: String::new(),
                }),
            );
        }
        self.commit(WINDOW_MS);
        self.run_task(requester);
        // Without a task, no block has included the payment.
        if !self.network.chain.pending.is_empty() {
            self.commit(WINDOW_MS);
        }
        if let Some(kind) = self.agenda() {
            self.hold_vote(kind, &online);
        }
        self.network.attest(|_, sector| self.mesh.away(sector.id));
        if hour % 24 == 23 {
            self.drain_faucet();
            self.history.prune();
        }
        if hour == FLOOD_DAY * 24 {
            self.flood_state();
        }
        self.follow_blocks();
        self.renew_network_file();
    }

    fn fail(&mut self, failure: String) {
        self.figures
            .failures
            .entry(failure)
            .or_insert((0, self.network.hour))
            .0 += 1;
    }

    fn submit(&mut self, host: usize, op: Operation) -> Hash {
        self.network
            .chain
            .submit(&self.network.hosts[host].signer, op)
            .unwrap()
    }

    /// Executes the submitted transactions, and returns the effects of those that succeed.
    fn commit(&mut self, after_ms: u64) -> Vec<Effect> {
        let names: Vec<_> = self
            .network
            .chain
            .pending
            .iter()
            .map(|signed| signed.tx.op.name())
            .collect();
        let mut effects = Vec::new();
        for (name, outcome) in names.into_iter().zip(self.network.run(after_ms)) {
            match outcome {
                Outcome::Executed { effect, .. } => effects.push(effect),
                Outcome::Rejected { rejection, .. } => {
                    self.fail(format!("{name}: {}", rejection.code()))
                }
            }
        }
        effects
    }

    /// Passes the new blocks to the mesh and the store, and counts their events.
    fn follow_blocks(&mut self) {
        for (block, execution) in std::mem::take(&mut self.network.blocks) {
            for event in &execution.due {
                match event {
                    DueEvent::Proposal {
                        status: ProposalStatus::Active,
                        ..
                    } => self.figures.elections += 1,
                    DueEvent::Proposal {
                        status: ProposalStatus::Executed,
                        ..
                    } => self.figures.proposals_executed += 1,
                    DueEvent::QuarterEnded { .. } => self.figures.quarters += 1,
                    DueEvent::DividendPaid { .. } => self.figures.dividends_paid += 1,
                    DueEvent::Failed { rejection, .. } => {
                        self.fail(format!("scheduled action: {}", rejection.code()))
                    }
                    _ => {}
                }
            }
            self.count_state(&execution.changes);
            self.mesh.follow(&execution.changes);
            self.history.commit(block, execution);
        }
    }

    /// Call it before the store has the changes.
    fn count_state(&mut self, changes: &ChangeSet) {
        for (key, value) in changes.iter().filter(|(key, _)| !is_page(key)) {
            let bytes =
                |value: Option<&Vec<u8>>| value.map_or(0, |value| (key.len() + value.len()) as u64);
            let before = self.history.store.get(key).unwrap();
            self.figures.state_bytes = (self.figures.state_bytes + bytes(value.as_ref()))
                .saturating_sub(bytes(before.as_ref()));
        }
    }

    fn claim_and_rotate_keys(&mut self, index: usize) {
        if self.network.balance(&self.network.hosts[index].signer.id) < LOW_BALANCE {
            self.submit(index, Operation::ClaimFaucet(ClaimFaucet {}));
            self.claims_today += 1;
        }
        let now = self.network.now();
        if now.since_ms(*self.keys_made_at.entry(index).or_insert(now)) < KEY_LIFETIME_MS {
            return;
        }
        self.keys_made_at.insert(index, now);
        self.figures.key_rotations += 1;
        let host = &mut self.network.hosts[index];
        host.host_key = Signer::new(&format!("keys of {index} at {}", now.0)).key;
        let key = host.host_key.public();
        let agents = self.mesh.roster.hosted_by(host.node.unwrap());
        let rotations: Vec<_> = agents
            .map(|agent| RotateKey::Agent {
                agent: agent.id,
                key,
            })
            .collect();
        for rotation in rotations.into_iter().chain([RotateKey::Host(key)]) {
            self.submit(index, Operation::RotateKey(rotation));
        }
    }

    /// Places a task on another volunteer, and pays for it.
    fn run_task(&mut self, requester: usize) {
        let agent = match self.mesh.place(self.network.hosts[requester].node.unwrap()) {
            Ok(agent) if self.network.is_online(agent.host) => agent,
            Ok(_) => return self.fail("task placed on an absent host".to_owned()),
            Err(error) => return self.fail(format!("task refused: {error}")),
        };
        let task = Hash::of(&self.network.hour.to_le_bytes());
        let account = self.network.hosts[requester].signer.id;
        let open = EscrowOpen {
            task,
            module: Hash::ZERO,
            capability: Capabilities::COMPUTE,
            parts: 1,
            amount_per_part: TASK_PRICE,
            reserve_per_part: query::needed_reserve(
                &self.network.chain.state,
                &account,
                TASK_PRICE,
                None,
            )
            .unwrap()
            .total(),
            release_deadline: self.network.now().plus_ms(HOUR_MS),
            mandate: None,
            listing: None,
            purpose: Purpose::default(),
        };
        let escrow = self.submit(requester, Operation::EscrowOpen(open));
        self.first_escrow.get_or_insert(escrow);
        let report = TaskReport {
            task,
            part: 0,
            module: Hash::ZERO,
            input: Hash::ZERO,
            output: Hash::ZERO,
            runs: 1,
            exit_code: 0,
            fuel: 1_000_000_000,
            tokens: 0,
            price: TASK_PRICE,
            wall_us: 300_000,
            peak_memory_bytes: 0,
            energy_mj: 0,
            energy_method: EnergyMethod::ClassDefault,
            intensity_mg_per_kwh: None,
            model: None,
            host: agent.host,
            agent: agent.agent,
        };
        let worker = self.network.index_of[&agent.host];
        let key = &self.network.hosts[worker].host_key;
        let receipt = report.sign(&self.network.chain.context, key, key);
        self.submit(
            requester,
            Operation::EscrowRelease(EscrowRelease {
                escrow,
                receipt,
                deficit_ug: 0,
                extra_ug: 0,
            }),
        );
        if let Some(Effect::PartReleased(_)) = self.commit(1_000).pop() {
            self.figures.tasks_paid += 1;
        }

        let (_, execution) = self.network.blocks.last().unwrap();
        let outcomes = execution.outcomes.iter();
        let fees_uftns = outcomes.map(|outcome| outcome.fee().0).sum();
        let (lowest, highest) = self
            .figures
            .task_fees_uftns
            .unwrap_or((fees_uftns, fees_uftns));
        self.figures.task_fees_uftns = Some((lowest.min(fees_uftns), highest.max(fees_uftns)));
    }

    /// Returns what the founder proposes in this hour. It misses the automatic elections, which
    /// last ten minutes.
    fn agenda(&self) -> Option<ProposalKind> {
        let role = ElectedRole::Oracle;
        match (self.network.hour / 24, self.network.hour % 24) {
            // A test network pays no dividends until a vote asks for them.
            (300, 12) => {
                let change = ParameterChange {
                    parameter: Parameter::DividendTreasuryPpm,
                    value: 10_000,
                };
                Some(ProposalKind::Parameter(vec![change]))
            }
            (366, 12) => {
                assert!(
                    query::holders(&self.network.chain.state, role)
                        .unwrap()
                        .is_empty(),
                    "the term has ended"
                );
                Some(ProposalKind::Role(RoleChange {
                    role,
                    account: self.founder.id,
                    appointed: true,
                }))
            }
            (day, 12) if day % 7 == 1 => Some(ProposalKind::Text),
            _ => None,
        }
    }

    fn hold_vote(&mut self, kind: ProposalKind, online: &[usize]) {
        self.figures.proposals += 1;
        self.network
            .chain
            .submit(
                &self.founder,
                Operation::Propose(Propose::new("a proposal", kind)),
            )
            .unwrap();
        let Some(Effect::Proposed(proposed)) = self.commit(1_000).pop() else {
            return;
        };
        let vote = |choice| Operation::Vote(Vote::new(proposed.proposal, choice));
        for &index in online {
            self.submit(
                index,
                vote(if index.is_multiple_of(2) {
                    Choice::Yes
                } else {
                    Choice::No
                }),
            );
        }
        // The founder votes last, because its vote ends the voting.
        self.network
            .chain
            .submit(&self.founder, vote(Choice::Yes))
            .unwrap();
        self.figures.votes += self.commit(1_000).len() as u64;
    }

    /// Claims what the volunteers have left of today's faucet, apart from the access fund.
    fn drain_faucet(&mut self) {
        let amount = self.network.parameter(Parameter::FaucetAmount);
        let reserved = faucet::access_fund(&query::parameters(&self.network.chain.state).unwrap());
        let claims = (self.network.parameter(Parameter::FaucetPerPeriod) - reserved.0) / amount
            - std::mem::take(&mut self.claims_today);
        for sybil in 0..claims as usize {
            self.submit(VOLUNTEERS + sybil, Operation::ClaimFaucet(ClaimFaucet {}));
        }
        self.figures.attacker_income_uftns += amount * self.commit(1_000).len() as u64;
    }

    /// Creates accounts until a byte has its highest price. The attacker's other money could buy
    /// only at that price.
    fn flood_state(&mut self) {
        self.follow_blocks();
        let state_bytes = self.figures.state_bytes;
        let top_fee_uftns = MAX_TRANSFERS as u64 * ACCOUNT_BYTES * SURCHARGE_MAX_UFTNS;
        for batch in 0..1_000 {
            let account = |item: usize| {
                AccountId(*Hash::of(&encode(&(batch, item))).0.first_chunk().unwrap())
            };
            let transfers = (0..MAX_TRANSFERS).map(|item| TransferItem {
                to: account(item),
                amount: Uftns(1),
            });
            let op = Operation::BatchTransfer(BatchTransfer {
                transfers: transfers.collect(),
            });
            let Signer { key, id } = &self.network.hosts[VOLUNTEERS + batch % 100].signer;
            let chain = &mut self.network.chain;
            let nonce = query::next_nonce(&chain.state, id).unwrap();
            let tx = Transaction::new(
                &chain.context,
                *id,
                nonce,
                TimeMs(u64::MAX),
                Uftns::ftns(100),
                op,
            );
            chain.pending.push(tx.sign(&[key]));
            let outcome = self.network.run(1).remove(0);
            assert!(outcome.is_executed(), "batch {batch}: {outcome}");
            self.follow_blocks();
            self.figures.flood_uftns += outcome.fee().0;
            if outcome.fee().0 >= top_fee_uftns {
                self.figures.flood_bytes = self.figures.state_bytes - state_bytes;
                return;
            }
        }
        panic!("a million new accounts did not reach the highest price");
    }

    /// Does what the founder's node does, and checks that a newcomer would accept the file.
    fn renew_network_file(&mut self) {
        let now = self.network.now();
        let current = self.file.description();
        if !current.is_due_for_renewal(now) {
            return;
        }
        self.file.verify(now).unwrap();
        let proof = StateReceipt::build(
            &self.history.store,
            OPERATORS_KEY,
            self.history.last_proof(),
        )
        .unwrap();
        let next = current
            .next_edition(proof, current.protocol, &self.founder.key)
            .unwrap()
            .unwrap();
        next.check_successor_of(&self.file).unwrap();
        self.file = next;
    }

    /// Replays the first `days`, and checks what must hold at any time.
    #[allow(clippy::print_stdout, reason = "reports the figures with --nocapture")]
    fn run(&mut self, days: u64) {
        for hour in 0..days * 24 {
            self.run_hour(hour);
        }
        let Self {
            network,
            figures,
            history,
            ..
        } = &*self;
        // An attacker who spends everything would add gigabytes, so the ledger's bound stands in
        // for the flood.
        let attacker_bytes_max =
            yearly_growth_bytes_max(&query::parameters(&network.chain.state).unwrap()).unwrap();
        let worst_bytes = figures.state_bytes - figures.flood_bytes + attacker_bytes_max;
        let treasury = query::totals(&network.chain.state).unwrap().treasury;
        println!("{days} days\n{:#?}\n{figures:#?}", network.counts);
        println!(
            "editions of the network file: {}",
            self.file.description().edition
        );
        println!("treasury: {treasury}");
        println!(
            "stored blocks: {} bytes, of {} hours",
            history.store.growth_bytes(),
            history.span_ms() / HOUR_MS
        );
        println!(
            "state if the attacker spends everything: {} MiB",
            worst_bytes >> 20
        );
        invariants::check(&network.chain.state).unwrap();
        assert!(figures.failures.is_empty(), "{:#?}", figures.failures);
        assert_eq!(figures.tasks_paid, days * 24);
        assert_eq!(figures.proposals_executed, figures.proposals);
        assert_eq!(network.counts.early_deregistrations, 0);
        assert!(worst_bytes <= STATE_BYTES_MAX);
        let retention_ms = history.store.retention_ms().unwrap();
        assert!(
            history.span_ms() <= retention_ms + PERIOD_MS
                && history.store.pruned_below().unwrap().0 > 1
        );
        assert!(
            figures
                .hours_in_mode
                .keys()
                .any(|mode| *mode > Some(Mode::Full)),
            "absent hosts must count"
        );
    }
}

#[test]
#[ignore = "replays 371 days"]
fn soak_test_network_survives_its_first_year() {
    let mut year = Year::launch();
    let first_edition = year.file.clone();
    year.run(DAYS);

    // Each rule that starts late has been reached.
    let Year {
        network, figures, ..
    } = &year;
    let state = &network.chain.state;
    assert!(
        figures
            .hours_in_mode
            .keys()
            .any(|mode| *mode >= Some(Mode::DegradedSevere))
    );
    assert!(figures.elections >= 2);
    assert_eq!(
        query::holders(state, ElectedRole::Oracle).unwrap(),
        [year.founder.id]
    );
    assert!(
        query::holders(state, ElectedRole::Reviewer)
            .unwrap()
            .is_empty()
    );
    assert!(matches!(
        first_edition.verify(network.now()),
        Err(NetworkFileError::Expired { .. })
    ));
    year.file.verify(network.now()).unwrap();
    assert!(figures.key_rotations > VOLUNTEERS as u64);
    assert!(
        query::escrow(state, &year.first_escrow.unwrap())
            .unwrap()
            .is_none()
    );
    assert!(
        query::nodes(state)
            .unwrap()
            .iter()
            .any(|node| node.service.days == REPUTATION_DAYS)
    );
    assert!(network.counts.deregistrations > 0 && network.counts.reregistrations > 0);
    assert!(figures.flood_bytes > 0);
    assert!(figures.quarters == 4 && figures.dividends_paid > 0);
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn test_network_survives_its_first_ten_days() {
        Year::launch().run(10);
    }
}
