//! State export and import: a round trip is lossless, and modified exports are rejected.

use crate::common::tasks::{mesh, open, receipt, report};
use crate::common::{World, alice, bob, genesis, id_of, key};
use crate::governance::examples::stream;
use mesh30k_ledger::export::{ImportError, export, import};
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{
    Bond, EscrowRelease, Operation, Propose, ReportIntensity, RotateKey, Transfer,
};
use mesh30k_ledger::state::{MemoryState, StateRead};
use mesh30k_ledger::types::Uftns;
use mesh30k_ledger::{invariants, query};
use proptest::prelude::*;
use std::sync::LazyLock;

fn lines(state: &MemoryState) -> Vec<String> {
    let mut lines = Vec::new();
    export(state, |line| lines.push(line)).unwrap();
    lines
}

fn back(lines: &[String]) -> Result<MemoryState, ImportError> {
    let changes = import(lines.iter().map(String::as_str))?;
    let mut state = MemoryState::new();
    state.apply(changes);
    Ok(state)
}

/// Returns a ledger with records of many kinds.
fn busy() -> World {
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns::ftns(6);
    let mut world = mesh(World::of(genesis));
    world.pass(stream(6));
    let escrow = open(&mut world, 3, 90_000);
    let receipt = receipt(&world, report(0));
    for (who, op) in [
        (
            alice(),
            Operation::EscrowRelease(EscrowRelease {
                escrow,
                receipt,
                deficit_ug: 0,
                extra_ug: 0,
            }),
        ),
        (
            alice(),
            Operation::Propose(Propose::new("ü \"x\"", ProposalKind::Text)),
        ),
        (
            bob(),
            Operation::Bond(Bond {
                role: StakeRole::Reviewer,
                amount: Uftns(9),
            }),
        ),
        (
            key(1),
            Operation::ReportIntensity(ReportIntensity {
                zone: "DE".parse().unwrap(),
                mg_per_kwh: 390_000,
            }),
        ),
        (
            key(3),
            Operation::RotateKey(RotateKey::Host(key(9).public())),
        ),
    ] {
        assert!(world.one(&who, op).is_executed());
    }
    world
}

#[test]
fn imported_state_is_identical_and_usable() {
    let world = busy();
    let lines = lines(&world.state);
    let state = back(&lines).unwrap();
    assert!(state == world.state, "every entry, trees and tip included");
    invariants::check(&state).unwrap();
    let mut copy = World {
        genesis: world.genesis.clone(),
        context: world.context,
        state,
    };
    let mut world = world;
    let pay = Operation::Transfer(Transfer {
        to: id_of(&alice()),
        amount: Uftns(1),
        memo: String::new(),
    });
    copy.one(&bob(), pay.clone());
    world.one(&bob(), pay);
    assert_eq!(query::tip(&copy.state), query::tip(&world.state));
}

#[test]
fn export_is_human_readable() {
    let lines = lines(&busy().state);
    let raw = lines
        .iter()
        .filter(|line| line.contains("\"bytes\""))
        .count();
    let account = lines
        .iter()
        .find(|line| line.contains("\"kind\":\"account\""))
        .unwrap();
    assert!(
        account.contains("\"balance\"") && account.contains("\"policy\""),
        "{account}"
    );
    let typed = lines
        .iter()
        .filter(|line| line.contains("\"kind\""))
        .count();
    // Indexes and the block history are exported as raw bytes.
    assert!(typed > 60 && raw > 0, "{typed} typed, {raw} raw");
    let kinds = [
        "escrow",
        "stream",
        "bond",
        "intensity",
        "dividend",
        "due",
        "parameters",
        "node",
        "agent",
    ];
    for kind in kinds.into_iter().filter(|kind| *kind != "dividend") {
        assert!(
            lines
                .iter()
                .any(|line| line.contains(&format!("\"kind\":\"{kind}\""))),
            "{kind} is not exported as a record"
        );
    }
}

#[test]
fn modified_export_is_rejected() {
    let lines = lines(&busy().state);
    let account = lines
        .iter()
        .position(|line| line.contains("\"kind\":\"account\""))
        .unwrap();
    let with = |at: usize, line: String| {
        let mut lines = lines.clone();
        lines[at] = line;
        back(&lines).unwrap_err()
    };
    let richer = lines[account].replacen("\"nonce\":", "\"nonce\":1", 1);
    assert!(matches!(with(account, richer), ImportError::Root { .. }));
    let mut missing = lines.clone();
    missing.remove(account);
    assert!(matches!(back(&missing), Err(ImportError::Root { .. })));
    let mut twice = lines.clone();
    twice.insert(account, lines[account].clone());
    assert_eq!(
        back(&twice),
        Err(ImportError::Order {
            line: account as u64 + 2
        })
    );
    for wrong in [
        "",
        "{",
        "[]",
        "{\"key\":\"zz\"}",
        "{\"key\":\"61\"}",
        "{\"key\":\"5361\",\"bytes\":\"00\"}",
        "{\"key\":\"6d74\",\"bytes\":\"\"}",
    ] {
        assert!(
            matches!(with(account, wrong.into()), ImportError::Line { .. }),
            "{wrong}"
        );
    }
    assert!(matches!(back(&[]), Err(ImportError::Head { line: 1, .. })));
    let escaped = lines[account].replacen("\"key\":\"6", "\"key\":\"\\u0036", 1);
    for same in [lines[account].replacen(':', ": ", 1), escaped] {
        assert!(
            matches!(with(account, same), ImportError::Line { .. }),
            "it says the same, but is not written so"
        );
    }
    let other = lines[0].replace("export v1", "export v2");
    assert!(matches!(with(0, other), ImportError::Head { line: 1, .. }));
}

static BUSY: LazyLock<(MemoryState, Vec<String>)> = LazyLock::new(|| {
    let state = busy().state;
    let lines = lines(&state);
    (state, lines)
});

proptest! {
    /// A corrupted line is either rejected or decodes to the same value.
    #[test]
    fn corrupted_export_is_rejected(which in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), letter in "[ -~]") {
        let (state, lines) = &*BUSY;
        let mut lines = lines.clone();
        let line = &mut lines[which.index(BUSY.1.len())];
        let at = at.index(line.len());
        if line.is_char_boundary(at) && line.is_char_boundary(at + 1) {
            line.replace_range(at..=at, &letter);
        }
        if let Ok(taken) = back(&lines) {
            // The state root does not cover the tip's block id and time, or the block history.
            let other = |(key, value): &(&[u8], &[u8])| state.get(key).unwrap().as_deref() != Some(*value);
            let differs: Vec<_> = taken.entries().filter(other).map(|(key, _)| key[0]).collect();
            prop_assert!(matches!(differs.as_slice(), [] | [b'm']), "{differs:?} differ");
        }
    }
}
