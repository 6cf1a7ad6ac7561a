//! Archive tests: an import reproduces the exporting node's ledger and rejects anything uncertified.
#![allow(unreachable_pub)]

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use mesh30k_chain_core::{ArchiveError, FinalBlock, History, LedgerStore, StoredBlock};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::snapshot::Assembler;
use mesh30k_consensus::storage::{FlushMode, KvStore as _, MemDisk, ScanLimit, Table};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::execute;
use mesh30k_ledger::export::ImportError;
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Certificate, Header, Phase, Validator, ValidatorSet, Vote};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs, TxId, Uftns};
use mesh30k_ledger::validator_set_change::{RestartTerms, SignedRestartTerms, ValidatorSetChange};
use proptest::prelude::*;
use proptest::sample::Index;

pub fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

pub fn account(n: u8) -> AccountId {
    KeyPolicy::single(key(n).public()).account()
}

pub fn genesis(chain: &str) -> Genesis {
    let registration = NodeRegistration {
        transport_key: vec![1; 38],
        host_key: key(9).public(),
        store_id: Hash::ZERO,
        addresses: vec![],
        region: "DE".parse().unwrap(),
        is_volunteer: false,
    };
    let owner =
        |n| GenesisAccount { policy: KeyPolicy::single(key(n).public()), balance: Uftns::ftns(1_000), region: None };
    Genesis {
        chain: ChainId::new(chain).unwrap(),
        time: TimeMs(1),
        validators: ValidatorSet(vec![Validator { node: NodeId(1), key: key(9).public(), account: account(1) }]),
        nodes: vec![GenesisNode { account: account(1), registration, renewable_ppm: 0 }],
        accounts: (1..=3).map(owner).collect(),
        operators: Operators { threshold: 1, keys: vec![key(9).public()] },
        parameters: Parameters::default(),
        regions: Regions::default(),
        pools: GenesisPools::default(),
        roles: Vec::new(),
        founder: None,
        constitution: Default::default(),
    }
}

/// Returns a store that contains only the genesis.
pub fn newcomer(genesis: &Genesis) -> LedgerStore {
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store.replace_state(&genesis.initial_changes().unwrap(), None).unwrap();
    store
}

/// Finalises one more block, in which account 1 pays account 2.
fn step(store: &LedgerStore, genesis: &Genesis) {
    pay(store, genesis, &key(9), (1, 2));
}

/// Finalises a block with one payment, 100 ms after the previous block. Returns the id of the payment.
pub fn pay(store: &LedgerStore, genesis: &Genesis, validator: &SecretKey, (from, to): (u8, u8)) -> TxId {
    let op = Operation::Transfer(Transfer { to: account(to), amount: Uftns(500), memo: String::new() });
    finalise(store, genesis, validator, from, op)
}

/// Like `pay`, but for any operation.
pub fn finalise(store: &LedgerStore, genesis: &Genesis, validator: &SecretKey, from: u8, op: Operation) -> TxId {
    finalise_all(store, genesis, validator, vec![(from, op)])[0]
}

