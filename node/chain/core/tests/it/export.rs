//! Export tests: an import reproduces the exporting node's state and rejects anything uncertified.
#![allow(unreachable_pub)]

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use mesh30k_chain_core::{ExportError, FinalBlock, LedgerStore, StoredBlock};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::snapshot::Assembler;
use mesh30k_consensus::storage::{FlushMode, KvStore as _, MemDisk, ScanLimit, Table};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{Execution, execute};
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
use mesh30k_ledger::types::{
    AccountId, ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs, TxId, Uftns,
};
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
    let owner = |n| GenesisAccount {
        policy: KeyPolicy::single(key(n).public()),
        balance: Uftns::ftns(1_000),
        region: None,
    };
    Genesis {
        chain: ChainId::new(chain).unwrap(),
        time: TimeMs(1),
        validators: ValidatorSet(vec![Validator {
            node: NodeId(1),
            key: key(9).public(),
            account: account(1),
        }]),
        nodes: vec![GenesisNode {
            account: account(1),
            registration,
            renewable_ppm: 0,
        }],
        accounts: (1..=3).map(owner).collect(),
        operators: Operators {
            threshold: 1,
            keys: vec![key(9).public()],
        },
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
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    store
}

/// Finalises one more block, in which account 1 pays account 2.
fn step(store: &LedgerStore, genesis: &Genesis) {
    pay(store, genesis, &key(9), (1, 2));
}

/// Finalises a block with one payment, 100 ms after the previous block. Returns the id of the
/// payment.
pub fn pay(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    (from, to): (u8, u8),
) -> TxId {
    let op = Operation::Transfer(Transfer {
        to: account(to),
        amount: Uftns(500),
        memo: String::new(),
    });
    finalise(store, genesis, validator, from, op)
}

/// Like `pay`, but for any operation.
pub fn finalise(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    from: u8,
    op: Operation,
) -> TxId {
    finalise_all(store, genesis, validator, vec![(from, op)])[0]
}

/// Like `finalise`, but for several operations in one block. Each comes with the key number of its
/// sender.
pub fn finalise_all(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    ops: Vec<(u8, Operation)>,
) -> Vec<TxId> {
    finalise_after(store, genesis, validator, 100, ops)
}

