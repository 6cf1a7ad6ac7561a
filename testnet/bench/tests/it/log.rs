//! Durability test of the replicated log that `bench ledger` compares with etcd. The comparison is
//! fair only if the log loses no writes.

use std::time::Duration;

use mesh30k_bench::ledger::cluster::{Cluster, Side};
use mesh30k_bench::ledger::http::Http;

/// HTTP status for a put that was not logged. A leader also returns it while a slow disk delays its
/// followers' responses.
const NOT_LEADER: u16 = 421;

/// Puts a value through the leader and returns its revision, which is the total number of puts so
/// far.
async fn put(log: &Cluster) -> u64 {
    for _ in 0..200 {
        let mut http = Http::connect(log.clients()[log.leader().await.unwrap()])
            .await
            .unwrap();
        let answer = http
            .post("/v3/kv/put", r#"{"key":"a2V5","value":"dmFsdWU="}"#)
            .await
            .unwrap();
        if answer.status != NOT_LEADER {
            assert_eq!(answer.status, 200);
            let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
            return body["header"]["revision"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no leader took the value");
}

#[test]
fn kill_of_log_leader_loses_no_acknowledged_write() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let home = tempfile::tempdir().unwrap();
        let mut log = Cluster::start(
            Side::Log(env!("CARGO_BIN_EXE_mesh30k-bench").into()),
            home.path(),
        )
        .await
        .unwrap()
        .unwrap();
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
        // The third member alone is not a majority, so this succeeds only if the restarted member
        // has caught up.
        assert_eq!(put(&log).await, 102);
    });
}