/// Like `finalise`, but for several operations in one block. Each comes with the key number of its sender.
pub fn finalise_all(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    ops: Vec<(u8, Operation)>,
) -> Vec<TxId> {
    let context = genesis.context();
    let epoch = query::epoch(store).unwrap();
    let validators = query::validator_set(store).unwrap();
    let tip = query::tip(store).unwrap();
    let mut nonces = BTreeMap::new();
    let mut signed = Vec::new();
    for (from, op) in ops {
        let nonce = nonces.entry(from).or_insert_with(|| query::next_nonce(store, &account(from)).unwrap());
        signed.push(sign(genesis, from, *nonce, op));
        *nonce += 1;
    }
    let header = Header {
        chain: context.chain,
        epoch,
        round: tip.round,
        height: tip.height.next(),
        parent: tip.block,
        tx_root: Hash::ZERO,
        parent_state_root: tip.state_root,
        next_validators_hash: validators.hash(),
        time: tip.time.plus_ms(100),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    let block = Block::sign(header, signed, &context, validator);
    let done = execute(store, &block).unwrap();
    assert!(done.outcomes.iter().all(mesh30k_ledger::outcome::Outcome::is_executed));
    let vote = Vote {
        phase: Phase::First,
        context,
        epoch,
        round: tip.round,
        height: block.header.height,
        block: done.block,
        parent: block.header.parent,
        commitment: done.commitment.hash(),
        lock: None,
        validator: NodeId(1),
    };
    let second = validators.get(NodeId(2)).map(|seat| Vote { validator: seat.node, ..vote }.sign(&key(8)));
    let votes: Vec<_> = std::iter::once(vote.sign(validator)).chain(second).collect();
    let certificate = Certificate::assemble(&votes).unwrap();
    let stored =
        StoredBlock { block, certificate, outcomes: done.outcomes, due: done.due, commitment: done.commitment };
    let changes = &done.changes;
    let transactions = done.transactions.as_slice();
    store.commit(&FinalBlock { stored: &stored, changes, transactions, position: None }).unwrap();
    done.transactions
}

pub fn sign(genesis: &Genesis, from: u8, nonce: u64, op: Operation) -> SignedTransaction {
    let valid_until = genesis.time.plus_ms(999_999);
    Transaction::new(&genesis.context(), account(from), nonce, valid_until, Uftns::ftns(1), op).sign(&[&key(from)])
}

fn archived(store: &LedgerStore) -> Vec<String> {
    written(store, History::Kept)
}

fn written(store: &LedgerStore, history: History) -> Vec<String> {
    let mut lines = Vec::new();
    store.archive(history, |line| lines.push(line)).unwrap();
    lines
}

fn read(store: &LedgerStore, genesis: &Genesis, lines: &[String]) -> Result<Height, ArchiveError> {
    store.read_archive(genesis, lines.iter().map(Ok)).map(|tip| tip.height)
}

#[test]
fn imported_state_continues_like_original() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    assert!(matches!(old.archive(History::Kept, drop), Err(ArchiveError::NothingFinal)));
    for _ in 0..5 {
        step(&old, &genesis);
    }
    let lines = written(&old, History::StateOnly);
    let new = newcomer(&genesis);
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(5));
    assert!(matches!(new.archive(History::StateOnly, drop), Err(ArchiveError::NoProof(Height(5)))));
    assert_eq!((new.final_tip().unwrap(), archived_state(&new)), (old.final_tip().unwrap(), archived_state(&old)));
    for store in [&old, &new] {
        step(store, &genesis);
    }
    assert_eq!(query::tip(&new).unwrap(), query::tip(&old).unwrap());
    assert!(matches!(read(&new, &genesis, &lines), Err(ArchiveError::NotNew(Height(6)))));
}

/// Reading a snapshot does not block commits, and commits do not change the snapshot.
#[test]
fn snapshot_is_isolated_from_new_blocks() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    let new = newcomer(&genesis);
    old.with_snapshot(genesis.context(), |view| assert!(view.is_none(), "the genesis needs none")).unwrap();
    for _ in 0..3 {
        step(&old, &genesis);
    }
    let position = LogPosition { term: 1, index: 7 };
    new.advance_position(position).unwrap();
    let shown = old.with_snapshot(genesis.context(), |view| {
        let view = view.unwrap();
        for _ in 0..2 {
            step(&old, &genesis);
        }
        let manifest = view.manifest.clone().verify(&genesis.context(), &genesis.validators, Height(0)).unwrap();
        let mut assembler = Assembler::new(manifest);
        let mut pairs = Vec::new();
        let chunks = view.manifest.chunks.len();
        for index in 0..chunks {
            pairs.extend(assembler.on_chunk(index, &view.chunk(index).unwrap().unwrap()).unwrap());
        }
        assert!(view.chunk(chunks).unwrap().is_none());
        assert_eq!(new.install_snapshot(assembler, pairs).unwrap().height, Height(3));
    });
    shown.unwrap();
    assert_eq!(new.final_position().unwrap(), Some(position), "the Raft group is the same");
    assert_eq!(query::tip(&old).unwrap().height, Height(5));
}

