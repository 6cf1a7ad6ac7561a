//! Model-based test driver: submits random operations, checks the invariants after each block, and
//! compares the ledger with the auditor.

mod audit;
mod bonds_and_carbon;
mod client;
mod coverage;
mod draw;
mod escrows;
mod governance;
mod keys;
mod market;
mod round_trips;

use crate::common::{FOREVER, id_of, key, operator, recording};
use audit::Auditor;
use client::Client;
use coverage::{COMPLETE_AFTER, Coverage};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{Execution, SignatureOracle, execute_with};
use mesh30k_ledger::features::market::{Impact, Listing, Rating};
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisRole};
use mesh30k_ledger::invariants;
use mesh30k_ledger::journal;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Totals;
use mesh30k_ledger::signing::{ChainContext, KeyedSignature};
use mesh30k_ledger::state::{ChangeSet, MemoryState};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, ElectedRole, Epoch, Hash, NodeId, Round, TimeMs, Uftns};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

/// The number of user accounts, excluding validators and the operator.
pub const PEOPLE: usize = 1_000;
/// One in this many accounts is rich. The rest hold little, so insufficient funds are common.
const RICH_EVERY: usize = 10;

/// Accepts every signature. Signatures have their own tests, and verifying a million would take
/// minutes.
pub struct Trusting;

impl SignatureOracle for Trusting {
    fn verify(&self, _: &PublicKey, _: &Hash, _: &Signature) -> bool {
        true
    }
    fn first_invalid(&self, _: &[(PublicKey, Hash, Signature)]) -> Option<usize> {
        None
    }
}

/// A ledger with its simulated clients and auditor.
pub struct Driver {
    state: MemoryState,
    context: ChainContext,
    validators: Hash,
    rng: ChaCha8Rng,
    client: Client,
    auditor: Auditor,
    figures: BTreeMap<&'static str, (u64, u64)>,
    coverage: Coverage,
    last: Option<Header>,
    journal: Option<String>,
}

/// An operation and its sender.
pub struct Draft {
    pub from: SecretKey,
    pub op: Operation,
}

pub fn person(n: usize) -> SecretKey {
    SecretKey::from_seed(Hash::of(format!("person {n}").as_bytes()).0)
}

pub fn genesis() -> Genesis {
    let mut genesis = crate::common::genesis();
    // Start five minutes before midnight, so that even short runs cross a day boundary.
    genesis.time = genesis.time.plus_ms(57_300_000);
    for n in 0..PEOPLE {
        let balance = if n % RICH_EVERY == 0 {
            Uftns::ftns(300)
        } else {
            Uftns(200_000 + 7 * n as u64)
        };
        let place = ["KE", "DE", "BD"][n % 3];
        genesis.accounts.push(GenesisAccount {
            policy: KeyPolicy::single(person(n).public()),
            balance,
            region: (n % 4 != 0).then(|| place.parse().unwrap()),
        });
    }
    // With five reviewers, a majority is more than the minimum of two.
    let reviewers = [key(1), operator()].map(|key| GenesisRole {
        role: ElectedRole::Reviewer,
        account: id_of(&key),
    });
    genesis.roles.extend(reviewers);
    // Small enough that a single transaction moves the base fee.
    genesis.parameters.set(Parameter::TargetBlockWeight, 100);
    genesis.parameters.set(Parameter::BaseFeeMax, 3);
    for (parameter, value) in [
        // Low enough that one validator's vote decides a proposal.
        (Parameter::QuorumPpm, 10_000),
        (Parameter::UnbondingMs, 30_000),
        (Parameter::JailMs, audit::JAIL_MS),
        (Parameter::DividendQuarterMs, audit::QUARTER_MS),
        (Parameter::RegistrationPrice, audit::LISTING_PRICE),
        (Parameter::AwardsPerPeriod, audit::AWARDS_PER_DAY),
    ] {
        genesis.parameters.set(parameter, value);
    }
    genesis
}

