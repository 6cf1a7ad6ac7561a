//! Replays stored geneses and blocks. The replay uses no test helper and no default, only the
//! stored bytes.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::{Execution, execute, execute_with};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{ChangeSet, MemoryState};
use mesh30k_ledger::types::{Hash, PERIOD_MS};

use super::golden_file;
use crate::bad_input;
use crate::common::economy::HOUR_MS;
use crate::common::recording::{BlockResult, Entry, record};
use crate::common::{World, genesis};
use crate::sequence::{Driver, Trusting};

const RANDOM_STEPS: u64 = 1_500;

/// Executes every rejection, every operation with its later effects, and a random run.
fn scenarios() {
    bad_input::run_history();
    bad_input::for_examples(|world, sender, op| {
        let mut world = World {
            genesis: world.genesis.clone(),
            context: world.context,
            state: world.state.clone(),
        };
        world.must(&sender, op);
        let_deadlines_pass(world);
    });
    Driver::new(1).run(RANDOM_STEPS, RANDOM_STEPS, |_| {});
}

/// Passes more than a term of office, in steps that are too short to count as a wrong clock.
fn let_deadlines_pass(mut world: World) {
    for elapsed_ms in [HOUR_MS].into_iter().chain([29 * PERIOD_MS; 4]) {
        let Ok((_, execution)) = world.try_run(elapsed_ms, Vec::new()) else {
            return;
        };
        world.state.apply(execution.changes);
    }
}

/// The states after the replayed entries, by the id of their last block.
#[derive(Default)]
struct States(BTreeMap<Hash, MemoryState>);

impl States {
    fn insert(&mut self, mut parent: MemoryState, changes: ChangeSet) {
        parent.apply(changes);
        self.0.insert(query::tip(&parent).unwrap().block, parent);
    }

    /// Executes a block and keeps its state. Returns `None` if the block is invalid.
    fn extend(&mut self, block: &Block, is_signed: bool) -> Option<BlockResult> {
        let parent = self
            .0
            .get(&block.header.parent)
            .expect("the id of a genesis or a block has changed")
            .clone();
        let executed = if is_signed {
            execute(&parent, block)
        } else {
            execute_with(&parent, block, &Trusting)
        };
        let execution: Execution = executed.ok()?;
        let result = BlockResult::of(block, &execution);
        self.insert(parent, execution.changes);
        Some(result)
    }
}

fn replay(entries: &[Entry]) {
    let mut states = States::default();
    for (index, entry) in entries.iter().enumerate() {
        match entry {
            Entry::Genesis(bytes) => {
                let genesis: Genesis = decode(bytes, bytes.len()).unwrap();
                states.insert(MemoryState::new(), genesis.initial_changes().unwrap());
            }
            Entry::Block {
                bytes,
                is_signed,
                result,
            } => {
                let block = decode::<Block>(bytes, bytes.len());
                let found = block
                    .as_ref()
                    .ok()
                    .and_then(|block| states.extend(block, *is_signed));
                assert_eq!(
                    &found, result,
                    "entry {index} has another result: {block:?}"
                );
            }
        }
    }
}

#[test]
fn stored_blocks_have_the_same_results() {
    let compressed = golden_file("golden-0.1.bin.gz", || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&encode(&record(scenarios))).unwrap();
        encoder.finish().unwrap()
    });
    let mut bytes = Vec::new();
    GzDecoder::new(compressed.as_slice())
        .read_to_end(&mut bytes)
        .unwrap();
    let entries: Vec<Entry> = decode(&bytes, bytes.len()).unwrap();
    assert!(
        entries.len() as u64 > RANDOM_STEPS,
        "the file has only {} entries",
        entries.len()
    );
    replay(&entries);
}

#[test]
#[should_panic(expected = "entry 1 has another result")]
fn replay_detects_another_result() {
    let mut entries = record(|| _ = World::new().run(1, Vec::new()));
    if let Entry::Block {
        result: Some(result),
        ..
    } = &mut entries[1]
    {
        result.commitment = Hash::ZERO;
    }
    replay(&entries);
}

#[test]
fn genesis_that_omits_a_value_is_refused() {
    let complete = serde_json::to_value(genesis()).unwrap();
    assert_eq!(
        serde_json::from_value::<Genesis>(complete.clone()).unwrap(),
        genesis()
    );
    let is_later = |field: &str| {
        field
            .parse::<Parameter>()
            .is_ok_and(|parameter| parameter > Parameter::LAST_REQUIRED)
    };
    for object in [
        "",
        "/parameters",
        "/constitution",
        "/regions",
        "/pools",
        "/nodes/0",
    ] {
        let fields = complete
            .pointer(object)
            .unwrap()
            .as_object()
            .unwrap()
            .keys();
        for field in fields.filter(|field| !is_later(field.as_str())) {
            let mut partial = complete.clone();
            partial
                .pointer_mut(object)
                .unwrap()
                .as_object_mut()
                .unwrap()
                .remove(field);
            let error = serde_json::from_value::<Genesis>(partial)
                .unwrap_err()
                .to_string();
            assert!(error.contains(field.as_str()), "{object}/{field}: {error}");
        }
    }
    for count in [Parameter::LAST_REQUIRED as usize, Parameter::ALL.len() + 1] {
        let bytes = encode(&vec![1_u64; count]);
        assert!(
            decode::<Parameters>(&bytes, bytes.len()).is_err(),
            "{count} values"
        );
    }
}