/// Exports the state without an archive header. The header needs the last block, which is not stored after a state-only
/// import.
fn archived_state(store: &LedgerStore) -> Vec<String> {
    let mut lines = Vec::new();
    mesh30k_ledger::export::export(store, |line| lines.push(line)).unwrap();
    lines
}

/// Returns a genesis with a second validator, which a restart can remove.
fn two_validators() -> Genesis {
    let mut genesis = genesis("archive");
    let first = genesis.nodes[0].registration.clone();
    let registration =
        NodeRegistration { transport_key: vec![2; 38], host_key: key(8).public(), store_id: Hash::of(b"2"), ..first };
    genesis.nodes.push(GenesisNode { account: account(2), registration, renewable_ppm: 0 });
    genesis.validators.0.push(Validator { node: NodeId(2), key: key(8).public(), account: account(2) });
    genesis
}

/// Returns a restart command that continues after the last block of `store`, with node 1 as the only validator.
fn ordered(store: &LedgerStore, genesis: &Genesis) -> ValidatorSetChange {
    let epoch = Epoch(u32::from(genesis.validators.len() > 1));
    let last = store.block(query::tip(store).unwrap().height).unwrap().unwrap();
    let base = last.certificate;
    let operators = Box::new(OperatorsProof::build(store, last.commitment).unwrap());
    let seat = Validator { node: NodeId(1), key: key(9).public(), account: account(1) };
    let terms = RestartTerms {
        context: genesis.context(),
        base,
        retained: Vec::new(),
        epoch,
        round: Round(1),
        new_chain: None,
        validators: ValidatorSet(vec![seat]),
        statements: Hash::ZERO,
        valid_until: TimeMs(0),
    };
    let signature = key(9).sign(terms.signing_hash().as_bytes());
    let signatures = vec![KeyedSignature { key: key(9).public(), signature }];
    ValidatorSetChange::Restart(SignedRestartTerms { terms, operators, signatures })
}

/// Returns a chain of three blocks, a restart, and two more blocks.
fn recovered(genesis: &Genesis) -> LedgerStore {
    let store = newcomer(genesis);
    for _ in 0..3 {
        step(&store, genesis);
    }
    store.apply_set_change(&ordered(&store, genesis)).unwrap();
    for _ in 0..2 {
        step(&store, genesis);
    }
    store
}

fn journal(store: &LedgerStore, genesis: &Genesis) -> Result<Vec<String>, ArchiveError> {
    let mut entries = Vec::new();
    store.journal(genesis.initial_changes().unwrap(), |entry| entries.push(entry))?;
    Ok(entries)
}

#[test]
fn archive_and_journal_include_restart() {
    let genesis = two_validators();
    let old = recovered(&genesis);
    let lines = archived(&old);
    let new = newcomer(&genesis);
    let without =
        lines[0].split(",\"validator_set_changes\"").next().unwrap().to_owned() + ",\"validator_set_changes\":[]}";
    let unled: Vec<String> = std::iter::once(without).chain(lines[1..].iter().cloned()).collect();
    assert!(matches!(read(&new, &genesis, &unled), Err(ArchiveError::NotFinal(_))));
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(5));
    assert_eq!(new.validator_set_changes().unwrap(), old.validator_set_changes().unwrap());
    assert_eq!(archived(&new), lines);
    let entries = journal(&old, &genesis).unwrap();
    assert_eq!(entries.len(), 6, "the opening and five blocks");
    assert_eq!(journal(&new, &genesis).unwrap(), entries);
}

/// No certificate covers the state until the next block.
#[test]
fn export_fails_directly_after_restart() {
    for genesis in [two_validators(), genesis("archive")] {
        let store = newcomer(&genesis);
        for _ in 0..3 {
            step(&store, &genesis);
        }
        store.apply_set_change(&ordered(&store, &genesis)).unwrap();
        assert!(matches!(store.archive(History::Kept, drop), Err(ArchiveError::JustRestarted(Height(3)))));
        step(&store, &genesis);
        let new = newcomer(&genesis);
        let lines = archived(&store);
        assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(4));
        assert_eq!(archived(&new), lines);
    }
}

