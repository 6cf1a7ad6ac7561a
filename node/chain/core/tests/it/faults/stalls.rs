//! Disk stall test: the leader's disk stalls for 30 s. Another validator takes over, latency on
//! other nodes stays low, and no data is lost.

use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{NodeId, TimeMs, Uftns};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::sim::genesis::{START_MS, account_of, key};
use super::sim::scene::{Scene, each_seed};
use super::sim::{Plan, now_ms};

const STALL_MS: u64 = 30_000;
/// Interval between payments. The load is open-loop, which avoids coordinated omission.
const PAY_EVERY_MS: u64 = 100;
const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// Maximum p99 payment latency on the other nodes: the watchdog's timeout, and one second.
const P99_MS: u64 = 5_000;

pub fn payment(scene: &Scene, nonce: u64) -> SignedTransaction {
    // No other client uses this account.
    let payer = key("voter", 0);
    let to = account_of(&key("host", 1));
    let op = Operation::Transfer(Transfer {
        to,
        amount: Uftns(1),
        memo: String::new(),
    });
    let until = TimeMs(START_MS + 18 * 3_600_000);
    let context = scene.world.common.genesis.context();
    Transaction::new(
        &context,
        account_of(&payer),
        nonce,
        until,
        Uftns(1_000_000),
        op,
    )
    .sign(&[&payer])
}

/// Submits payments to `nodes` round-robin for the duration of the stall. Returns the sorted
/// latencies in ms.
async fn waits_at(scene: &Scene, nodes: &[NodeId]) -> Vec<u64> {
    let begun = now_ms();
    let mut made = 0;
    let mut open = Vec::new();
    let mut waits = Vec::new();
    while now_ms() < begun + STALL_MS || !open.is_empty() {
        assert!(
            now_ms() < begun + 2 * STALL_MS,
            "{} payments wait for ever: {}",
            open.len(),
            scene.told()
        );
        if made * PAY_EVERY_MS < (now_ms() - begun).min(STALL_MS) {
            let at = nodes[usize::try_from(made).unwrap() % nodes.len()];
            let process = scene.world.common.process(at).unwrap();
            let signed = payment(scene, made);
            process.submit(&signed).unwrap();
            open.push((now_ms(), process, signed.id()));
            made += 1;
        }
        open.retain(|(since, process, id)| {
            let is_open = process.final_height(id).is_none();
            waits.extend((!is_open).then(|| now_ms() - since));
            is_open
        });
        SimRuntime::sleep(CHECK_INTERVAL).await;
    }
    waits.sort_unstable();
    waits
}

#[test]
fn stalled_leader_steps_down_without_data_loss() {
    each_seed(|seed| async move {
        let plan = Plan::HEALTHY;
        let scene = Scene::with(seed, plan).await;
        let stalled = scene.leader;
        let others: Vec<NodeId> = scene
            .world
            .nodes()
            .into_iter()
            .filter(|node| *node != stalled)
            .collect();
        scene.world.stall(stalled, STALL_MS);
        let waits = waits_at(&scene, &others).await;
        let p50 = waits[waits.len() / 2];
        let p99 = waits[waits.len() * 99 / 100];
        let most = waits[waits.len() - 1];
        println!(
            "seed {seed}: {} payments waited {p50} ms, 99 % up to {p99} ms, at most {most} ms",
            waits.len()
        );
        assert!(
            waits.len() as u64 >= STALL_MS / PAY_EVERY_MS && p99 <= P99_MS,
            "p99 {p99} ms: {}",
            scene.told()
        );
        let leads = |node: &NodeId| {
            scene
                .world
                .common
                .process(*node)
                .unwrap()
                .group
                .is_ready_leader()
        };
        assert!(others.iter().any(leads), "{}", scene.told());

        // After the stall, the validator catches up on all final and acknowledged data while the
        // others continue.
        let (top, acknowledged) = {
            let truth = scene.world.common.truth.lock();
            (
                truth.top(),
                truth.acknowledged.keys().copied().collect::<Vec<_>>(),
            )
        };
        let process = scene
            .world
            .common
            .process(stalled)
            .expect("it went on running");
        let has_all = || {
            let is_final = |id| process.final_height(id).is_some();
            process.store.final_tip().unwrap().unwrap().height >= top
                && acknowledged.iter().all(is_final)
        };
        scene.wait_for(2 * STALL_MS, |_| has_all()).await;
        scene.goes_on().await;
        scene.check();
        assert!(scene.named().is_empty(), "{:?} are named", scene.named());
    });
}
