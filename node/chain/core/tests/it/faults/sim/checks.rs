//! Invariant checks that run after all faults have been removed.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::query;
use mesh30k_ledger::restore::restore;
use mesh30k_ledger::state::StateRead;
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use super::client::Logs;
use super::genesis::{ENDOWMENT, account_of, key};
use super::linear::{Call, is_linearizable};
use super::process::Process;
use super::world::{ACCOUNTS, World};
use super::{SETTLE_MS, now_ms};

/// Recovery timeout in ms for runs in which disks lie about fsync.
const LYING_MS: u64 = 4_000;

/// Waits until every payment has a result and every healthy validator has all final blocks. A
/// timeout is a liveness violation.
///
/// Liveness is not guaranteed if disks lose fsynced data. Such runs wait only briefly and report no
/// violation.
pub async fn settle(world: &mut World, logs: &Arc<Mutex<Logs>>) {
    if world.plan.lying_disks {
        settles_within(world, logs, LYING_MS).await;
        return;
    }
    if settles_within(world, logs, SETTLE_MS).await {
        return;
    }
    if owes_an_hour(world) {
        world.pass_an_hour();
        if settles_within(world, logs, SETTLE_MS).await {
            return;
        }
    }
    let open = logs.lock().open.len();
    let behind = stragglers(world);
    let line = format!(
        "liveness after healing: {open} payments are open, validators {behind:?} lack final blocks \
         or a new set"
    );
    world.common.truth.lock().breach(line);
}

async fn settles_within(world: &mut World, logs: &Arc<Mutex<Logs>>, most_ms: u64) -> bool {
    let since = now_ms();
    while now_ms() < since + most_ms {
        SimRuntime::sleep(Duration::from_millis(20)).await;
        world.sweep().await;
        for node in world.nodes() {
            world.restart(node).await;
        }
        if logs.lock().open.is_empty() && stragglers(world).is_empty() {
            world.tell(format!("settled {} ms after the healing", now_ms() - since));
            return true;
        }
    }
    false
}

/// Returns whether the chain may legitimately stall for an hour.
///
/// That is the case if two or more clocks were an hour fast at once, or if one was and another
/// validator is lost. A block with a future timestamp may then be committed, or be in enough logs
/// that every electable leader has it. No validator votes for that block before its timestamp.
fn owes_an_hour(world: &World) -> bool {
    let lost = world.nodes().len() - world.sound().len();
    world.most_fast > 0 && world.most_fast + lost > 1
}

/// Returns the healthy validators that are down, lack the highest final block or are in an old
/// epoch.
fn stragglers(world: &World) -> Vec<NodeId> {
    let (top, epoch) = {
        let truth = world.common.truth.lock();
        (truth.top(), truth.newest())
    };
    let on_disk = |process: &Process| query::tip(&process.store).is_ok_and(|tip| tip.height >= top);
    let holds = |node: &NodeId| {
        world
            .common
            .process(*node)
            .is_some_and(|process| process.epoch == epoch && on_disk(&process))
    };
    world
        .sound()
        .into_iter()
        .filter(|node| !holds(node))
        .collect()
}

pub fn verdict(world: &World, logs: &Logs) {
    let mut violations = Vec::new();
    if !world.plan.lying_disks {
        violations.extend(lost_writes(world));
        violations.extend(balances(world, logs));
        violations.extend(halts(world));
    }
    violations.extend(innocents(world));
    violations.extend(equal_roots(world));
    violations.extend(histories(world, logs));
    let mut truth = world.common.truth.lock();
    for breach in violations {
        truth.breach(breach);
    }
}

/// Checks that every transaction acknowledged to a client is final.
fn lost_writes(world: &World) -> Vec<String> {
    let truth = world.common.truth.lock();
    let lost = truth
        .acknowledged
        .iter()
        .filter(|(id, _)| !truth.where_final.contains_key(id));
    lost.map(|(id, at)| {
        format!("no acknowledged write lost: {id} was ordered at {at} ms and is not final")
    })
    .collect()
}

