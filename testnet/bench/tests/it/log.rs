//! The replicated log by itself, as `bench ledger` sets it beside etcd: figures of a log that forgets would mean nothing.

use std::time::Duration;

use mesh30k_bench::ledger::cluster::{Cluster, Side};
use mesh30k_bench::ledger::http::Http;

/// The value is in no log: a leader says so while a slow disk keeps the answers of its followers back.
const NOT_LEADER: u16 = 421;

/// Puts a value at the leader and gives its revision: how many were put before it and with it.
async fn put(log: &Cluster) -> u64 {
    for _ in 0..200 {
        let mut http = Http::connect(log.clients()[log.leader().await.unwrap()]).await.unwrap();
        let answer = http.post("/v3/kv/put", r#"{"key":"a2V5","value":"dmFsdWU="}"#).await.unwrap();
        if answer.status != NOT_LEADER {
            assert_eq!(answer.status, 200);
            let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
            return body["header"]["revision"].as_str().unwrap().parse().unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no leader took the value");
}

#[test]
fn kill_of_a_bare_logs_leader_loses_no_acknowledged_value() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let home = tempfile::tempdir().unwrap();
        let mut log =
            Cluster::start(Side::Log(env!("CARGO_BIN_EXE_mesh30k-bench").into()), home.path()).await.unwrap().unwrap();
        for revision in 1..=100 {
            assert_eq!(put(&log).await, revision);
        }
        let first = log.leader().await.unwrap();
        log.kill(first).unwrap();
        let second = log.leader().await.unwrap();
        assert_ne!(first, second);
        assert_eq!(put(&log).await, 101);
        log.restart(first).await.unwrap();
        log.kill(second).unwrap();
        // The third member alone is no majority: the one that came back has caught up.
        assert_eq!(put(&log).await, 102);
    });
}