/// Like `finalise_all`, but `after_ms` after the previous block.
pub fn finalise_after(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    after_ms: u64,
    ops: Vec<(u8, Operation)>,
) -> Vec<TxId> {
    let context = genesis.context();
    let epoch = query::epoch(store).unwrap();
    let validators = query::validator_set(store).unwrap();
    let tip = query::tip(store).unwrap();
    let mut nonces = BTreeMap::new();
    let mut signed = Vec::new();
    for (from, op) in ops {
        let nonce = nonces
            .entry(from)
            .or_insert_with(|| query::next_nonce(store, &account(from)).unwrap());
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
        time: tip.time.plus_ms(after_ms),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    let block = Block::sign(header, signed, &context, validator);
    let done = execute(store, &block).unwrap();
    assert!(
        done.outcomes
            .iter()
            .all(mesh30k_ledger::outcome::Outcome::is_executed)
    );
    certify_and_commit(store, genesis, validator, block, done)
}

/// Makes an executed block final. Returns the ids of its transactions.
pub fn certify_and_commit(
    store: &LedgerStore,
    genesis: &Genesis,
    validator: &SecretKey,
    block: Block,
    done: Execution,
) -> Vec<TxId> {
    let validators = query::validator_set(store).unwrap();
    let vote = Vote {
        phase: Phase::First,
        context: genesis.context(),
        epoch: block.header.epoch,
        round: block.header.round,
        height: block.header.height,
        block: done.block,
        parent: block.header.parent,
        commitment: done.commitment.hash(),
        lock: None,
        validator: NodeId(1),
    };
    let second = validators.get(NodeId(2)).map(|seat| {
        Vote {
            validator: seat.node,
            ..vote
        }
        .sign(&key(8))
    });
    let votes: Vec<_> = std::iter::once(vote.sign(validator))
        .chain(second)
        .collect();
    let certificate = Certificate::assemble(&votes).unwrap();
    let stored = StoredBlock {
        block,
        certificate,
        outcomes: done.outcomes,
        due: done.due,
        movements: done.movements,
        commitment: done.commitment,
    };
    let changes = &done.changes;
    let transactions = done.transactions.as_slice();
    store
        .commit(&FinalBlock {
            stored: &stored,
            changes,
            transactions,
            position: None,
        })
        .unwrap();
    done.transactions
}

pub fn sign(genesis: &Genesis, from: u8, nonce: u64, op: Operation) -> SignedTransaction {
    let valid_until = genesis.time.plus_ms(999_999);
    Transaction::new(
        &genesis.context(),
        account(from),
        nonce,
        valid_until,
        Uftns::ftns(1),
        op,
    )
    .sign(&[&key(from)])
}

fn exported(store: &LedgerStore) -> Vec<String> {
    let mut lines = Vec::new();
    store.export_state(|line| lines.push(line)).unwrap();
    lines
}

fn read(store: &LedgerStore, genesis: &Genesis, lines: &[String]) -> Result<Height, ExportError> {
    store
        .import_state(genesis, lines.iter().map(Ok))
        .map(|tip| tip.height)
}

#[test]
fn imported_state_continues_like_original() {
    let genesis = genesis("export");
    let old = newcomer(&genesis);
    assert!(matches!(
        old.export_state(drop),
        Err(ExportError::NothingFinal)
    ));
    for _ in 0..5 {
        step(&old, &genesis);
    }
    let lines = exported(&old);
    let new = newcomer(&genesis);
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(5));
    assert!(matches!(
        new.export_state(drop),
        Err(ExportError::NoProof(Height(5)))
    ));
    assert_eq!(
        (new.final_tip().unwrap(), records(&new)),
        (old.final_tip().unwrap(), records(&old))
    );
    for store in [&old, &new] {
        step(store, &genesis);
    }
    assert_eq!(query::tip(&new).unwrap(), query::tip(&old).unwrap());
    assert!(matches!(
        read(&new, &genesis, &lines),
        Err(ExportError::NotNew(Height(6)))
    ));
}

/// Reading a snapshot does not block commits, and commits do not change the snapshot.
#[test]
fn snapshot_is_isolated_from_new_blocks() {
    let genesis = genesis("export");
    let old = newcomer(&genesis);
    let new = newcomer(&genesis);
    old.with_snapshot(genesis.context(), |view| {
        assert!(view.is_none(), "the genesis needs none")
    })
    .unwrap();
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
        let manifest = view
            .manifest
            .clone()
            .verify(&genesis.context(), &genesis.validators, Height(0))
            .unwrap();
        let mut assembler = Assembler::new(manifest);
        let mut pairs = Vec::new();
        let chunks = view.manifest.chunks.len();
        for index in 0..chunks {
            pairs.extend(
                assembler
                    .on_chunk(index, &view.chunk(index).unwrap().unwrap())
                    .unwrap(),
            );
        }
        assert!(view.chunk(chunks).unwrap().is_none());
        assert_eq!(
            new.install_snapshot(assembler, pairs, &[]).unwrap().height,
            Height(3)
        );
    });
    shown.unwrap();
    assert_eq!(
        new.final_position().unwrap(),
        Some(position),
        "the Raft group is the same"
    );
    assert_eq!(query::tip(&old).unwrap().height, Height(5));
}

/// Exports the state without an export header. The header needs the last block, which is not stored
/// after an import.
fn records(store: &LedgerStore) -> Vec<String> {
    let mut lines = Vec::new();
    mesh30k_ledger::export::export(store, |line| lines.push(line)).unwrap();
    lines
}