/// A node that imported only the state has no earlier blocks. Its own archive starts at a later block, which the header
/// records.
#[test]
fn partial_history_round_trips() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    for _ in 0..4 {
        step(&old, &genesis);
    }
    let late = newcomer(&genesis);
    read(&late, &genesis, &written(&old, History::StateOnly)).unwrap();
    for _ in 0..3 {
        step(&late, &genesis);
    }
    let mut lines = Vec::new();
    let held = late.archive(History::Kept, |line| lines.push(line)).unwrap();
    assert_eq!((held.first, held.last), (Some(Height(5)), Height(7)));
    assert!(lines[0].contains("\"first_block\":5,"), "{}", lines[0]);
    let new = newcomer(&genesis);
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(7));
    assert_eq!(archived(&new), lines);
    assert!(new.block(Height(4)).unwrap().is_none() && new.block(Height(5)).unwrap().is_some());
    assert!(matches!(journal(&new, &genesis), Err(ArchiveError::NoBlock(Height(1)))));
    assert!(matches!(read(&newcomer(&genesis), &genesis, &lines[..1]), Err(ArchiveError::Truncated(1))));
}

#[test]
fn block_lines_are_readable_json() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    step(&old, &genesis);
    let lines = archived(&old);
    let line: serde_json::Value = serde_json::from_str(&lines[1]).unwrap();
    let done = &line["record"]["transactions"][0];
    let place = old.transaction(&done["id"].as_str().unwrap().parse().unwrap()).unwrap();
    assert_eq!((line["block"].as_u64(), place), (Some(1), Some((Height(1), 0))));
    assert_eq!(done["transaction"]["tx"]["op"]["transfer"]["amount"], 500);
    assert_eq!(done["outcome"]["executed"]["effect"]["transferred"]["amount"], 500);
}

/// The state root does not cover the MMR peaks. The certificate covers them through a separate root.
#[test]
fn block_mmr_peaks_are_verified() {
    let genesis = genesis("archive");
    let mut other = archived(&recovered(&genesis));
    let at = other.iter().position(|line| line.starts_with("{\"key\":\"6d70\",\"bytes\"")).unwrap();
    let end = other[at].len() - 3;
    let digit = if &other[at][end..=end] == "0" { "1" } else { "0" };
    other[at].replace_range(end..=end, digit);
    assert!(matches!(read(&newcomer(&genesis), &genesis, &other), Err(ArchiveError::NotCertified("block MMR root"))));
}

/// An import interrupted by a crash is rolled back at the next start or by the next import.
#[test]
fn interrupted_import_is_rolled_back() {
    let genesis = genesis("archive");
    let lines = archived(&recovered(&genesis));
    for cut in 1..lines.len() {
        let disk = MemDisk::new(FlushMode::Immediate);
        let store = LedgerStore::new(Arc::new(disk.open()));
        store.replace_state(&genesis.initial_changes().unwrap(), None).unwrap();
        let before = whole(&disk);
        // Simulate a crash by panicking in the line iterator.
        let dying = lines[..cut].iter().map(Ok).chain(std::iter::once_with(|| panic!("the process ends")));
        let died = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| store.read_archive(&genesis, dying)));
        assert!(died.is_err() && whole(&disk) != before, "cut after line {cut}");
        let again = LedgerStore::new(Arc::new(disk.open()));
        assert!(again.roll_back_import().unwrap() && !again.roll_back_import().unwrap());
        assert_eq!(whole(&disk), before, "cut after line {cut}");
        assert_eq!(read(&again, &genesis, &lines).unwrap(), Height(5));
        assert_eq!(archived(&again), lines);
    }
}

/// Returns the contents of all tables on a disk.
pub fn whole(disk: &MemDisk) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
    let kv = disk.open();
    let all = |table| kv.scan(table, &[], None, ScanLimit { entries: usize::MAX, bytes: usize::MAX }).unwrap();
    Table::ALL.map(all).to_vec()
}