impl Driver {
    pub fn new(seed: u64) -> Self {
        let genesis = genesis();
        recording::on_genesis(&genesis);
        let mut state = MemoryState::new();
        state.apply(genesis.initial_changes().unwrap());
        let people: Vec<SecretKey> = (0..PEOPLE).map(person).collect();
        Self {
            auditor: Auditor::new(&genesis),
            context: genesis.context(),
            validators: genesis.validators.hash(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            client: Client::new(people, genesis.context()),
            figures: BTreeMap::new(),
            coverage: Coverage::default(),
            last: None,
            journal: None,
            state,
        }
    }

    /// Runs `steps` steps. Every `full_every` steps, and at the end, checks all records and all
    /// state round trips. A run of at least [`COMPLETE_AFTER`] steps must reach full coverage.
    ///
    /// # Panics
    /// Panics at the first step that fails a check.
    pub fn run(&mut self, steps: u64, full_every: u64, mut progress: impl FnMut(u64)) {
        for step in 1..=steps {
            self.step();
            if step % full_every == 0 || step == steps {
                invariants::check(&self.state)
                    .unwrap_or_else(|breach| panic!("step {step}: {breach}"));
                self.compare(self.auditor.accounts(), step);
                round_trips::check(&self.state, self.last.as_ref().unwrap());
                progress(step);
            }
        }
        let missing = self.coverage.missing();
        assert!(
            steps < COMPLETE_AFTER || missing.is_empty(),
            "never reached in {steps} steps: {missing:?}"
        );
    }

    /// Executes and returns one block. Most blocks hold a single operation, so the invariants are checked after
    /// almost every operation.
    pub fn step(&mut self) -> Block {
        let tip = query::tip(&self.state).unwrap();
        let after_ms = if self.rng.random_ratio(1, 50) {
            self.rng.random_range(1..9_000)
        } else {
            self.rng.random_range(1..400)
        };
        let now = tip.time.plus_ms(after_ms);
        let count = if self.rng.random_ratio(1, 20) {
            self.rng.random_range(0..6)
        } else {
            1
        };
        let mut signed = Vec::new();
        let mut senders = Vec::new();
        for _ in 0..count {
            let draft = self.client.draw(&mut self.rng, now);
            let from = id_of(&draft.from);
            // Allow one transaction per sender per block, so nonces need no tracking.
            if !senders.contains(&from) && query::account(&self.state, &from).unwrap().is_some() {
                senders.push(from);
                signed.push(self.sign(&draft));
            }
        }
        let block = self.block(now, signed);
        let execution = execute_with(&self.state, &block, &Trusting).unwrap();
        recording::on_block(&block, false, Some(&execution));
        invariants::check_step(&self.state, &execution.changes)
            .unwrap_or_else(|breach| panic!("block {}: {breach}", block.header.height));
        self.auditor.begin(now);
        for event in &execution.due {
            self.coverage.fell_due(event);
        }
        let is_dividend = |event: &&DueEvent| matches!(event, DueEvent::DividendPaid { .. });
        let (at_end, at_begin): (Vec<_>, Vec<_>) = execution.due.iter().partition(is_dividend);
        for event in at_begin {
            self.auditor.counted(event, &execution.changes);
            self.auditor.fell_due(event);
            self.client.fell_due(event);
        }
        self.auditor.check_deadlines();
        for ((signed, outcome), id) in block
            .transactions
            .iter()
            .zip(&execution.outcomes)
            .zip(&execution.transactions)
        {
            assert!(
                !outcome.to_string().is_empty() && !outcome.to_string().contains('\n'),
                "{outcome:?}"
            );
            self.auditor.sent(&signed.tx, *id, outcome.is_executed());
            self.client.sent(&signed.tx, *id, outcome);
            if let Outcome::Executed { effect, .. } = outcome {
                self.coverage.on_executed(effect);
            }
            let figures = self.figures.entry(signed.tx.op.name()).or_default();
            if outcome.is_executed() {
                figures.0 += 1
            } else {
                figures.1 += 1
            }
        }
        let mut accounts = self.auditor.end(&at_end);
        for label in self.auditor.reached.drain(..) {
            self.coverage.learned(label);
        }
        for id in changed(&execution.changes, b"a").map(AccountId) {
            assert_eq!(
                self.auditor.owed(&id),
                0,
                "audit of {id}: touched and still owed a dividend"
            );
            accounts.insert(id);
        }
        if let Some(journal) = &mut self.journal {
            journal.push_str(
                &journal::block(&self.state, &execution.changes)
                    .unwrap()
                    .unwrap_or_default(),
            );
        }
        accounts.extend(changed(&execution.changes, b"cc").map(AccountId));
        let listings = changed(&execution.changes, b"cL").map(Hash).collect();
        self.apply(execution);
        self.compare(accounts.into_iter(), block.header.height.0);
        self.compare_market(listings, block.header.height.0);
        self.last = Some(block.header);
        block
    }

    /// Applies a block's changes, and checks that its movements lead from the old balances to the
    /// new ones.
    fn apply(&mut self, execution: Execution) {
        let mut balances: BTreeMap<AccountId, u64> = changed(&execution.changes, b"a")
            .map(|id| (AccountId(id), self.account(&AccountId(id)).0))
            .collect();
        for movement in &execution.movements {
            let before = balances.insert(movement.account, movement.after.0);
            assert_eq!(before, Some(movement.before.0), "{movement:?}");
        }

        self.state.apply(execution.changes);
        for (id, balance) in balances {
            assert_eq!(self.account(&id).0, balance, "{id} lacks a movement");
        }
    }

    fn compare(&self, accounts: impl Iterator<Item = AccountId>, step: u64) {
        for id in accounts {
            let account = query::account(&self.state, &id)
                .unwrap()
                .unwrap_or_default();
            let found = (i128::from(account.balance.0), i128::from(account.stake.0));
            let predicted = self.auditor.account(&id);
            assert_eq!(
                found, predicted,
                "audit of {id} at {step}: found, predicted (free, staked)"
            );
            let credits = query::credits(&self.state, &id)
                .unwrap()
                .unwrap_or_default();
            let found = [credits.held_ug, credits.retired_ug, credits.offset_ug].map(i128::from);
            assert_eq!(
                found,
                self.auditor.credits(&id),
                "audit of {id} at {step}: credits (held, retired, offset)"
            );
        }
        let totals = query::totals(&self.state).unwrap();
        let found = [
            totals.burned,
            totals.carbon_pool,
            totals.treasury,
            totals.minted,
            totals.dividends,
        ];
        assert_eq!(
            found.map(|sum| i128::from(sum.0)),
            self.auditor.pools(),
            "audit of the pools at {step}"
        );
    }

    fn compare_market(&self, listings: Vec<Hash>, step: u64) {
        for id in listings {
            let Listing {
                terms,
                is_open,
                impact,
                rating,
                ..
            } = query::listing(&self.state, &id).unwrap().unwrap();
            let Impact {
                buyers,
                runs,
                citations,
                earned,
            } = impact;
            let Rating {
                count,
                weight,
                weighted_stars,
            } = rating;
            let found = [
                terms.stock,
                is_open.into(),
                buyers,
                runs,
                citations,
                earned.0,
                count,
                weight.0,
                weighted_stars,
            ];
            assert_eq!(
                found.map(i128::from),
                self.auditor.listing(&id),
                "audit of listing {id} at {step}"
            );
        }
    }

    fn sign(&self, draft: &Draft) -> SignedTransaction {
        let account = draft.op.sender(id_of(&draft.from));
        let nonce = query::next_nonce(&self.state, &account).unwrap();
        let tx = Transaction::new(
            &self.context,
            account,
            nonce,
            FOREVER,
            Uftns::ftns(1),
            draft.op.clone(),
        );
        let signature = Signature([0; 64]);
        let keys = if draft.op.needs_operators() {
            vec![draft.from.public()]
        } else {
            self.client.signing_keys(&draft.from)
        };
        let signatures = keys
            .into_iter()
            .map(|key| KeyedSignature { key, signature })
            .collect();
        SignedTransaction {
            tx,
            signatures,
            sponsor_signatures: Vec::new(),
            policy: None,
        }
    }

    fn block(&self, time: TimeMs, transactions: Vec<SignedTransaction>) -> Block {
        let tip = query::tip(&self.state).unwrap();
        let mut header = Header {
            chain: self.context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: self.validators,
            time,
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        header.tx_root = Block::transactions_root(&transactions);
        Block {
            header,
            transactions,
            proposer_signature: Signature([0; 64]),
        }
    }

    /// Starts recording an hledger journal.
    pub fn keep_journal(&mut self) {
        self.journal = Some(journal::opening(&self.state).unwrap());
    }

    /// Returns the journal recorded so far.
    pub fn journal(&self) -> &str {
        self.journal.as_deref().unwrap_or_default()
    }

    /// Returns the account's free and staked balances from the ledger.
    pub fn account(&self, id: &AccountId) -> (u64, u64) {
        let account = query::account(&self.state, id).unwrap().unwrap_or_default();
        (account.balance.0, account.stake.0)
    }

    /// Returns the ledger's totals.
    #[allow(dead_code, reason = "for the test with hledger")]
    pub fn totals(&self) -> Totals {
        query::totals(&self.state).unwrap()
    }

    /// Returns (operation kind, executed count, rejected count) for each kind.
    pub fn figures(&self) -> Vec<(&'static str, u64, u64)> {
        self.figures
            .iter()
            .map(|(kind, (executed, rejected))| (*kind, *executed, *rejected))
            .collect()
    }

    /// Returns the hit count of each coverage label.
    #[allow(dead_code, reason = "for the example")]
    pub fn reached(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.coverage.figures()
    }

    pub fn state_root(&self) -> Hash {
        query::tip(&self.state).unwrap().state_root
    }

    /// Adds 1 uFTNS to every user in the auditor's model, to test that a mismatch is detected.
    #[allow(dead_code, reason = "for the test of the test")]
    pub fn corrupt(&mut self) {
        for n in 0..PEOPLE {
            self.auditor.credit(id_of(&person(n)), 1);
        }
    }
}

/// Returns the ids of the changed records under a key prefix.
fn changed<const BYTES: usize>(
    changes: &ChangeSet,
    prefix: &[u8],
) -> impl Iterator<Item = [u8; BYTES]> {
    changes
        .keys()
        .filter_map(move |key| key.strip_prefix(prefix)?.try_into().ok())
}

/// Returns the account of the only proposer, which receives the fees.
pub fn proposer() -> AccountId {
    id_of(&key(1))
}