/// Returns a genesis with a second validator, which a restart can remove.
fn two_validators() -> Genesis {
    let mut genesis = genesis("export");
    let first = genesis.nodes[0].registration.clone();
    let registration = NodeRegistration {
        transport_key: vec![2; 38],
        host_key: key(8).public(),
        store_id: Hash::of(b"2"),
        ..first
    };
    genesis.nodes.push(GenesisNode {
        account: account(2),
        registration,
        renewable_ppm: 0,
    });
    genesis.validators.0.push(Validator {
        node: NodeId(2),
        key: key(8).public(),
        account: account(2),
    });
    genesis
}

/// Returns a restart command that continues after the last block of `store`, with node 1 as the
/// only validator.
fn ordered(store: &LedgerStore, genesis: &Genesis) -> ValidatorSetChange {
    let epoch = Epoch(u32::from(genesis.validators.len() > 1));
    let last = store
        .block(query::tip(store).unwrap().height)
        .unwrap()
        .unwrap();
    let base = last.certificate;
    let operators = Box::new(OperatorsProof::build(store, last.commitment).unwrap());
    let seat = Validator {
        node: NodeId(1),
        key: key(9).public(),
        account: account(1),
    };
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
    let signatures = vec![KeyedSignature {
        key: key(9).public(),
        signature,
    }];
    ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators,
        signatures,
    })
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

fn journal(store: &LedgerStore, genesis: &Genesis) -> Result<Vec<String>, ExportError> {
    let mut entries = Vec::new();
    store.journal(genesis.initial_changes().unwrap(), |entry| {
        entries.push(entry)
    })?;
    Ok(entries)
}

#[test]
fn export_and_journal_include_restart() {
    let genesis = two_validators();
    let old = recovered(&genesis);
    let lines = exported(&old);
    let new = newcomer(&genesis);
    let without = lines[0]
        .split(",\"validator_set_changes\"")
        .next()
        .unwrap()
        .to_owned()
        + ",\"validator_set_changes\":[]}";
    let unled: Vec<String> = std::iter::once(without)
        .chain(lines[1..].iter().cloned())
        .collect();
    assert!(matches!(
        read(&new, &genesis, &unled),
        Err(ExportError::NotFinal(_))
    ));
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(5));
    assert_eq!(
        new.validator_set_changes().unwrap(),
        old.validator_set_changes().unwrap()
    );
    assert_eq!(records(&new), records(&old));
    let entries = journal(&old, &genesis).unwrap();
    assert_eq!(entries.len(), 6, "the opening and five blocks");
}

/// No certificate covers the state until the next block.
#[test]
fn export_fails_directly_after_restart() {
    for genesis in [two_validators(), genesis("export")] {
        let store = newcomer(&genesis);
        for _ in 0..3 {
            step(&store, &genesis);
        }
        store.apply_set_change(&ordered(&store, &genesis)).unwrap();
        assert!(matches!(
            store.export_state(drop),
            Err(ExportError::JustRestarted(Height(3)))
        ));
        step(&store, &genesis);
        let new = newcomer(&genesis);
        let lines = exported(&store);
        assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(4));
        assert_eq!(records(&new), records(&store));
    }
}

#[test]
fn imported_node_can_export_after_new_blocks() {
    let genesis = genesis("export");
    let old = newcomer(&genesis);
    for _ in 0..4 {
        step(&old, &genesis);
    }
    let late = newcomer(&genesis);
    read(&late, &genesis, &exported(&old)).unwrap();
    for _ in 0..3 {
        step(&late, &genesis);
    }
    let lines = exported(&late);
    let new = newcomer(&genesis);
    assert_eq!(read(&new, &genesis, &lines).unwrap(), Height(7));
    assert_eq!(records(&new), records(&late));
    assert!(matches!(
        read(&newcomer(&genesis), &genesis, &lines[..1]),
        Err(ExportError::Truncated)
    ));
}