/// Checks that the state on each healthy validator's disk matches the certified state root.
fn equal_roots(world: &World) -> Vec<String> {
    let truth = world.common.truth.lock();
    let mut violations = Vec::new();
    for node in world.sound() {
        let Some(process) = world.common.process(node) else {
            continue;
        };
        let Ok(tip) = query::tip(&process.store) else {
            violations.push(format!("equal roots: the state of {node} cannot be read"));
            continue;
        };
        if tip.height == Height(0) {
            continue;
        }
        let known = truth.finals.get(&tip.height).map(|known| known.block);
        if known != Some(tip.block) {
            violations.push(format!(
                "equal roots: {node} has a different block at {}",
                tip.height
            ));
        }
        let stored = process.store.block(tip.height).ok().flatten();
        let certified = stored.as_ref().map(|stored| stored.commitment.state_root);
        let found = stored.and_then(|stored| {
            let pairs = process.store.scan(&[], &[], usize::MAX).ok()?;
            restore(pairs, &stored.block.header)
                .ok()
                .map(|restored| restored.state_root)
        });
        if found.is_none() || found != certified {
            violations.push(format!(
                "equal roots: the state of {node} at {} is not the certified one",
                tip.height
            ));
        }
    }
    violations
}

/// Compares the final balances with a reference model. The model is computed only from the
/// responses to clients.
fn balances(world: &World, logs: &Logs) -> Vec<String> {
    let mut predicted = vec![i128::from(ENDOWMENT); usize::try_from(ACCOUNTS).unwrap()];
    for paid in &logs.paid {
        let moved = if paid.executed {
            i128::from(paid.amount)
        } else {
            0
        };
        predicted[usize::try_from(paid.from).unwrap()] -= moved + i128::from(paid.fee);
        predicted[usize::try_from(paid.to).unwrap()] += moved;
    }
    let mut violations = Vec::new();
    for node in world.sound() {
        let Some(process) = world.common.process(node) else {
            continue;
        };
        for (n, expected) in (0..ACCOUNTS).zip(&predicted) {
            let id = account_of(&key("client", n));
            let found = query::account(&process.store, &id)
                .ok()
                .flatten()
                .map(|account| i128::from(account.balance.0));
            if found != Some(*expected) {
                violations.push(format!(
                    "balance model: account {n} should own {expected} uFTNS, {node} has {found:?}"
                ));
            }
        }
    }
    violations
}

fn histories(world: &World, logs: &Logs) -> Vec<String> {
    // Disks that lose fsynced data can lose ordered transactions but never final ones, so
    // linearizability must hold in those runs too.
    let _ = world;
    let with_open = |account: &u64, calls: &[Call]| {
        let open = logs
            .open
            .values()
            .filter(|(of, _)| of == account)
            .map(|(_, call)| *call);
        calls.iter().copied().chain(open).collect::<Vec<_>>()
    };
    let broken = logs
        .calls
        .iter()
        .filter(|(account, calls)| !is_linearizable(&with_open(account, calls)));
    broken
        .map(|(account, calls)| {
            format!(
                "linearizable: no order explains the {} answers about account {account}",
                calls.len()
            )
        })
        .collect()
}

/// Checks that crash faults alone never halt a healthy validator.
fn halts(world: &World) -> Vec<String> {
    let truth = world.common.truth.lock();
    let sound = world.sound();
    let halted = truth
        .halts
        .iter()
        .filter(|(node, _)| sound.contains(node) || node.0 == super::observer::OBSERVER.0);
    halted
        .map(|(node, report)| format!("crash faults cause no halt: {node}: {}", report.sentence))
        .collect()
}

/// Checks that crashes, lost messages and lost writes never produce slashable evidence against an
/// honest validator.
fn innocents(world: &World) -> Vec<String> {
    let truth = world.common.truth.lock();
    let shown = truth
        .evidence
        .iter()
        .flat_map(|(node, one)| one.equivocations().into_iter().map(move |one| (node, one)));
    let against = shown
        .map(|(node, one)| (node, one.place()))
        .filter(|(_, at)| !truth.liars.contains(&at.validator));
    against
        .map(|(node, at)| {
            format!(
                "no false evidence: {node} has a proof against {} at {}",
                at.validator, at.height
            )
        })
        .collect()
}