#[test]
fn uncertified_archive_is_rejected_without_changes() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    step(&old, &genesis);
    let earlier = written(&old, History::StateOnly);
    step(&old, &genesis);
    let lines = written(&old, History::StateOnly);
    let new = newcomer(&genesis);
    let before = archived_state(&new);
    let with = |changed: &dyn Fn(&mut Vec<String>)| {
        let mut other = lines.clone();
        changed(&mut other);
        let refused = read(&new, &genesis, &other).unwrap_err();
        assert_eq!((archived_state(&new), new.final_tip().unwrap()), (before.clone(), None), "{refused}");
        refused
    };
    assert!(matches!(with(&|lines| lines[0] = "{}".to_owned()), ArchiveError::Head(_)));
    let newer = r#"{"format":"mesh30k ledger archive v9","shards":2}"#;
    assert!(matches!(with(&|lines| lines[0] = newer.to_owned()), ArchiveError::Format(_)));
    assert!(matches!(with(&|lines| drop(lines.pop())), ArchiveError::Import(ImportError::Root { .. })));
    assert!(matches!(with(&|lines| lines[0] = earlier[0].clone()), ArchiveError::NotCertified(_)));
    let forged = |lines: &mut Vec<String>| lines[0] = lines[0].replacen("\"time\":", "\"time\":1", 1);
    assert!(matches!(with(&forged), ArchiveError::NotFinal(_)));
    let another = self::genesis("another");
    let other = newcomer(&another);
    assert!(matches!(read(&other, &another, &lines), Err(ArchiveError::OtherChain { .. })));
}

#[test]
fn journal_needs_and_lists_every_block() {
    let genesis = genesis("archive");
    let old = newcomer(&genesis);
    for _ in 0..4 {
        step(&old, &genesis);
    }
    assert_eq!(journal(&old, &genesis).unwrap().len(), 5, "the opening and four blocks");
    let new = newcomer(&genesis);
    read(&new, &genesis, &written(&old, History::StateOnly)).unwrap();
    assert!(matches!(journal(&new, &genesis), Err(ArchiveError::NoBlock(Height(1)))));
}

/// The archive of a chain that includes a restart.
static FILE: LazyLock<(Genesis, Vec<String>)> = LazyLock::new(|| {
    let genesis = genesis("archive");
    let lines = archived(&recovered(&genesis));
    (genesis, lines)
});

/// Asserts that importing `lines` fails and leaves the disk unchanged.
fn refuse(lines: &[String]) -> Result<(), TestCaseError> {
    let genesis = &FILE.0;
    let disk = MemDisk::new(FlushMode::Immediate);
    let store = LedgerStore::new(Arc::new(disk.open()));
    store.replace_state(&genesis.initial_changes().unwrap(), None).unwrap();
    let before = whole(&disk);
    let refused = read(&store, genesis, lines);
    prop_assert!(refused.is_err(), "it was taken");
    prop_assert_eq!(whole(&disk), before);
    Ok(())
}

proptest! {
    /// Changing any single byte invalidates the archive.
    #[test]
    fn changed_byte_is_rejected(which in any::<Index>(), at in any::<Index>(), byte in 1_u8..127) {
        let mut lines = FILE.1.clone();
        let which = which.index(lines.len());
        let line = &mut lines[which];
        let at = at.index(line.len());
        let letter = char::from(byte).to_string();
        prop_assume!(line.is_char_boundary(at) && line.is_char_boundary(at + 1) && line[at..=at] != letter);
        line.replace_range(at..=at, &letter);
        refuse(&lines)?;
    }

    /// Removing, duplicating, swapping or padding any line invalidates the archive, as does truncating it.
    #[test]
    fn edited_line_sequence_is_rejected(which in any::<Index>(), to in any::<Index>(), way in 0..5) {
        let mut lines = FILE.1.clone();
        let which = which.index(lines.len());
        let to = to.index(lines.len());
        match way {
            0 => drop(lines.remove(which)),
            1 => lines.insert(to, lines[which].clone()),
            2 => { prop_assume!(which != to); lines.swap(which, to) }
            3 => lines[which].push(' '),
            _ => lines.truncate(which),
        }
        refuse(&lines)?;
    }
}
