//! Fuzz targets for files that operators supply: genesis, state exports and restart commands.

use std::sync::{Arc, LazyLock};

use mesh30k_chain_core::{
    FinalBlock, LedgerStore, RestartContext, SignedRestart, SignedStatement, StoredBlock,
};
use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::export::{ImportError, export, import};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::invariants;
use mesh30k_ledger::state::{ChangeSet, MemoryState};
use mesh30k_ledger::types::{Epoch, Round};

use crate::strict::{choose, stable_json, strict, through_json};
use crate::world::CERTIFIED;

/// A size limit larger than any input used here.
const MAX_BYTES: usize = 1 << 20;

/// Decodes a genesis and checks that its hash is stable and its initial state satisfies the
/// invariants.
pub fn genesis(bytes: &[u8]) {
    let Some(genesis) = stable_json::<Genesis>(bytes) else {
        return;
    };
    through_json(&genesis);
    let written = encode(&genesis);
    // Decoding sorts the unordered lists. If the genesis has no canonical encoding,
    // `initial_changes` below must reject it.
    if let Ok(back) = decode::<Genesis>(&written, MAX_BYTES) {
        assert_eq!(back.hash(), genesis.hash());
    }
    if let Ok(changes) = genesis.initial_changes() {
        let mut state = MemoryState::new();
        state.apply(changes);
        invariants::check(&state).expect("a genesis that is taken adds up");
    }
}

/// Imports a state export and checks that the state survives another export and import. A wrong
/// state root in the header is corrected first.
pub fn exported(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let changes = match import(text.lines()) {
        Ok(changes) => changes,
        Err(ImportError::Root { found, expected }) => {
            let (head, rest) = text.split_once('\n').unwrap_or((text, ""));
            // Hex digits may be upper or lower case. Skip the input if its root contains JSON
            // escapes.
            let head = head.to_ascii_lowercase();
            let expected = expected.to_string();
            if !head.contains(&expected) {
                return;
            }
            let named = head.replace(&expected, &found.to_string());
            match import(std::iter::once(named.as_str()).chain(rest.lines())) {
                Ok(changes) => changes,
                Err(error) => panic!("the root it names is the one it has, yet: {error}"),
            }
        }
        Err(_) => return,
    };
    let again = written(&changes).and_then(|lines| import(lines.iter().map(String::as_str)).ok());
    assert!(
        again.is_none_or(|again| again == changes),
        "an export of what was imported is another state"
    );
}

/// Exports a state. Returns `None` if it is too corrupt to export.
fn written(changes: &ChangeSet) -> Option<Vec<String>> {
    let mut state = MemoryState::new();
    state.apply(changes.clone());
    let mut lines = Vec::new();
    export(&state, |line| lines.push(line)).ok()?;
    Some(lines)
}

/// A valid export of the latest state, with its finality proof.
pub static CERTIFIED_EXPORT: LazyLock<Vec<String>> = LazyLock::new(|| {
    let store = memory();
    let certified = &*CERTIFIED;
    let state = certified
        .world
        .state
        .entries()
        .map(|(key, value)| (key.to_vec(), Some(value.to_vec())))
        .collect();
    store
        .replace_state(&state, None)
        .expect("memory does not fail");
    let stored = StoredBlock {
        block: certified.block.clone(),
        certificate: certified.certificate.clone(),
        outcomes: certified.execution.outcomes.clone(),
        due: certified.execution.due.clone(),
        movements: certified.execution.movements.clone(),
        commitment: certified.execution.commitment,
    };
    let changes = ChangeSet::new();
    let transactions = certified.execution.transactions.as_slice();
    let block = FinalBlock {
        stored: &stored,
        changes: &changes,
        transactions,
        position: None,
    };
    store.commit(&block).expect("memory does not fail");
    let mut lines = Vec::new();
    store
        .export_state(|line| lines.push(line))
        .expect("its last block is certified");
    lines
});

fn memory() -> LedgerStore {
    LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()))
}

/// Replaces the first lines of a valid export with the input, and imports the result into a node
/// that has only its genesis.
///
/// The import may succeed only if it yields the certified state. A failed import must leave no data
/// behind.
pub fn certified_export(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let given = text.split('\n').count();
    let lines: Vec<&str> = text
        .split('\n')
        .chain(CERTIFIED_EXPORT.iter().skip(given).map(String::as_str))
        .collect();
    let store = memory();
    let genesis = CERTIFIED
        .world
        .genesis
        .initial_changes()
        .expect("the genesis is sound");
    store
        .replace_state(&genesis, None)
        .expect("memory does not fail");
    let Ok(tip) = store.import_state(&CERTIFIED.world.genesis, lines.iter().map(Ok)) else {
        assert!(
            store.final_tip().expect("memory does not fail").is_none(),
            "a refused export left a tip"
        );
        return;
    };
    assert_eq!(tip.block, CERTIFIED.block.id());
    let root = mesh30k_ledger::query::tip(&store)
        .expect("state can be read")
        .state_root;
    assert_eq!(root, CERTIFIED.execution.commitment.state_root);
}

/// Decodes a restart command or a validator's signed restart statement. The input is either JSON
/// (the file format) or the canonical bytes that are signed.
pub fn restart(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 4) else {
        return;
    };
    let order = match kind {
        0 => stable_json::<SignedRestart>(bytes),
        1 => strict::<SignedRestart>(bytes, MAX_BYTES),
        2 => return statement(stable_json::<SignedStatement>(bytes)),
        _ => return statement(strict::<SignedStatement>(bytes, MAX_BYTES)),
    };
    let Some(order) = order else { return };
    through_json(&order);
    let world = &CERTIFIED.world;
    let node = RestartContext {
        context: &world.context,
        tip: FinalTip::of(&CERTIFIED.block.header, &CERTIFIED.certificate),
        validators: &world.genesis.validators,
        certifiers: &world.genesis.validators,
        at: (Epoch(0), Round(0)),
        halted: None,
        now: world.now(),
    };
    if order.check(&node).is_ok() {
        assert!(!order.signatures.is_empty(), "no operator signed");
        assert_eq!(order.command.base.block, CERTIFIED.block.id());
        assert_eq!(order.command.round, Round(1));
    }
}

fn statement(said: Option<SignedStatement>) {
    let Some(said) = said else { return };
    through_json(&said);
    if said.is_signed_in(&CERTIFIED.world.genesis.validators) {
        assert!(
            CERTIFIED
                .world
                .genesis
                .validators
                .get(said.statement.node)
                .is_some()
        );
    }
}