/// The state root does not cover the MMR peaks. The certificate covers them through a separate
/// root.
#[test]
fn block_mmr_peaks_are_verified() {
    let genesis = genesis("export");
    let mut other = exported(&recovered(&genesis));
    let at = other
        .iter()
        .position(|line| line.starts_with("{\"key\":\"6d70\",\"bytes\""))
        .unwrap();
    let end = other[at].len() - 3;
    let digit = if &other[at][end..=end] == "0" {
        "1"
    } else {
        "0"
    };
    other[at].replace_range(end..=end, digit);
    assert!(matches!(
        read(&newcomer(&genesis), &genesis, &other),
        Err(ExportError::NotCertified("block MMR root"))
    ));
}

/// Returns the contents of all tables on a disk.
pub fn whole(disk: &MemDisk) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
    let kv = disk.open();
    let all = |table| {
        kv.scan(
            table,
            &[],
            None,
            ScanLimit {
                entries: usize::MAX,
                bytes: usize::MAX,
            },
        )
        .unwrap()
    };
    Table::ALL.map(all).to_vec()
}

#[test]
fn uncertified_export_is_rejected_without_changes() {
    let genesis = genesis("export");
    let old = newcomer(&genesis);
    step(&old, &genesis);
    let earlier = exported(&old);
    step(&old, &genesis);
    let lines = exported(&old);
    let new = newcomer(&genesis);
    let before = records(&new);
    let with = |changed: &dyn Fn(&mut Vec<String>)| {
        let mut other = lines.clone();
        changed(&mut other);
        let refused = read(&new, &genesis, &other).unwrap_err();
        assert_eq!(
            (records(&new), new.final_tip().unwrap()),
            (before.clone(), None),
            "{refused}"
        );
        refused
    };
    assert!(matches!(
        with(&|lines| lines[0] = "{}".to_owned()),
        ExportError::Head(_)
    ));
    let newer = r#"{"format":"mesh30k certified state v9","shards":2}"#;
    assert!(matches!(
        with(&|lines| lines[0] = newer.to_owned()),
        ExportError::Format(_)
    ));
    assert!(matches!(
        with(&|lines| drop(lines.pop())),
        ExportError::Import(ImportError::Root { .. })
    ));
    assert!(matches!(
        with(&|lines| lines[0] = earlier[0].clone()),
        ExportError::NotCertified(_)
    ));
    let forged =
        |lines: &mut Vec<String>| lines[0] = lines[0].replacen("\"time\":", "\"time\":1", 1);
    assert!(matches!(with(&forged), ExportError::NotFinal(_)));
    let another = self::genesis("another");
    let other = newcomer(&another);
    assert!(matches!(
        read(&other, &another, &lines),
        Err(ExportError::OtherChain { .. })
    ));
}

#[test]
fn journal_needs_and_lists_every_block() {
    let genesis = genesis("export");
    let old = newcomer(&genesis);
    for _ in 0..4 {
        step(&old, &genesis);
    }
    assert_eq!(
        journal(&old, &genesis).unwrap().len(),
        5,
        "the opening and four blocks"
    );
    let new = newcomer(&genesis);
    read(&new, &genesis, &exported(&old)).unwrap();
    assert!(matches!(
        journal(&new, &genesis),
        Err(ExportError::NoBlock(Height(1)))
    ));
}

/// The export of a chain that includes a restart.
static FILE: LazyLock<(Genesis, Vec<String>)> = LazyLock::new(|| {
    let genesis = genesis("export");
    let lines = exported(&recovered(&genesis));
    (genesis, lines)
});

/// Asserts that importing `lines` fails and leaves the disk unchanged.
fn refuse(lines: &[String]) -> Result<(), TestCaseError> {
    let genesis = &FILE.0;
    let disk = MemDisk::new(FlushMode::Immediate);
    let store = LedgerStore::new(Arc::new(disk.open()));
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    let before = whole(&disk);
    let refused = read(&store, genesis, lines);
    prop_assert!(refused.is_err(), "it was taken");
    prop_assert_eq!(whole(&disk), before);
    Ok(())
}

proptest! {
    /// Changing any single byte invalidates the export.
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

    /// Removing, duplicating, swapping or padding any line invalidates the export, as does
    /// truncating it.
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
