//! A validator that detects a ledger invariant violation halts, reports the violation and discards
//! the block.

use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use mesh30k_chain_core::{Applied, Core, Hooks, LedgerStore, SharedCore, SignatureCache};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::{
    ChainAction, ChainTracker, FinalTip, HaltCause, HaltReport, Proposer, TrackerConfig,
};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::query;
use mesh30k_ledger::records::{Globals, Regions};
use mesh30k_ledger::types::{ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs, Uftns};

/// State key of the running totals.
const GLOBALS: &[u8] = b"cg";
const NOW: TimeMs = TimeMs(1_000);

pub(crate) fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

pub(crate) fn genesis() -> Genesis {
    let policy = KeyPolicy::single(key(1).public());
    let registration = NodeRegistration {
        transport_key: vec![1; 38],
        host_key: key(9).public(),
        store_id: Hash::ZERO,
        addresses: vec![],
        region: "DE".parse().unwrap(),
        is_volunteer: false,
    };
    Genesis {
        chain: ChainId::new("test").unwrap(),
        time: TimeMs(1),
        validators: ValidatorSet(vec![Validator {
            node: NodeId(1),
            key: key(9).public(),
            account: policy.account(),
        }]),
        nodes: vec![GenesisNode {
            account: policy.account(),
            registration,
            renewable_ppm: 0,
        }],
        accounts: vec![GenesisAccount {
            policy,
            balance: Uftns::ftns(1_000),
            region: None,
        }],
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

/// Returns a validator with a corrupted state: `bent_by` is added to the recorded total of all
/// balances.
pub(crate) fn validator(genesis: &Genesis, bent_by: u64) -> SharedCore {
    validator_that_works(genesis, bent_by, Box::new(|work| work()))
}

type Work = Box<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

fn validator_that_works(genesis: &Genesis, bent_by: u64, work: Work) -> SharedCore {
    let mut changes = genesis.initial_changes().unwrap();
    let bytes = changes.get(GLOBALS).cloned().flatten().unwrap();
    let mut globals: Globals = decode(&bytes, bytes.len()).unwrap();
    globals.totals.balances.0 += bent_by;
    changes.insert(GLOBALS.to_vec(), Some(encode(&globals)));
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store.replace_state(&changes, None).unwrap();
    let tip = query::tip(&store).unwrap();
    let tip = FinalTip {
        height: tip.height,
        block: tip.block,
        commitment: Hash::ZERO,
        time: tip.time,
    };
    let config = TrackerConfig {
        context: genesis.context(),
        validators: genesis.validators.clone(),
        epoch: Epoch(0),
        round: Round(0),
        own: Some(NodeId(1)),
    };
    let signatures = Arc::new(SignatureCache::default());
    let hooks = Hooks {
        now: Box::new(|| NOW),
        wake: Box::new(|| ()),
        work,
        storage_failed: Box::new(|error| panic!("{error}")),
    };
    SharedCore::new(
        Core::new(
            ChainTracker::new(config, tip),
            Proposer::new(NOW),
            store,
            signatures,
        ),
        hooks,
    )
}

pub(crate) fn block(validator: &SharedCore, genesis: &Genesis) -> Vec<u8> {
    let tip = query::tip(validator.core().state()).unwrap();
    let header = Header {
        chain: genesis.chain,
        epoch: Epoch(0),
        round: Round(0),
        height: tip.height.next(),
        parent: tip.block,
        tx_root: Block::transactions_root(&[]),
        parent_state_root: tip.state_root,
        next_validators_hash: genesis.validators.hash(),
        time: tip.time.plus_ms(100),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    encode(&Block::sign(
        header,
        Vec::new(),
        &genesis.context(),
        &key(9),
    ))
}

#[test]
fn invariant_violation_halts_with_report() {
    let genesis = genesis();
    let sound = validator(&genesis, 0);
    let bytes = block(&sound, &genesis);
    let applied = sound
        .apply(LogPosition { term: 1, index: 1 }, &bytes)
        .unwrap();
    assert_eq!(applied, Applied::Executed(Height(1)));

    let bent = validator(&genesis, 1);
    let bytes = block(&bent, &genesis);
    let applied = bent
        .apply(LogPosition { term: 1, index: 1 }, &bytes)
        .unwrap();
    assert!(
        matches!(&applied, Applied::NoOp(why) if why.contains("token supply is not conserved")),
        "{applied:?}"
    );
    assert_eq!(
        query::tip(bent.core().state()).unwrap().height,
        Height(0),
        "nothing of the block was kept"
    );
    let action = bent.core().next_action();
    let Some(ChainAction::Halt { report }) = action else {
        panic!("it goes on")
    };
    assert_eq!(
        (report.cause, report.height, report.final_height),
        (HaltCause::InvariantViolated, Height(1), Height(0))
    );
    for part in [
        "block 1",
        "token supply is not conserved",
        "defect of this build or damage to its state",
        "node recover",
    ] {
        assert!(
            report.sentence.contains(part),
            "`{part}` is missing in: {}",
            report.sentence
        );
    }
    assert!(
        bent.core().tracker.halted().is_some(),
        "it proposes and votes no more"
    );
    // The report round-trips through JSON, so the node stays halted after a restart.
    let text = serde_json::to_string(&*report).unwrap();
    assert_eq!(serde_json::from_str::<HaltReport>(&text).unwrap(), *report);
    let applied = bent
        .apply(LogPosition { term: 1, index: 2 }, &bytes)
        .unwrap();
    assert!(matches!(applied, Applied::NoOp(_)), "{applied:?}");
}

/// Raft, vote and API handlers all lock the core, so a slow block must not hold the lock.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "a second thread must make a concurrent request"
)]
fn core_is_unlocked_during_block_execution() {
    let genesis = genesis();
    let asked: Arc<OnceLock<Arc<SharedCore>>> = Arc::default();
    let slot = Arc::clone(&asked);
    let ask_and_work = move |work: &mut dyn FnMut()| {
        let (answer, answered) = mpsc::sync_channel(1);
        let validator = Arc::clone(slot.get().unwrap());
        std::thread::spawn(move || answer.send(validator.core().tip_header().0));
        assert_eq!(
            answered.recv_timeout(Duration::from_secs(10)),
            Ok(Height(0)),
            "the core is held"
        );
        work();
    };
    let validator = Arc::new(validator_that_works(&genesis, 0, Box::new(ask_and_work)));
    assert!(asked.set(Arc::clone(&validator)).is_ok());
    let bytes = block(&validator, &genesis);
    assert_eq!(
        validator
            .apply(LogPosition { term: 1, index: 1 }, &bytes)
            .unwrap(),
        Applied::Executed(Height(1))
    );
}
